import assert from "node:assert/strict";
import dns from "node:dns";
import { once } from "node:events";
import { createServer, type Server } from "node:http";
import type { AddressInfo } from "node:net";
import { openUfs } from "../../../src/ufs/open.ts";

describe("the address of a bucket", () => {
  const lookup = dns.lookup;
  let server: Server;
  let port: number;
  /** Host and path of each request, as they came. */
  let asked: string[];

  beforeEach(async () => {
    asked = [];
    server = createServer(({ method, headers, url = "" }, response) => {
      asked.push(`${method} ${headers.host} ${url.replace(/\?.*/, "")}`);
      const { authorization = "" } = headers;
      assert.match(authorization, /SignedHeaders=[^,]*host/, "what is signed has the host");
      if (url.includes("list-type=2")) {
        response.end("<ListBucketResult><KeyCount>0</KeyCount></ListBucketResult>");
        return;
      }
      response.setHeader("etag", '"1"').setHeader("last-modified", new Date(0).toUTCString());
      response.setHeader("content-length", 5).end(method === "HEAD" ? undefined : "hello");
    });
    server.listen(0, "127.0.0.1");
    await once(server, "listening");
    ({ port } = server.address() as AddressInfo);
    // Resolve every subdomain of the endpoint to the test server.
    dns.lookup = ((_: string, ...rest: [never, never]) =>
      lookup("127.0.0.1", ...rest)) as unknown as typeof dns.lookup;
  });
  afterEach(async () => {
    dns.lookup = lookup;
    server.closeAllConnections();
    await new Promise((resolve) => server.close(resolve));
  });

  const readTwice = async (pathStyle: string) => {
    const ufs = await openUfs({
      uri: "s3://bucket/top",
      readOnly: true,
      options: {
        endpoint: `http://store.test:${port}`,
        region: "r",
        pathStyle,
        accessKey: "a",
        secretKey: "s",
      },
    });
    try {
      const { fingerprint } = (await ufs.stat("a b"))!;
      const signal = new AbortController().signal;
      // The second request bypasses the SDK.
      for (let i = 0; i < 2; i++) {
        const parts: Uint8Array[] = [];
        const range = { offset: 0, length: 5, fingerprint, signal };
        for await (const part of ufs.read("a b", range)) parts.push(part);
        assert.equal(Buffer.concat(parts).toString(), "hello");
      }
    } finally {
      await ufs.close();
    }
    return [...new Set(asked.filter((each) => each.includes("a%20b")))];
  };

  it("is virtual-hosted or path-style according to the mount option", async () => {
    assert.deepEqual(await readTwice("false"), [
      `HEAD bucket.store.test:${port} /top/a%20b`,
      `GET bucket.store.test:${port} /top/a%20b`,
    ]);
    asked = [];
    assert.deepEqual(await readTwice("true"), [
      `HEAD store.test:${port} /bucket/top/a%20b`,
      `GET store.test:${port} /bucket/top/a%20b`,
    ]);
  });
});
