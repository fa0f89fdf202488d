import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, type Server, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { Readable } from "node:stream";
import { text } from "node:stream/consumers";
import { setImmediate as nextTurn } from "node:timers/promises";
import { Agent } from "undici";
import { sendShortRead } from "../../../src/ufs/s3/short-reads.ts";

describe("a short read from S3", () => {
  let server: Server;
  let agent: Agent;
  let respond: (response: ServerResponse) => unknown;

  beforeEach(async () => {
    agent = new Agent();
    server = createServer((_, response) => void respond(response));
    await once(server.listen(0, "127.0.0.1"), "listening");
  });
  afterEach(async () => {
    await agent.destroy();
    server.close();
  });

  function send(method: string, signal?: AbortSignal) {
    const origin = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
    return sendShortRead(agent, { origin, method, path: "/" }, signal);
  }

  it("keeps its connection after HEAD, and takes a repeated ETag once", async () => {
    let connections = 0;
    server.on("connection", () => connections++);
    respond = (response) =>
      response.writeHead(200, { ETag: ["a", "b"], "content-length": 9 }).end();
    for (let i = 0; i < 3; i++) {
      assert.equal((await send("HEAD")).headers["etag"], "a");
      await nextTurn();
    }
    assert.equal(connections, 1);
  });

  it("yields the start of a body that is cut off, and then reports a reset", async () => {
    respond = ({ socket }) => socket!.end("HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nabc");
    const chunks = (await send("GET")).body[Symbol.asyncIterator]();
    assert.equal(String((await chunks.next()).value), "abc");
    await assert.rejects(chunks.next(), { code: "ECONNRESET" });
  });

  it("reports a reset if the last response of a connection lacks chunks", async () => {
    const head = "HTTP/1.1 200 OK\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\r\n";
    respond = ({ socket }) => socket!.end(`${head}9\r\nabc`);
    await assert.rejects(text((await send("GET")).body), { code: "ECONNRESET" });
  });

  it("can be cancelled before it is sent, and during its body", async () => {
    const closes: Promise<unknown>[] = [];
    respond = (response) => {
      closes.push(once(response, "close"));
      response.write("a");
    };
    await assert.rejects(send("GET", AbortSignal.abort()), { name: "AbortError" });
    const controller = new AbortController();
    const reading = text((await send("GET", controller.signal)).body);
    controller.abort();
    await assert.rejects(reading, { name: "AbortError" });
    assert.equal((await Promise.all(closes)).length, 1);
  });

  it("gives up on a body that is far too long", async () => {
    const pieces = new Array<Buffer>(65).fill(Buffer.alloc(1024 ** 2));
    respond = (response) => Readable.from(pieces).pipe(response);
    await assert.rejects(text((await send("GET")).body), { code: "UfsRejected" });
  });
});
