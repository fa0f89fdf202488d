/**
 * Tests the output and waiting behaviour of `weir workers`. For tests with real workers, see
 * test/integration/cluster/drain.test.ts.
 */
import assert from "node:assert/strict";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { WeirError } from "../../../../src/lib/errors.ts";
import { withTempDir } from "../../../support/temp-dir.ts";
import { weirIn } from "../../../integration/support/weir-command.ts";

interface Worker {
  readonly id: number;
  readonly host: string;
  state: "live" | "lost";
  draining?: boolean;
}

describe("weir workers", () => {
  let interruption: AbortController;
  let workers: Worker[];
  /** Dirty block file counts that successive polls return. The last value repeats. */
  let kept: number[];
  let soleReplicas: number;
  beforeEach(() => {
    interruption = new AbortController();
    workers = [
      { id: 1, host: "a", state: "live" },
      { id: 2, host: "b", state: "live" },
      { id: 3, host: "b", state: "lost" },
    ];
    kept = [0];
    soleReplicas = 0;
  });

  const replicas = {
    workers: async () =>
      workers.map((each) => ({ ...each, address: `${each.host}:${each.id}`, tiers: [] })),
    unpersistedOn: async () => {
      const blockFiles = kept.length > 1 ? kept.shift()! : kept[0]!;
      return { blockFiles, bytes: blockFiles * 1000, soleReplicas, more: false };
    },
    drain: async (id: number, { end }: { end: boolean }) => {
      workers.find((each) => each.id === id)!.draining = !end;
    },
    forget: async (id: number) => {
      workers = workers.filter((each) => each.id !== id);
    },
  };

  const run = (...args: string[]) =>
    withTempDir(async (directory) => {
      const config = join(directory, "weir.yaml");
      await writeFile(config, "clusterName: test\n");
      const client = { replicas, close: () => Promise.resolve() };
      const connect = () => Promise.resolve(client as never);
      const given = { connect, interruption: () => interruption.signal };
      return await weirIn(given, ["workers", ...args, "--config", config]);
    });

  it("identifies a worker by id, address or unambiguous host", async () => {
    for (const [name, id] of [
      ["1", 1],
      ["b:2", 2],
      ["a", 1],
    ] as const) {
      assert.match(
        (await run("drain", name)).stdout,
        new RegExp(`^Worker ${id} holds no needed data`),
      );
    }
    const several = "several are on this host, use one of these ids: 2 (draining), 3 (lost)";
    assert.equal((await run("drain", "b")).stderr, `Cannot drain "b": ${several}\n`);
    const none = "no worker has this id, address or host; see weir workers ls";
    assert.equal((await run("forget", "c")).stderr, `Cannot forget "c": ${none}\n`);
  });

  it("optionally waits until a draining worker's dirty data has moved [slow]", async () => {
    kept = [2, 1, 0];
    assert.match((await run("drain", "1")).stdout, /^Worker 1 holds no needed data/);
    assert.deepEqual(kept, [0]);
    kept = [2, 1, 0];
    assert.equal(
      (await run("drain", "1", "--background")).stdout,
      "Worker 1 holds 2 block files with 2.00 kB\n",
    );
    assert.equal((await run("drain", "1", "--cancel")).stdout, "Worker 1 is back in service\n");
    assert.equal(workers[0]!.draining, false);
  });

  it("reports a wait that cannot finish or was interrupted", async () => {
    [kept, soleReplicas] = [[2], 1];
    assert.match(
      (await run("drain", "3")).stderr,
      /^Cannot drain "3": it is lost, and 1 block file of unpersisted data is on no other/,
    );
    interruption.abort(new WeirError("Cancelled", "The command was interrupted"));
    const { status, stderr } = await run("drain", "1");
    assert.match(stderr, /^Cannot drain "1": .*the drain continues/);
    assert.equal(status, 130);
  });

  it("refuses to forget a live worker, or the only holder of data unless forced", async () => {
    assert.match(
      (await run("forget", "1")).stderr,
      /^Cannot forget "1": it is live; run weir work/,
    );
    [kept, soleReplicas] = [[2], 2];
    const { stderr } = await run("forget", "3");
    assert.match(
      stderr,
      /^Cannot forget "3": 2 block files .* are on no other live worker; restart/,
    );
    assert.equal(workers.length, 3);
    assert.equal((await run("forget", "3", "--force")).stdout, "Worker 3 is forgotten\n");
    assert.equal(workers.length, 2);
  });
});
