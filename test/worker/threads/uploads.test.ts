import assert from "node:assert/strict";
import { createHash, randomBytes } from "node:crypto";
import { subscribe, unsubscribe } from "node:diagnostics_channel";
import { once } from "node:events";
import { readFile } from "node:fs/promises";
import { createServer, type RequestListener } from "node:http";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import { stripeBytes } from "../../../src/blocks/pages.ts";
import { checksummedBytes } from "../../../src/lib/codec/crc32.ts";
import type { FileLayout } from "../../../src/rpc/protocol/types/layouts.ts";
import { clientOf } from "../../../src/ufs/s3/client.ts";
import { sendWhole } from "../../../src/ufs/object-store/parts.ts";
import { UploadMemory } from "../../../src/ufs/object-store/upload-memory.ts";
import { type LayoutSourceOptions, readWholeFile } from "../../../src/worker/read/layout-source.ts";
import { startNatsServer, type TestNatsServer } from "../../support/servers/nats-server.ts";
import { blockFileOf, flipByte, never, write } from "../tools.ts";
import { startThreadedWorker, type ThreadedWorker } from "./threaded-worker.ts";
import { WeirError } from "../../../src/lib/errors.ts";
import { HttpClient } from "../../../src/ufs/http/client.ts";
import { WebHdfs } from "../../../src/ufs/webhdfs/client.ts";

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

    describe("to WebHDFS", () => {
      /** Returns the number of requests that the main thread has sent to the datanode. */
      const upload = async (
        { source, size }: { source: AsyncIterable<Uint8Array>; size: number },
        datanode: RequestListener,
      ) => {
        const server = createServer((request, response) => {
          if (request.url !== "/data")
            return void response.writeHead(307, { location: "/data" }).end();
          // Datanodes send this unasked.
          response.writeContinue();
          datanode(request, response);
        });
        await once(server.listen(0, "127.0.0.1"), "listening");
        const origin = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
        const hdfs = new WebHdfs(await HttpClient.create(undefined), origin, {});
        let ownRequests = 0;
        const count = () => ownRequests++;
        subscribe("http.client.request.created", count);
        try {
          await hdfs.create("/file", source, size, "Cannot write");
          return ownRequests;
        } finally {
          unsubscribe("http.client.request.created", count);
          hdfs.close();
          server.close().closeAllConnections();
        }
      };

      it("sends the bytes off the main thread", async () => {
        let received: Buffer | undefined;
        const ownRequests = await upload(await stored(70_001), (request, response) => {
          void buffer(request).then((body) => {
            received = body;
            response.writeHead(201).end();
          });
        });
        assert.ok(received!.equals(bytes.subarray(70_001)));
        assert.equal(ownRequests, maxThreads > 0 ? 0 : 1);
      });

      it("fails with the source's error, also after the last byte", async () => {
        const answered = Promise.withResolvers<unknown>();
        async function* source() {
          yield bytes.subarray(0, 10);
          await answered.promise;
          throw new WeirError("Conflict", "Cannot write: it has changed");
        }
        const datanode: RequestListener = (request, response) =>
          request
            .resume()
            .on("end", () => response.writeHead(201).end(() => answered.resolve(true)));
        await assert.rejects(upload({ source: source(), size: 10 }, datanode), {
          code: "Conflict",
        });
      });

      it("reports a refusal that precedes the content", async () => {
        const refusal = { RemoteException: { exception: "DSQuotaExceededException" } };
        const datanode: RequestListener = (_, response) =>
          response.writeHead(403).end(JSON.stringify(refusal));
        await assert.rejects(upload(await stored(), datanode), { code: "NoSpace" });
      });

      it("can be retried if its connection or thread ends", async () => {
        const datanode: RequestListener = (request) =>
          void (maxThreads > 0 ? worker.threads.pool.restart() : request.destroy());
        await assert.rejects(upload(await stored(), datanode), { code: "Unavailable" });
      });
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
