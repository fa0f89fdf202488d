/** Tests files that a remote client keeps open while NATS and all workers restart. */
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import { WeirClient } from "../../../src/client/client.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { holdNatsDown } from "../../support/worker-nats.ts";

describe("A file that is open for writing", function () {
  this.timeout(120_000);
  let cluster: LocalCluster;
  let client: WeirClient;

  before(async () => {
    const directory = await mkdtemp(join(tmpdir(), "weir-open-files-"));
    // With one worker and MUST_CACHE, neither a second replica nor the UFS can hide a failure.
    const overrides = {
      client: { shortCircuit: false, writeType: "MUST_CACHE" },
      master: { workerTimeoutMs: 60_000 },
    } as const;
    cluster = await LocalCluster.start({ directory, masters: 1, workers: 1, overrides });
    client = await WeirClient.connect({ config: cluster.config, logger, name: "test" });
  });
  after(async () => {
    await client.close();
    await cluster.close();
    await rm(cluster.directory, { recursive: true, force: true });
  });

  async function assertSurvives(name: string, restart: () => Promise<void>): Promise<void> {
    const [path, part] = [`/${name}`, randomBytes(300_000)];
    await client.writeFile(path, []);
    const file = await client.open(path, "r+");
    await file.write(0, part);
    await file.sync();
    await restart();
    await file.sync();
    await file.write(part.length, part);
    await file.sync();
    await file.close();
    assert.ok((await buffer(client.readFile(path))).equals(Buffer.concat([part, part])));
  }

  it("can be synced and extended while NATS restarts", () =>
    assertSurvives("nats", async () => (await holdNatsDown(...cluster.workers))()));

  it("can be synced and extended while its worker restarts", () =>
    assertSurvives("worker", async () => {
      await cluster.workers[0]!.kill();
      cluster.workers[0]!.start();
    }));

  it("cannot be synced if its only replica is gone after the restart", async () => {
    await client.writeFile("/lost", []);
    const file = await client.open("/lost", "r+");
    await file.write(0, randomBytes(300_000));
    await client.inodes.commits.commitWrites(file.status.inode);
    const [worker] = cluster.workers;
    await worker!.kill();
    await rm(join(cluster.directory, worker!.name, "mem"), { recursive: true });
    worker!.start();
    await assert.rejects(file.sync(), { code: /^(Lost|Unavailable)$/ });
    await file.close();
  });
});
