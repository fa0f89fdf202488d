import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { Readable } from "node:stream";
import { buffer } from "node:stream/consumers";
import { ObjectFileSystem } from "../../../src/ufs/object-store/file-system.ts";
import { linkBytes } from "../../../src/ufs/object-store/keys.ts";
import { sendParts } from "../../../src/ufs/object-store/parts.ts";
import { UploadMemory } from "../../../src/ufs/object-store/upload-memory.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";
import { MemoryBucket } from "../../support/fakes/memory-bucket.ts";
import { MemoryUfs } from "../../support/fakes/memory-ufs.ts";
import { keyOf, SyntheticBucket } from "../../support/servers/synthetic-bucket.ts";
import { LimitedCluster } from "./limited-cluster.ts";

const MB = Buffer.alloc(1e6);
const megabytes = (count: number) => Readable.from(Array.from({ length: count }, () => MB));
const write = (ufs: UnderFileSystem, count: number) =>
  ufs.write("f", megabytes(count), { size: count * 1e6 });
async function drain(chunks: AsyncIterable<Uint8Array>): Promise<number> {
  let bytes = 0;
  for await (const { length } of chunks) bytes += length;
  return bytes;
}

describe("A UFS with rate limits", function () {
  this.timeout(60_000);

  it("waits far longer than its timeouts, and stays healthy", async () => {
    const cluster = new LimitedCluster({ maxBytesPerSecond: "100kB" }, { uri: "file:///a" });
    const mounts = cluster.addMounts(async () => new MemoryUfs());
    const ufs = mounts.use(cluster.mount);
    assert((await cluster.secondsOf(write(ufs, 4))) >= 40);
    const reads = [1, 2, 3].map(() => drain(ufs.read("f", { offset: 0, length: 4e6 })));
    assert((await cluster.secondsOf(Promise.all(reads))) >= 119);
    assert.deepEqual(await Promise.all(reads), [4e6, 4e6, 4e6]);
    assert.deepEqual(mounts.unhealthy(), []);
  });

  it("times out a hung lookup while other work keeps waiting for the limit", async () => {
    const cluster = new LimitedCluster({ maxBytesPerSecond: "100kB" }, { uri: "file:///a" });
    const hung = Object.assign(new MemoryUfs(), {
      stat: () => new Promise<never>(() => undefined),
    });
    const ufs = cluster.addMounts(async () => hung).use(cluster.mount);
    const writing = write(ufs, 20).catch(() => undefined);
    const lookup = assert.rejects(ufs.stat("g"), { code: "DeadlineExceeded" });
    assert((await cluster.secondsOf(Promise.race([lookup, writing]))) <= 11);
    await lookup;
    assert(cluster.leader.isThrottled(cluster.mount.id));
  });

  it("paces the steps of one listing or rename", async () => {
    const cluster = new LimitedCluster({ maxRequestsPerSecond: "1" });
    const bucket = new MemoryBucket(() => cluster.clock.wallMs());
    // A listing has to look at each object of this size.
    for (let i = 0; i < 40; i++) bucket.writeFromOutside(`d/${i}`, Buffer.alloc(linkBytes));
    const mounts = cluster.addMounts(async ({ uri }) => new ObjectFileSystem(uri, bucket, 0));
    const ufs = mounts.use(cluster.mount);
    assert((await cluster.secondsOf(ufs.list("d", { limit: 100 }))) >= 40);
    assert((await cluster.secondsOf(ufs.rename("d", "e", { of: "directory" }))) >= 40);
  });

  it("draws nothing without a limit, and applies a new one to a running upload", async () => {
    const cluster = new LimitedCluster({}, { uri: "file:///a" });
    const mounts = cluster.addMounts(async () => new MemoryUfs());
    const ufs = mounts.use(cluster.mount);
    const source = async function* () {
      yield* megabytes(15);
      assert.equal(cluster.draws, 0);
      cluster.update({ maxBytesPerSecond: "100kB" });
      yield* megabytes(2);
    };
    assert((await cluster.secondsOf(ufs.write("f", source(), { size: 17e6 }))) >= 19);
    assert.equal(mounts.use(cluster.mount), ufs);
  });

  it("limits each layer of a union by itself", async () => {
    const layers = [
      { name: "hot", uri: "file:///hot", readOnly: false, options: {} },
      {
        name: "cold",
        uri: "file:///cold",
        readOnly: true,
        options: { maxBytesPerSecond: "100kB" },
      },
    ];
    const cluster = new LimitedCluster({}, { uri: "union://hot+cold", layers, writeLayer: "hot" });
    const cold = new MemoryUfs();
    await write(cold, 1);
    const mounts = cluster.addMounts(async ({ readOnly }) => (readOnly ? cold : new MemoryUfs()));
    const ufs = mounts.use(cluster.mount);
    await ufs.write("g", megabytes(1), { size: 1e6 });
    assert((await cluster.secondsOf(drain(ufs.read("f", { offset: 0, length: 1e6 })))) >= 10);
  });

  it("holds no upload memory while a part waits", async () => {
    const memory = new UploadMemory(2e6);
    const paid: unknown[] = [];
    const pace = async (bytes?: number) => {
      await memory.take(2e6);
      memory.giveBack(2e6);
      paid.push(bytes);
    };
    const options = { memory, pace, size: 3e6, partBytes: 1e6, operation: "Cannot write" };
    await sendParts(megabytes(3), options, async () => undefined);
    assert.deepEqual(paid, [1e6, 1e6, 1e6]);
  });

  it("counts a retry in every kind of server", async () => {
    let received = 0;
    const server = createServer((request, response) => {
      if (received++ === 0) request.destroy();
      else response.writeHead(404).end();
    });
    await once(server.listen(0, "127.0.0.1"), "listening");
    const host = `127.0.0.1:${(server.address() as AddressInfo).port}`;
    const open = { endpoint: `http://${host}`, anonymous: "true" };
    const stores = {
      "s3://bucket": open,
      "gs://bucket": open,
      "az://bucket": { ...open, account: "account", endpoint: `http://${host}/account` },
      [`http://${host}/`]: {},
      [`webhdfs://${host}/a`]: { user: "u" },
    };
    try {
      for (const [uri, options] of Object.entries(stores)) {
        let counted = (received = 0);
        const ufs = await openUfs({ uri, options, readOnly: true, onRequest: () => counted++ });
        await ufs.list("", { limit: 1 }).catch(() => undefined);
        await ufs.close();
        assert(received >= 2, uri);
        assert.equal(counted, received, uri);
      }
    } finally {
      server.close().closeAllConnections();
    }
  });

  it("counts each S3 request once, with or without the SDK", async () => {
    const bucket = await SyntheticBucket.start();
    const set = { files: 2, perDirectory: 2, fileBytes: 10 };
    const target = { uri: `s3://${bucket.add(set)}`, options: bucket.mountOptions, readOnly: true };
    let counted = 0;
    const ufs = await openUfs({ ...target, onRequest: () => counted++ });
    try {
      await ufs.list("", { limit: 10 });
      for (const buffered of [true, false]) {
        const range = { offset: 0, length: 10, buffered };
        await buffer(ufs.read(keyOf(set, 0), range));
        await assert.rejects(buffer(ufs.read("missing", range)), { code: "NotFound" });
      }
      assert.equal(counted, bucket.counts.requests);
    } finally {
      await ufs.close();
      await bucket.close();
    }
  });
});
