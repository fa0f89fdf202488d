/**
 * Tests rate limits with two real workers. Each bound is the limit times the time that has passed,
 * so a slow machine only makes it easier to meet.
 */
import assert from "node:assert/strict";
import { mkdir, mkdtemp, rm, stat } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import { WeirClient } from "../../../src/client/client.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";
import { eventually } from "../../support/eventually.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { contentOf, keyOf, SyntheticBucket } from "../../support/servers/synthetic-bucket.ts";

describe("A cluster with rate limits", function () {
  this.timeout(120_000);
  let directory: string;
  let bucket: SyntheticBucket;
  let cluster: LocalCluster;
  let client: WeirClient;

  before(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-rate-limits-"));
    bucket = await SyntheticBucket.start();
    cluster = await LocalCluster.start({
      directory,
      masters: 1,
      workers: 2,
      startTimeoutMs: 90_000,
    });
    client = await WeirClient.connect({ config: cluster.config, logger, name: "test" });
  });
  after(async () => {
    await client?.close();
    await cluster?.close();
    await bucket?.close();
    await rm(directory, { recursive: true, force: true });
  });

  /** Mounts a new data set and reads all of it at once. */
  async function readAll(files: number, fileBytes: number, limits: Record<string, string>) {
    const set = { files, fileBytes, perDirectory: files };
    const name = bucket.add(set);
    const options = { ...bucket.mountOptions, ...limits };
    await client.mounts.add(`/${name}`, `s3://${name}`, { options, readOnly: true });
    bucket.takeCounts();
    const startMs = performance.now();
    const reads = Array.from({ length: files }, async (_, file) => {
      const bytes = await buffer(client.readFile(`/${name}/${keyOf(set, file)}`));
      assert(bytes.equals(contentOf(file, 0, fileBytes)));
    });
    await Promise.all(reads);
    return { ...bucket.takeCounts(), seconds: (performance.now() - startMs) / 1000 };
  }

  it("delays write-back but no other mount, until the limit is removed", async () => {
    const local = join(directory, "slow");
    await mkdir(local);
    const options = { maxBytesPerSecond: "100kB" };
    await client.mounts.add("/slow", `file://${local}`, { options });
    assert.deepEqual((await client.mounts.get("/slow")).options, options);
    // At the limit, this takes longer than the test may.
    const content = Buffer.alloc(13e6, 1);
    const written = client.writeFile("/slow/f", [content], { writeType: "CACHE_THROUGH" });
    const status = () =>
      client.masters.leader.call(masterApi.status, { exact: false }, { deadlineMs: 30_000 });
    await eventually(
      "the upload waits",
      async () => (await status()).isThrottling === true,
      60_000,
    );
    await client.writeFile("/other", [Buffer.alloc(1)], { writeType: "CACHE_THROUGH" });
    await assert.rejects(stat(join(local, "f")), { code: "ENOENT" });
    await client.mounts.update("/slow", { unset: ["maxBytesPerSecond"] });
    await written;
    assert.equal((await stat(join(local, "f"))).size, content.length);
  });

  it("stays within the bandwidth, and fetches no byte twice", async () => {
    const { bytes, seconds } = await readAll(12, 100_000, { maxBytesPerSecond: "250kB" });
    assert.equal(bytes, 1_200_000);
    assert(bytes <= 250_000 * (seconds + 1), `${bytes} bytes in ${seconds} s`);
  });

  it("stays within the request rate", async () => {
    const { requests, seconds } = await readAll(30, 100, { maxRequestsPerSecond: "10" });
    assert(requests <= 10 * (seconds + 1), `${requests} requests in ${seconds} s`);
  });

  it("refuses an invalid limit", async () => {
    for (const [set, message] of [
      [{ maxBytesPerSecond: "100" }, /"maxBytesPerSecond" is "100", expected a size of at least/],
      [{ maxBytesPerSecond: "1Gbit" }, /such as 200MB/],
      [{ maxRequestsPerSecond: "0" }, /leave it unset for no limit/],
    ] as const) {
      await assert.rejects(client.mounts.update("/", { set }), {
        code: "InvalidArgument",
        message,
      });
    }
  });
});
