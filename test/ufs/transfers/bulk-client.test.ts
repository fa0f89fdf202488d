import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer, type RequestListener, type Server } from "node:http";
import { createServer as createSecureServer } from "node:https";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import { chunkChecksumsOf } from "../../../src/lib/codec/chunk-checksums.ts";
import { checksummedBytes } from "../../../src/lib/codec/crc32.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { copyBytes, recycle, sharedBuffer } from "../../../src/lib/memory/buffer-pool.ts";
import { BulkClient } from "../../../src/ufs/transfers/bulk-client.ts";
import { DataThreads } from "../../../src/worker/threads/data-threads.ts";

const MiB = 1024 * 1024;
const bytes = randomBytes(5 * MiB + 77);
const pem = (name: string) =>
  readFileSync(join(import.meta.dirname, "../../support/tls", name), "utf8");

for (const [scheme, maxThreads] of [
  ["http", 0],
  ["https", 0],
  ["https", 1],
] as const) {
  describe(`a bulk transfer over ${scheme} with ${maxThreads} data threads`, () => {
    let server: Server;
    let respond: RequestListener;
    let threads: DataThreads;
    let client: BulkClient;
    let origin: string;
    const clientWith = (idleTimeoutMs: number) =>
      new BulkClient({
        ca: [pem("authority.pem")],
        maxSockets: 4,
        connectTimeoutMs: 30_000,
        idleTimeoutMs,
      });
    const get = (signal?: AbortSignal) =>
      client.send({ method: "GET", origin, path: "/a/../b", headers: {} }, signal);

    before(async () => {
      const listener: RequestListener = (...args) => respond(...args);
      const keys = { cert: pem("local.pem"), key: pem("local-key.pem") };
      server = scheme === "http" ? createServer(listener) : createSecureServer(keys, listener);
      await once(server.listen(0, "127.0.0.1"), "listening");
      const { port } = server.address() as AddressInfo;
      origin = `${scheme}://127.0.0.1:${port}`;
      const workers = { get: () => undefined, refresh: async () => undefined };
      // Transfers never connect to it.
      const own = { name: "worker", server: { url: "nats://127.0.0.1:1", name: "unused" } };
      threads = new DataThreads({ maxThreads, own, peers: { workers }, logger });
    });
    beforeEach(async () => {
      (await threads.pool.acquireForLong())?.release();
      client = clientWith(30_000);
    });
    afterEach(() => {
      client.close();
      server.closeAllConnections();
    });
    after(async () => {
      server.close();
      await threads.close();
    });

    it("reuses its connection, and yields chunks that later data does not overwrite", async () => {
      const sockets = new Set<unknown>();
      respond = ({ socket, url }, response) => {
        sockets.add(socket);
        response.setHeader("etag", [url!, "second"]).end(bytes);
      };
      for (let round = 0; round < 3; round++) {
        const { headers, body } = await get();
        assert.equal(headers["etag"], "/a/../b");
        assert.ok(Buffer.concat(await Array.fromAsync(body)).equals(bytes));
      }
      assert.equal(sockets.size, 1);
    });

    it("fills the reader's memory in few chunks, which have their checksums", async () => {
      respond = (_, response) => response.end(bytes);
      const memory = sharedBuffer(bytes.length);
      const before = checksummedBytes();
      const chunks = await Array.fromAsync(
        (await get()).body.chunks((at) => memory.subarray(at), 0),
      );
      const crcs = chunks.map((chunk) => chunkChecksumsOf(chunk, chunk.byteOffset));
      assert.equal(checksummedBytes() - before, maxThreads > 0 ? 0 : bytes.length);
      assert.ok(memory.equals(bytes));
      assert.ok(chunks.length < bytes.length / 2 ** 16);
      for (const [i, { byteOffset: at, length }] of chunks.entries())
        assert.deepEqual(crcs[i], chunkChecksumsOf(bytes.subarray(at, at + length), at));
      recycle(memory);
    });

    it("shows the progress of a slow download, and yields all bytes before its error", async () => {
      let cutOff!: () => void;
      respond = ({ socket }, response) => {
        response.writeHead(200, { "content-length": MiB }).write(bytes.subarray(0, 10));
        cutOff = () => void socket.end(bytes.subarray(10, 30));
      };
      const got: Uint8Array[] = [];
      const reading = async () => {
        for await (const chunk of (await get()).body) if (got.push(chunk) === 1) cutOff();
      };
      await assert.rejects(reading(), { code: "ECONNRESET" });
      assert.ok(Buffer.concat(got).equals(bytes.subarray(0, 30)));
    });

    it("times out if the server is silent, before or within its response", async () => {
      client = clientWith(50);
      respond = () => undefined;
      await assert.rejects(get(), { code: "ETIMEDOUT" });
      respond = (_, response) => void response.write("a");
      await assert.rejects(async () => buffer((await get()).body), { code: "ETIMEDOUT" });
    });

    it("closes its connection when it is cancelled", async () => {
      const cancel = new AbortController();
      const closed = Promise.withResolvers();
      respond = (_, response) => void response.on("close", closed.resolve).write("a");
      const reading = buffer((await get(cancel.signal)).body);
      cancel.abort();
      await assert.rejects(reading, { name: "AbortError" });
      await closed.promise;
    });

    it("sends a body from shared memory", async () => {
      respond = (request, response) =>
        void buffer(request).then((got) => response.end(String(got.equals(bytes))));
      const part = sharedBuffer(bytes.length - 5);
      copyBytes(bytes.subarray(5), part);
      const headers = { "content-length": String(bytes.length) };
      const put = { method: "PUT", origin, path: "/", headers, body: [bytes.subarray(0, 5), part] };
      assert.equal(String(await buffer((await client.send(put, undefined)).body)), "true");
      recycle(part);
    });

    if (maxThreads > 0) {
      it("fails like a lost connection if its thread ends", async () => {
        respond = () => void threads.pool.restart();
        await assert.rejects(get(), { code: "ECONNRESET" });
      });
    }
  });
}
