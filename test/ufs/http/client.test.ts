import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, type RequestListener, type Server } from "node:http";
import type { AddressInfo } from "node:net";
import { setTimeout as pause } from "node:timers/promises";
import { discard, HttpClient } from "../../../src/ufs/http/client.ts";
import { openHttp } from "../../../src/ufs/http/http.ts";

describe("the HTTP client", () => {
  let client: HttpClient;
  let server: Server;

  async function serve(listener: RequestListener): Promise<URL> {
    client = await HttpClient.create(undefined);
    server = createServer(listener).listen(0, "127.0.0.1");
    await once(server, "listening");
    return new URL(`http://127.0.0.1:${(server.address() as AddressInfo).port}`);
  }

  afterEach(() => {
    client.close();
    server.close().closeAllConnections();
  });

  it("reuses connections for HEAD requests", async () => {
    const sockets = new Set<unknown>();
    const url = await serve(({ socket }, response) => {
      sockets.add(socket);
      response.writeHead(200, { "content-length": 2 ** 30 }).end();
    });
    for (let i = 0; i < 20; i++) discard(await client.send({ method: "HEAD", url }, "Cannot stat"));
    assert.ok(sockets.size <= 2, `${sockets.size} connections`);
  });

  // undici fails a paused body when a keep-alive connection closes, so the read has to resume.
  for (const connection of ["close", "keep-alive"]) {
    it(`gives a slow reader the whole file if the server disconnects (${connection})`, async () => {
      let content = Buffer.alloc(0);
      const url = await serve(({ socket, headers }, response) => {
        const [from, size] = [Number(/\d+/.exec(headers.range!)![0]), content.length];
        response.writeHead(206, {
          connection,
          "content-length": size - from,
          "content-range": `bytes ${from}-${size - 1}/${size}`,
        });
        response.end(content.subarray(from), () => socket.end());
      });
      const ufs = await openHttp(url.href, url, {});
      for (const length of [65_536, 70_000, 131_072, 200_000, 2 ** 20]) {
        content = Buffer.alloc(length, "abcdefg");
        const chunks: Uint8Array[] = [];
        for await (const chunk of ufs.read("f", { offset: 0, length })) {
          chunks.push(chunk);
          await pause(20);
        }
        assert.ok(Buffer.concat(chunks).equals(content));
      }
      await ufs.close();
    });
  }
});
