import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, type OutgoingHttpHeaders, type Server } from "node:http";
import type { AddressInfo } from "node:net";
import { buffer } from "node:stream/consumers";
import { openUfs } from "../../src/ufs/open.ts";
import type { FileStart, UnderFileSystem } from "../../src/ufs/types.ts";

const stores = {
  "s3://bucket": { anonymous: "true" },
  "az://container": { account: "contoso", accountKey: btoa("secret") },
};
const size = 1000;

for (const [uri, credentials] of Object.entries(stores)) {
  describe(`the download that a lookup starts in ${uri}`, () => {
    let server: Server;
    let ufs: UnderFileSystem;
    let headers: OutgoingHttpHeaders;
    let sentBytes: number;
    let closes: Promise<unknown>[];

    beforeEach(async () => {
      [headers, sentBytes, closes] = [{}, 1, []];
      server = createServer(({ method }, response) => {
        const common = { etag: '"a"', "content-length": size, ...headers };
        closes.push(once(response, "close"));
        if (method === "HEAD") response.writeHead(200, common).end();
        else {
          response.writeHead(206, { ...common, "content-range": `bytes 0-${size - 1}/${size}` });
          response.write(Buffer.alloc(sentBytes));
          if (sentBytes === size) response.end();
        }
      });
      await once(server.listen(0, "127.0.0.1"), "listening");
      const origin = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
      const endpoint = "account" in credentials ? `${origin}/${credentials.account}` : origin;
      ufs = await openUfs({ uri, readOnly: true, options: { ...credentials, endpoint } });
    });
    afterEach(async () => {
      await ufs.close();
      server.close().closeAllConnections();
    });

    /** In S3, the first request, a short range and a long one each take another way. */
    async function lookUp(take: (start: FileStart) => void): Promise<void> {
      for (const length of [size, size, 8 * 1024 ** 2]) {
        assert.equal((await ufs.stat("f", "likelyFile", { length, take }))?.size, size);
        await Promise.all(closes);
      }
    }

    it("is given up for an encoded object", async () => {
      let taken = 0;
      headers = { "content-encoding": "gzip" };
      for (sentBytes of [1, size]) await lookUp(() => taken++);
      assert.equal(taken, 0);
    });

    it("can be cancelled without being read", async () => {
      for (sentBytes of [1, size]) await lookUp(({ cancel }) => cancel());
    });

    it("fails its reader if it is cancelled", async () => {
      const failures: Promise<void>[] = [];
      await lookUp(({ chunks, cancel }) => {
        failures.push(assert.rejects(buffer(chunks)));
        cancel();
      });
      assert.equal((await Promise.all(failures)).length, 3);
    });
  });
}
