/** Tests that a real cluster manages cached data without its masters tracking it. */
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { mkdir, mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import { WeirClient } from "../../../src/client/client.ts";
import { locationsOf } from "../../../src/api/files.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { Placement } from "../../../src/rpc/placement.ts";
import { eventually } from "../../support/eventually.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { weirJson } from "../support/weir-command.ts";

const blockSizeBytes = 1024 * 1024;
const size = 24 * blockSizeBytes;

describe("Cached data", function () {
  this.timeout(120_000);
  const small = Array.from({ length: 30 }, (_, i) => `small-${i}`);
  let directory: string;
  let cluster: LocalCluster;
  let client: WeirClient;

  before(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-cached-"));
    const store = join(directory, "store");
    await mkdir(store);
    for (const name of small) await writeFile(join(store, name), randomBytes(1000));
    await writeFile(join(store, "large"), randomBytes(size));
    const overrides = {
      master: { retiredGraceMs: 200 },
      worker: { heartbeatMs: 200, blockSizeBytes },
    };
    cluster = await LocalCluster.start({ directory, masters: 1, workers: 2, overrides });
    client = await WeirClient.connect({ config: cluster.config, logger: silentLogger, name: "t" });
    await client.mounts.add("/s", `file://${store}`);
  });
  after(async () => {
    await client?.close();
    await cluster?.close();
    await rm(directory, { recursive: true, force: true });
  });

  const fs = (...args: string[]) => weirJson(cluster.configPath, "fs", ...args);
  const untilTracked = (count: number) =>
    eventually(`the master to track ${count} replicas`, async () => {
      const { metricsUrl } = await cluster.masters[0]!.ready();
      const text = await (await fetch(new URL("/metrics", metricsUrl as string))).text();
      return text.includes(`\nweir_master_replica_locations ${count}\n`);
    });
  const cachedBytes = async (path: string) => {
    const { inode } = await client.stat(path);
    return (await client.replicas.cacheStates([inode])).get(inode)!.cachedBytes;
  };
  const untilEmpty = () =>
    eventually("the caches to be empty", async () => {
      const tiers = (await client.replicas.workers()).flatMap((worker) => worker.tiers);
      return tiers.every(({ usedBytes }) => usedBytes === 0);
    });

  /** Returns whether each stripe of the large file is on its owner, and nowhere else. */
  async function isOnOwners(): Promise<boolean> {
    const layout = await client.replicas.locations("/s/large");
    const placement = new Placement(layout.workers);
    return locationsOf(layout, { offset: 0, length: size }).blocks.every(({ offset, workers }) => {
      const [owner] = placement.rankLive({ inode: layout.status.inode, offset, blockSizeBytes });
      return workers.join() === String(owner);
    });
  }

  it("is loaded on its owners, counted once, and freed", async () => {
    assert.equal(await cachedBytes("/s/large"), 0);
    await fs("load", "/s/large");
    assert.ok(await isOnOwners());
    assert.equal(await cachedBytes("/s/large"), size);
    await fs("load", "--replicas", "2", "/s/large");
    assert.equal((await client.policies.get("/s/large")).replicas?.present, 2);
    assert.equal(await cachedBytes("/s/large"), size);
    await untilTracked(0);
    await fs("free", "/s/large");
    assert.equal(await cachedBytes("/s/large"), 0);
    await untilEmpty();
  });

  it("is not tracked once it is read or written back, nor after a restart", async () => {
    for (const name of small) {
      await buffer(client.readFile(`/s/${name}`));
      await client.writeFile(`/s/new-${name}`, randomBytes(1000), { writeType: "MUST_CACHE" });
    }
    await untilTracked(2 * small.length);
    await client.replicas.persist("/s", { wait: true });
    await untilTracked(0);
    const worker = cluster.workers[0]!;
    await worker.stop();
    worker.start();
    await worker.ready(60_000);
    await eventually("the restarted worker to find its replicas", async () => {
      const { segments } = await client.replicas.locations("/s/new-small-0");
      return segments[0]!.locations.length === 2;
    });
    await untilTracked(0);
  });

  it("is removed with its file, also from a worker that was down then", async () => {
    const worker = cluster.workers[0]!;
    await worker.stop();
    await fs("rm", ...small.flatMap((name) => [`/s/${name}`, `/s/new-${name}`]));
    await eventually("the running worker to be empty", async () => {
      const workers = await client.replicas.workers();
      return workers.some(({ tiers }) => tiers.every(({ usedBytes }) => usedBytes === 0));
    });
    worker.start();
    await worker.ready(60_000);
    await untilEmpty();
  });

  it("is loaded again for a pin after its worker is lost", async () => {
    await client.policies.set("/s/large", { pin: {} });
    await eventually("the pin to be loaded", isOnOwners, 60_000);
    await cluster.workers[1]!.kill();
    await eventually("the worker to be lost", async () =>
      (await client.replicas.workers()).some(({ state }) => state === "lost"),
    );
    await eventually("the pin to be repaired", isOnOwners, 60_000);
    assert.equal(await cachedBytes("/s/large"), size);
  });
});
