import assert from "node:assert/strict";
import { freePassing, markPassing } from "../../src/lib/passing-bytes.ts";

describe("transient buffers", () => {
  const size = 1024 * 1024;

  it("release their memory when marked and freed", () => {
    const bytes = Buffer.alloc(size);
    markPassing(bytes);
    freePassing(bytes);
    assert.equal(bytes.buffer.byteLength, 0);
  });

  it("keep their memory if unmarked or possibly shared", () => {
    const [unmarked, shared, seen] = [Buffer.alloc(size), Buffer.alloc(size), Buffer.alloc(size)];
    const part = shared.subarray(1);
    markPassing(part);
    markPassing(seen);
    for (const each of [unmarked, part, seen.subarray(0)]) freePassing(each);
    assert.deepEqual([unmarked.length, shared.length, seen.length], [size, size, size]);
  });
});
