import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, type Server } from "node:http";
import type { AddressInfo } from "node:net";
import { WeirError } from "../../../src/lib/errors.ts";
import { memoryFor } from "../../../src/lib/memory/limit.ts";
import { runParts, smallestPartBytes } from "../../../src/ufs/object-store/parts.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import { planCopy } from "../../../src/ufs/s3/upload-plan.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";

const GiB = 1024 ** 3;

describe("the parts of a large object", () => {
  let server: Server;
  let ufs: UnderFileSystem;
  /** The server answers no part until this many are waiting. Fewer at once would hang the test. */
  let awaitedCount: number;
  let completion: string;

  beforeEach(async () => {
    const held: (() => void)[] = [];
    server = createServer((request, response) => {
      const { pathname, searchParams: query } = new URL(request.url!, "http://server");
      const part = query.get("partNumber");
      const answer = (xml: string) =>
        response.setHeader("etag", `"p${part}"`).end(`<Result>${xml}</Result>`);
      let body = "";
      request.on("data", (chunk) => part === null && (body += String(chunk)));
      request.on("end", () => {
        if (part !== null) {
          held.push(() => answer(`<ETag>"p${part}"</ETag>`));
          if (held.length < awaitedCount) return;
          awaitedCount = 0;
          for (const release of held.splice(0).reverse()) release();
        } else if (request.method === "HEAD") {
          const etag = `"${"a".repeat(32)}-64"`;
          const headers = {
            etag,
            "content-length": GiB,
            "last-modified": new Date(0).toUTCString(),
          };
          response.writeHead(pathname === "/bucket/old" ? 200 : 404, headers).end();
        } else if (query.has("list-type")) {
          response.end("<ListBucketResult><IsTruncated>false</IsTruncated></ListBucketResult>");
        } else {
          if (request.method === "POST" && query.has("uploadId")) completion = body;
          answer(`<UploadId>u</UploadId><ETag>"${"a".repeat(32)}-64"</ETag>`);
        }
      });
    });
    await once(server.listen(0, "127.0.0.1"), "listening");
    const endpoint = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
    const options = { endpoint, accessKey: "a", secretKey: "s" };
    ufs = await openUfs({ uri: "s3://bucket", options, readOnly: false });
  });
  afterEach(async () => {
    await ufs.close();
    server.close().closeAllConnections();
  });

  function assertCompletedWith(count: number): void {
    const etags = [...completion.matchAll(/p(\d+)/g)].map(([, number]) => Number(number));
    assert.deepEqual(
      etags,
      Array.from({ length: count }, (_, index) => index + 1),
    );
  }

  it("are uploaded at once, and completed in order [slow]", async () => {
    const count = (awaitedCount = 4);
    assert.ok(memoryFor("writes") >= 6 * smallestPartBytes);
    async function* zeros() {
      for (let index = 0; index < count; index++) yield Buffer.alloc(smallestPartBytes);
    }
    await ufs.write("new", zeros(), { size: count * smallestPartBytes });
    assertCompletedWith(count);
  });

  it("are copied 64 at once for a rename [slow]", async () => {
    awaitedCount = 64;
    await ufs.rename("old", "new", { of: "file" });
    assertCompletedWith(64);
  });

  it("are copied concurrently unless one request is faster or keeps the ETag", () => {
    const prefersParts = (...given: Parameters<typeof planCopy>) => planCopy(...given).prefersParts;
    assert.ok(prefersParts(GiB, "a-128", false, "minio"));
    assert.ok(prefersParts(GiB, "a-128", true, "aws"));
    assert.ok(!prefersParts(GiB, "a-128", true, "minio"));
    assert.ok(!prefersParts(GiB, "a", false, "aws"));
  });

  it("are cancelled by a failure, which is thrown once all have ended", async () => {
    const failure = new WeirError("UfsRejected", "Cannot write");
    let [startedCount, endedCount] = [0, 0];
    const send = async (_: unknown, partNumber: number, signal: AbortSignal) => {
      startedCount++;
      if (partNumber === 3) throw failure;
      if (!signal.aborted) await once(signal, "abort");
      await new Promise((resolve) => setImmediate(resolve));
      endedCount++;
      signal.throwIfAborted();
    };
    const control = { operation: "Cannot write", concurrency: 8 };
    await assert.rejects(
      runParts(() => Array<number>(100).fill(0), control, send),
      failure,
    );
    assert.ok(startedCount <= 9);
    assert.equal(endedCount, startedCount - 1);
  });
});
