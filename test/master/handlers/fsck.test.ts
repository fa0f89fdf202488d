import assert from "node:assert/strict";
import { setImmediate as nextTurn } from "node:timers/promises";
import type { InodeId, WorkerId, WriteId } from "../../../src/lib/ids.ts";
import { checkLive } from "../../../src/master/handlers/fsck.ts";
import type { Heartbeat } from "../../../src/master/workers/registry.ts";
import type { FsckItem } from "../../../src/rpc/protocol/fsck-items.ts";
import { LeaderFixture } from "../support/leader-fixture.ts";

interface Copy {
  readonly inode: InodeId;
  readonly writeId: WriteId;
}

const wholeOf = ({ inode, writeId }: Copy, length: number): Heartbeat["changed"][number] => ({
  inode,
  writeId,
  blocks: [0],
  dirty: true,
  length,
});

describe("online fsck", () => {
  let fixture: LeaderFixture;
  let worker: WorkerId;
  let sequence: number;

  beforeEach(() => {
    fixture = new LeaderFixture();
    worker = fixture.machine.worker("w");
    sequence = 0;
  });

  afterEach(() => fixture.end());

  const tell = (overrides: Partial<Heartbeat> = {}) => {
    const full = sequence === 0;
    const base = { worker, incarnation: "a", sequence: sequence++, full, changed: [], removed: [] };
    const rest = { usedBytes: [], freeSlots: 0, waitMs: 0, complete: true, jobs: undefined };
    assert.ok(fixture.registry.report({ ...base, ...rest, ...overrides }));
  };

  const write = (path: string): Copy =>
    fixture.machine.write(path, 50, {
      holders: [worker],
      session: fixture.machine.openSession(10_000_000),
      writeType: "MUST_CACHE",
    });

  /** Runs fsck while the worker keeps reporting. */
  const check = async (limit = 100): Promise<Extract<FsckItem, { kind: "end" }>> => {
    const { machine, locations, registry, clock } = fixture;
    const parts = { name: "master-1", metastore: machine.state, locations, registry, clock };
    const { signal } = new AbortController();
    const items: FsckItem[] = [];
    let isOver = false;
    const run = (async () => {
      for await (const item of checkLive(parts, { rowsPerSecond: 0, limit }, signal))
        items.push(item);
      isOver = true;
    })();
    while (!isOver) {
      if (sequence > 0) tell();
      await nextTurn();
    }
    await run;
    const end = items.at(-1);
    assert.ok(end?.kind === "end");
    return end;
  };

  it("finds nothing if all holders have their replicas", async () => {
    const copy = write("/file");
    tell({ changed: [wholeOf(copy, 50)] });
    const { findings, found, inodes, master } = await check();
    assert.deepEqual(findings, []);
    assert.deepEqual({ found, inodes, master }, { found: 0, inodes: 3, master: "master-1" });
  });

  it("reports missing data after a new full block report", async () => {
    const [there, gone] = [write("/there"), write("/gone")];
    tell({ changed: [wholeOf(there, 50)] });
    const { findings } = await check();
    assert.deepEqual(
      findings.map(({ check: kind, inode, path }) => ({ kind, inode, path })),
      [{ kind: "lost", inode: gone.inode, path: "/gone" }],
    );
  });

  it("accepts replicas reported after the state was read", async () => {
    const copy = write("/late");
    tell();
    const running = check();
    tell({ changed: [wholeOf(copy, 50)] });
    assert.deepEqual((await running).findings, []);
  });

  it("trusts a holder whose report is incomplete", async () => {
    write("/file");
    assert.deepEqual((await check()).findings, []);
  });

  it("finds bytes whose holders are all lost", async () => {
    const { inode } = write("/file");
    fixture.machine.done({ kind: "workerLost", worker });
    const { findings } = await check();
    assert.deepEqual(
      findings.map(({ check: kind, inode }) => ({ kind, of: inode })),
      [{ kind: "lost", of: inode }],
    );
  });

  it("reports orphaned replicas, except those of unapplied writes", async () => {
    const copy = write("/file");
    const stray = { inode: 900 as InodeId, writeId: 1 as WriteId };
    const coming = { inode: 901 as InodeId, writeId: (2 ** 40) as WriteId };
    tell({ changed: [wholeOf(copy, 50), wholeOf(stray, 50), wholeOf(coming, 50)] });
    const { findings } = await check();
    assert.deepEqual(
      findings.map(({ check: kind, inode }) => ({ kind, inode })),
      [{ kind: "orphan", inode: stray.inode }],
    );
  });

  it("limits the findings and returns their total", async () => {
    for (let i = 0; i < 5; i++) write(`/file${i}`);
    fixture.machine.done({ kind: "workerLost", worker });
    const { findings, found } = await check(2);
    assert.deepEqual([findings.length, found], [2, 5]);
  });
});
