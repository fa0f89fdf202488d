import assert from "node:assert/strict";
import { createHash, randomBytes } from "node:crypto";
import { once } from "node:events";
import { readFile } from "node:fs/promises";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import { stripeBytes } from "../../../src/blocks/pages.ts";
import { checksummedBytes } from "../../../src/lib/codec/crc32.ts";
import type { FileLayout } from "../../../src/rpc/protocol/namespace.ts";
import { clientOf } from "../../../src/ufs/s3/client.ts";
import { sendWhole } from "../../../src/ufs/object-store/parts.ts";
import { UploadMemory } from "../../../src/ufs/object-store/upload-memory.ts";
import { type LayoutSourceOptions, readWholeFile } from "../../../src/worker/read/layout-source.ts";
import { startNatsServer, type TestNatsServer } from "../../support/servers/nats-server.ts";
import { blockFileOf, flipByte, never, write } from "../tools.ts";
import { startThreadedWorker, type ThreadedWorker } from "./threaded-worker.ts";

const bytes = randomBytes(7 * 1024 * 1024 + 1234);

for (const [medium, maxThreads] of [
  ["MEM", 0],
  ["MEM", 1],
  ["SSD", 1],
] as const) {
  describe(`an upload from ${medium} with ${maxThreads} data threads`, function () {
    this.timeout(60_000);
    let nats: TestNatsServer;
    let worker: ThreadedWorker;
    let inode = 0;

    before(async () => {
      nats = await startNatsServer();
      worker = await startThreadedWorker(nats.url, 1, { medium, maxThreads });
    });
    beforeEach(() => worker.thread());
    after(async () => {
      await worker.close();
      await nats.stop();
    });

    /** Stores the bytes, and returns a source for those from `offset` on. */
    const stored = async (offset = 0) => {
      const blockFile = blockFileOf(++inode);
      await write(worker.writers, blockFile, bytes);
      const size = bytes.length - offset;
      const block = { writeId: blockFile.writeId, blockIndex: 0, offset, length: bytes.length };
      const segments = [{ fileOffset: 0, length: size, block, locations: [worker.id] }];
      const layout = { status: { inode, size }, blockSizeBytes: stripeBytes, segments };
      const sources = {
        read: (...read) => worker.service.readOwn(...read),
        worker: () => worker.id,
      } as LayoutSourceOptions;
      const file = layout as unknown as FileLayout;
      const source = readWholeFile(file, sources, never, undefined, [], undefined, true);
      return { source, size, path: worker.blockStore.peek(blockFile)!.path };
    };

    it("verifies the tier's bytes off the main thread", async () => {
      const { source, size } = await stored(70_001);
      const before = checksummedBytes();
      await worker.ufs.write("copy", source, { size });
      assert.equal(checksummedBytes() === before, maxThreads > 0);
      assert.ok((await readFile(join(worker.ufsPath, "copy"))).equals(bytes.subarray(70_001)));
    });

    it("fails rather than send a damaged byte", async () => {
      const { source, size, path } = await stored();
      await flipByte(path, 5_000_000);
      await assert.rejects(worker.ufs.write("damaged", source, { size }), /checksum mismatch/);
    });

    it("signs and sends a part, also if the thread ends meanwhile", async () => {
      const received: [unknown, Buffer][] = [];
      let requests = 0;
      const server = createServer((request, response) => {
        if (++requests === 1 && maxThreads > 0) return void worker.threads.pool.restart();
        void buffer(request).then((body) => {
          received.push([request.headers["x-amz-content-sha256"], body]);
          response.end();
        });
      });
      await once(server.listen(0, "127.0.0.1"), "listening");
      const endpoint = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
      const sdk = await import("@aws-sdk/client-s3");
      const options = { endpoint, region: "us-east-1", accessKey: "a", secretKey: "b" };
      const client = await clientOf(sdk, options, "s3://bucket");
      try {
        const { source, size } = await stored();
        await sendWhole(source, { size, memory: new UploadMemory(size), operation: "" }, (Body) =>
          client.send(new sdk.PutObjectCommand({ Bucket: "bucket", Key: "key", Body })),
        );
        assert.equal(received.length, 1);
        assert.equal(received[0]![0], createHash("sha256").update(bytes).digest("hex"));
        assert.ok(received[0]![1].equals(bytes));
      } finally {
        client.destroy();
        server.close().closeAllConnections();
      }
    });
  });
}
