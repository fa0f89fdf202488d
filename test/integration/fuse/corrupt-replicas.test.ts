/** Flips bytes in the memory tiers of real workers, and reads them through co-located mounts. */
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { mkdtemp, readdir, readFile, rm } from "node:fs/promises";
import { join } from "node:path";
import { WeirClient } from "../../../src/client/client.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { eventually } from "../../support/eventually.ts";
import { type ControlledProcess, LocalCluster } from "../../support/local-cluster.ts";
import { flipByte } from "../../worker/tools.ts";

const MiB = 1024 * 1024;
const passthroughModes = ["off", "always"];

describe("a flipped byte in a co-located replica [needs: fuse] [needs: root]", function () {
  this.timeout(120_000);
  let directory: string;
  let cluster: LocalCluster;
  let client: WeirClient;
  const mounts: ControlledProcess[] = [];

  before(async () => {
    directory = await mkdtemp("/dev/shm/weir-corrupt-");
    cluster = await LocalCluster.start({
      directory,
      masters: 1,
      workers: 2,
      startTimeoutMs: 60_000,
      overrides: { worker: { heartbeatMs: 200, blockSizeBytes: MiB, scrubBytesPerSecond: 0 } },
    });
    for (const mode of passthroughModes) {
      const flags = ["--mount", join(directory, mode), "-o", `passthrough=${mode}`];
      const mount = cluster.process(mode, "fuse", flags);
      mounts.push(mount);
      mount.start();
      await mount.ready(60_000);
    }
    client = await WeirClient.connect({ config: cluster.config, logger: silentLogger, name: "t" });
  });
  after(async () => {
    await client?.close();
    for (const mount of mounts) await mount.stop();
    await cluster?.close();
    await rm(directory, { recursive: true, force: true });
  });

  /** Finds the intact copies of `content` in block files and packs. */
  async function replicasOf(content: Buffer) {
    const found: { path: string; offset: number }[] = [];
    const tiers = cluster.workers.flatMap(({ name }) =>
      ["mem", "ssd"].map((tier) => join(directory, name, tier, "block-files")),
    );
    for (const tier of tiers) {
      for (const name of await readdir(tier)) {
        const path = join(tier, name);
        const offset = (await readFile(path).catch(() => Buffer.alloc(0))).indexOf(content);
        if (offset >= 0) found.push({ path, offset });
      }
    }
    return found;
  }

  for (const mode of passthroughModes) {
    for (const size of [1000, 2 * MiB + 900_000]) {
      it(`is replaced from the UFS in a file of ${size} bytes, with passthrough=${mode}`, async () => {
        const [path, content] = [`/${mode}-${size}`, randomBytes(size)];
        await client.writeFile(path, content, { writeType: "CACHE_THROUGH" });
        const replicas = await replicasOf(content);
        assert.equal(replicas.length, 2);
        for (const each of replicas)
          await flipByte(each.path, each.offset + Math.floor(0.9 * size));
        assert.ok((await readFile(join(directory, mode, path))).equals(content));
      });
    }

    it(`is repaired from another replica of dirty data, with passthrough=${mode}`, async () => {
      const [path, content] = [`/${mode}-dirty`, randomBytes(2 * MiB)];
      await client.writeFile(path, content, { writeType: "MUST_CACHE" });
      const [first, second] = await replicasOf(content);
      await flipByte(first!.path, 700_000);
      await flipByte(second!.path, MiB + 700_000);
      assert.ok((await readFile(join(directory, mode, path))).equals(content));
      await eventually("a repair", async () => (await replicasOf(content)).length > 0);
    });
  }
});
