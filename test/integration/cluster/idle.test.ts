import assert from "node:assert/strict";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { WeirClient } from "../../../src/client/client.ts";
import { sleep } from "../../../src/lib/clock.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";
import { cacheFiles } from "../support/cached-files.ts";
import { startGateway, type TestGateway } from "../../support/gateway.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { callsIn, scrape } from "../../support/rpc-counts.ts";

type Counts = Map<string, number>;
/** For each kind of call, the number of loops that make it and their shortest interval. */
type Budget = Record<string, { readonly loops: number; readonly everyMs: number }>;

const idleBudget: Budget = {
  heartbeat: { loops: 6, everyMs: 1000 },
  status: { loops: 1, everyMs: 500 },
  pollRelay: { loops: 3, everyMs: 10_000 },
  confirmFeed: { loops: 1, everyMs: 2000 },
  keepSession: { loops: 1, everyMs: 10_000 },
  trafficHistory: { loops: 2, everyMs: 5000 },
  entries: { loops: 1, everyMs: 10_000 },
};

describe("periodic calls", function () {
  this.timeout(300_000);
  let directory: string;
  let cluster: LocalCluster;
  let gateway: TestGateway;
  let client: WeirClient;

  before(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-idle-"));
    cluster = await LocalCluster.start({ directory });
    gateway = await startGateway(cluster);
    client = await WeirClient.connect({ config: cluster.config, logger, name: "test" });
  });

  after(async () => {
    await client?.close();
    await gateway?.stop();
    await cluster?.close();
    await rm(directory, { recursive: true, force: true });
  });

  async function calls(): Promise<Counts> {
    const counts: Counts = new Map();
    for (const master of cluster.masters) {
      for (const [method, count] of callsIn(await scrape(master)))
        counts.set(method, (counts.get(method) ?? 0) + count);
    }
    // Scraping the leader causes these.
    counts.delete("ownProblems");
    return counts;
  }

  async function commitIndex(): Promise<number> {
    const limits = { deadlineMs: 60_000, idempotent: true };
    return (await client.masters.call(masterApi.status, { exact: false }, limits)).commitIndex;
  }

  /**
   * Asserts that some run of `work` stays within the idle budget for its duration, in the given kinds
   * of calls or in all. A slow machine lengthens intervals, but may spoil a run with an election.
   */
  async function assertQuiet(work: () => Promise<void>, kinds?: string[]): Promise<void> {
    let excess: string[] = [];
    for (let run = 0; run < 15; run++) {
      const startMs = performance.now();
      const [firstIndex, before] = [await commitIndex(), await calls()];
      await work();
      const after = (await calls()).set("entries", (await commitIndex()) - firstIndex);
      const elapsedMs = performance.now() - startMs;
      assert.ok(after.has("heartbeat"));
      excess = (kinds ?? [...after.keys()]).flatMap((kind) => {
        const { loops = 0, everyMs = 1 } = idleBudget[kind] ?? {};
        const count = (after.get(kind) ?? 0) - (before.get(kind) ?? 0);
        return count > loops * Math.ceil(elapsedMs / everyMs) ? [`${count} ${kind}`] : [];
      });
      if (excess.length === 0) return;
    }
    assert.deepEqual(excess, []);
  }

  it("do not follow commits or stored blocks", async () => {
    let files = 0;
    // Without write-back, no task ends a heartbeat's long poll.
    const write = async () => {
      for (let i = 0; i < 50; i++)
        await client.writeFile(`/${files++}`, Buffer.from("data"), { writeType: "MUST_CACHE" });
    };
    await assertQuiet(write, ["heartbeat", "pinned", "status", "pollRelay"]);
  });

  it("are all that an idle cluster does, about ten times a second", async () => {
    await assertQuiet(() => sleep(6000));
  });

  it("do not grow with cached files and pins", async () => {
    await cacheFiles(client, directory, { count: 1000, pinnedCount: 100 });
    await assertQuiet(() => sleep(6000), ["pinned", "checkCached", "taskResults", "heartbeat"]);
  });
});
