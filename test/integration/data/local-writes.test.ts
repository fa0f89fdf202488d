/** Tests short-circuit writes into the tiers of real workers. */
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { WeirClient } from "../../../src/client/client.ts";
import { rootInodeId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { holdNatsDown } from "../../support/worker-nats.ts";

const MiB = 1024 * 1024;

describe("a write to co-located workers", function () {
  this.timeout(60_000);
  let directory: string;
  let cluster: LocalCluster;
  let client: WeirClient;

  const read = async (path: string) => {
    const parts: Uint8Array[] = [];
    for await (const part of client.readFile(path)) parts.push(part);
    return Buffer.concat(parts);
  };

  before(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-local-"));
    cluster = await LocalCluster.start({
      directory,
      masters: 1,
      workers: 2,
      startTimeoutMs: 60_000,
      overrides: { client: { writeType: "MUST_CACHE", writeReplicas: 2 } },
    });
    const { config } = cluster;
    client = await WeirClient.connect({ config, logger: silentLogger, name: "test" });
  });
  after(async () => {
    await client?.close();
    await cluster?.close();
    await rm(directory, { recursive: true, force: true });
  });

  it("keeps every acknowledged byte and continues when a worker is killed", async () => {
    const content = randomBytes(24 * MiB + 5000);
    const options = { uid: 0, gid: 0, mode: 0o644, exclusive: true };
    const file = await client.inodes.create(rootInodeId, "killed", options);
    let killing: Promise<void> | undefined;
    for (let at = 0; at < content.length; at += MiB) {
      await file.write(at, content.subarray(at, at + MiB));
      if (at % (4 * MiB) !== 0) continue;
      await file.sync();
      if (at !== 8 * MiB) continue;
      const [first] = (await client.replicas.locations("/killed")).segments[0]!.locations;
      const ids = await Promise.all(
        cluster.workers.map(async (each) => (await each.ready())["worker"]),
      );
      killing = cluster.workers[ids.indexOf(first)]!.kill();
    }
    await file.close();
    await killing;
    assert.ok((await read("/killed")).equals(content));
  });

  it("works without NATS", async () => {
    await holdNatsDown(...cluster.workers.filter(({ running }) => running));
    const content = randomBytes(3 * MiB);
    await client.writeFile("/alone", content, { writeReplicas: 1 });
    assert.ok((await read("/alone")).equals(content));
  });
});
