import assert from "node:assert/strict";
import { pooledBuffer, recycle, sharedBuffer } from "../../../src/lib/memory/buffer-pool.ts";
import { memoryMaps } from "../../../src/lib/os/memory-maps.ts";
import { eventually } from "../../support/eventually.ts";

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

  it("give their pages back to the kernel when they are shared and stay unused", async () => {
    const used = sharedBuffer(1024 * 1024).fill(1);
    recycle(used);
    assert.equal(sharedBuffer(1024 * 1024 + 80).buffer, used.buffer);
    recycle(used);
    await eventually("the pages to be zero", () => used[500_000] === 0);
    await eventually("the buffer's reuse", () => sharedBuffer(used.length).buffer === used.buffer);
  }).timeout(60_000);

  it("give their pages back while the C library refuses asynchronous calls", async () => {
    const used = sharedBuffer(2 * 1024 * 1024).fill(1);
    const calls = (await memoryMaps())!;
    const { madvise } = calls;
    calls.madvise = () => Promise.reject(new Error("Too many asynchronous calls are running"));
    try {
      recycle(used);
      await eventually("the pages to be zero", () => used[500_000] === 0);
    } finally {
      calls.madvise = madvise;
    }
  }).timeout(60_000);

  it("never take over other memory", () => {
    const foreign = Buffer.alloc(pooledBuffer(length).buffer.byteLength);
    recycle(foreign);
    assert.notEqual(pooledBuffer(length).buffer, foreign.buffer);
  });
});
