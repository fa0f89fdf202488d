import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { createServer, get, type IncomingMessage } from "node:http";
import type { AddressInfo } from "node:net";
import { Readable } from "node:stream";
import * as fc from "fast-check";
import { recycle } from "../../../src/lib/memory/buffer-pool.ts";
import { sleep } from "../../../src/lib/clock.ts";
import { largeChunks } from "../../../src/ufs/http/large-chunks.ts";

const MiB = 1024 * 1024;
const content = randomBytes(4 * MiB);

async function all(chunks: AsyncIterable<Uint8Array>, got: Uint8Array[] = []) {
  for await (const chunk of chunks) got.push(chunk);
  return got;
}

describe("the large chunks of a download", () => {
  it("have the source's bytes, whatever length was expected", async () => {
    const sizes = fc.array(fc.nat(MiB + 1000), { maxLength: 3 });
    await fc.assert(
      fc.property(sizes, fc.nat(4 * MiB), async (lengths, expected) => {
        let at = 0;
        const pieces = lengths.map((length) => content.subarray(at, (at += length)));
        const got = await all(largeChunks(Readable.from(pieces), expected));
        assert(Buffer.concat(got).equals(content.subarray(0, at)));
        got.forEach(recycle);
      }),
      { numRuns: 30 },
    );
  });

  it("are fewer than TLS records, and stay intact while the caller keeps them", async () => {
    const records = Array.from({ length: 256 }, (_, i) =>
      content.subarray(i * 16384, (i + 1) * 16384),
    );
    const got = await all(largeChunks(Readable.from(records), content.length));
    await all(largeChunks(Readable.from([Buffer.alloc(4 * MiB)]), 4 * MiB));
    assert.equal(new Set(got.map(({ buffer }) => buffer)).size, 4);
    assert(got.length < records.length);
    assert(Buffer.concat(got).equals(content));
  });

  it("show the progress of a slow download, and precede its error", async () => {
    const got: Uint8Array[] = [];
    async function* slow() {
      await sleep(50);
      yield content.subarray(0, 10);
      assert.equal(got.length, 1);
      yield content.subarray(10, 30);
      throw new Error("cut off");
    }
    await assert.rejects(all(largeChunks(slow(), MiB), got), /cut off/);
    assert(Buffer.concat(got).equals(content.subarray(0, 30)));
  });

  it("survive the freeing of the HTTP parser's buffers", async () => {
    const server = createServer((_, response) => response.end(content)).listen(0, "127.0.0.1");
    await once(server, "listening");
    try {
      const { port } = server.address() as AddressInfo;
      const request = get({ host: "127.0.0.1", port, agent: false });
      const [body] = (await once(request, "response")) as [IncomingMessage];
      assert(Buffer.concat(await all(largeChunks(body, content.length))).equals(content));
    } finally {
      server.close();
    }
  });
});
