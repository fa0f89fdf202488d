import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import * as fc from "fast-check";
import { pooledBuffer } from "../../../src/lib/memory/buffer-pool.ts";
import { Gather } from "../../../src/client/read/gather.ts";
import { ReadAhead, ReadBudget } from "../../../src/client/read/read-ahead.ts";

const content = randomBytes(6_000_000);
const headerBytes = 16;

function readAheadOf(buffers: Set<ArrayBufferLike>): ReadAhead {
  return new ReadAhead(
    {
      partEnd: (at, max) => (at < content.length ? Math.min(content.length, at + max) : undefined),
      async *fetch({ offset, length }) {
        for (let at = offset; at < offset + length; at += 100_000) {
          const buffer = pooledBuffer(100_000);
          buffers.add(buffer.buffer);
          yield buffer.subarray(0, content.copy(buffer, 0, at, offset + length));
        }
      },
    },
    new ReadBudget(),
  );
}

describe("a gathered read", () => {
  it("keeps its bytes while later reads reuse buffers, and then gives the buffers back", async () => {
    const buffers = new Set<ArrayBufferLike>();
    const lengths = fc.array(fc.integer({ min: 1, max: 600_000 }), { maxLength: 10 });
    const property = fc.property(lengths, async (reads) => {
      const ahead = readAheadOf(buffers);
      const replies = [];
      let offset = 0;
      for (const length of reads) {
        const [reply, gather] = [Buffer.alloc(headerBytes + length), new Gather()];
        const read = ahead.begin(offset, length);
        for (let done = 0; done < length;) {
          const target = reply.subarray(headerBytes + done);
          done += (await ahead.read(read, target, offset + done, gather)).length;
        }
        replies.push({ reply, gather, expected: content.subarray(offset, (offset += length)) });
      }
      ahead.close();
      for (const { reply, gather, expected } of replies) {
        const pieces = gather.piecesOf(reply);
        assert.ok(pieces.length > 1 || expected.length < 200_000, "everything was copied");
        assert.ok(Buffer.concat(pieces).subarray(headerBytes).equals(expected));
        gather.fill();
        assert.ok(reply.subarray(headerBytes).equals(expected));
      }
    });
    await fc.assert(property, { numRuns: 40 });
    assert.ok(buffers.size <= 200, `${buffers.size} buffers`);
  });
});
