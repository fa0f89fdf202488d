import assert from "node:assert/strict";
import { pooledBuffer, recycle } from "../../src/lib/buffer-pool.ts";

describe("message buffers", () => {
  const length = 300_000;

  it("are reused only once recycled, and then by one message", () => {
    const first = pooledBuffer(length);
    assert.notEqual(pooledBuffer(length).buffer, first.buffer);
    recycle(first.subarray(100));
    recycle(first);
    const second = pooledBuffer(length + 1);
    assert.equal(second.length, length + 1);
    assert.equal(second.buffer, first.buffer);
    assert.notEqual(pooledBuffer(length).buffer, first.buffer);
  });

  it("never take over other memory", () => {
    const foreign = Buffer.alloc(pooledBuffer(length).buffer.byteLength);
    recycle(foreign);
    assert.notEqual(pooledBuffer(length).buffer, foreign.buffer);
  });
});
