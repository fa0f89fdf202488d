import assert from "node:assert/strict";
import * as fc from "fast-check";
import { WriteLog } from "../../../src/client/write/log.ts";
import { retain, sharedBuffer } from "../../../src/lib/memory/buffer-pool.ts";

describe("the write log", () => {
  it("returns appended data from any position until it is dropped", async () => {
    const sizes = fc.array(fc.oneof(fc.nat(100), fc.nat(700_000), fc.constant(1 << 20)), {
      maxLength: 12,
    });
    await fc.assert(
      fc.property(sizes, fc.nat(), fc.nat(), (lengths, seed, dropAt) => {
        const log = new WriteLog();
        const all: Buffer[] = [];
        for (const [index, length] of lengths.entries()) {
          const data = Buffer.alloc(length, `${index}${seed}`);
          assert.equal(log.append(data), log.end - length);
          all.push(data);
        }
        const wanted = Buffer.concat(all);
        assert.equal(log.end, wanted.length);
        const start = wanted.length === 0 ? 0 : dropAt % wanted.length;
        log.dropBefore(start);
        assert(log.start <= start);
        const copy = Buffer.alloc(wanted.length - start);
        log.copy(start, copy);
        assert(copy.equals(wanted.subarray(start)));
        const chunks: Uint8Array[] = [];
        for (let at = start; at < log.end;) {
          const chunk = log.chunkAt(at, true)!;
          chunks.push(chunk);
          at += chunk.length;
        }
        assert(Buffer.concat(chunks).equals(wanted.subarray(start)));
      }),
      { numRuns: 40 },
    );
  });

  it("does not copy a large borrowed buffer, and releases it exactly once", () => {
    const log = new WriteLog();
    const given: string[] = [];
    const loan = (name: string) => ({ take: () => () => given.push(name) });
    const [few, many] = [Buffer.alloc(100, 1), Buffer.alloc(700_000, 2)];
    log.append(few, loan("few"));
    assert.equal(log.append(many, loan("many")), few.length);
    log.append(few, loan("more"));
    few.fill(9);
    const all = Buffer.alloc(log.end);
    log.copy(0, all);
    assert(all.equals(Buffer.concat([Buffer.alloc(100, 1), many, Buffer.alloc(100, 1)])));
    assert.equal(log.chunkAt(few.length, false)!.buffer, many.buffer);
    log.dropBefore(few.length + many.length - 1);
    assert.deepEqual(given, []);
    log.dropBefore(few.length + many.length);
    log.dropBefore(log.end);
    assert.deepEqual(given, ["many"]);
  });

  it("allocates little for a small write between two borrowed buffers", () => {
    const log = new WriteLog();
    const position = log.append(Buffer.alloc(700_000), { take: () => () => undefined }) + 700_000;
    log.append(Buffer.alloc(16));
    assert.ok(log.chunkAt(position, true)!.buffer.byteLength <= 16 * 1024);
  });

  it("borrows a write of 128 KiB only if it fills much of its buffer", () => {
    const log = new WriteLog();
    const loan = { take: () => () => undefined };
    const isBorrowed = (data: Uint8Array) =>
      log.chunkAt(log.append(data, loan), true)!.buffer === data.buffer;
    assert.equal(isBorrowed(sharedBuffer(128 * 1024)), true);
    assert.equal(isBorrowed(sharedBuffer(1024 * 1024).subarray(0, 128 * 1024)), false);
  });

  it("collects small writes in shared memory, which is not reused while it is retained", () => {
    const log = new WriteLog();
    const fill = (value: number) => {
      const position = log.end;
      for (let i = 0; i < 256; i++) log.append(Buffer.alloc(4096, value));
      return log.chunkAt(position, false)!;
    };
    const sending = retain(fill(1));
    assert.ok(sending.buffer instanceof SharedArrayBuffer);
    log.dropBefore(log.end);
    fill(2);
    assert.ok(sending.every((byte) => byte === 1));
  });

  it("returns a partial chunk only after it is sealed", () => {
    const log = new WriteLog();
    log.append(Buffer.alloc(10, 1));
    assert.equal(log.chunkAt(0, false), undefined);
    const sealed = log.chunkAt(0, true)!;
    log.append(Buffer.alloc(10, 2));
    assert.deepEqual([...sealed], new Array(10).fill(1));
    assert.equal(log.chunkAt(10, true)!.length, 10);
  });
});
