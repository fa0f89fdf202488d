import assert from "node:assert/strict";
import { messageBuffer, recycle } from "../../../src/blocks/nats-connection/message-buffers.ts";

describe("message buffers", () => {
  const length = 300_000;

  it("are reused only once recycled, and then by one message", () => {
    const first = messageBuffer(length);
    assert.notEqual(messageBuffer(length).buffer, first.buffer);
    recycle(first.subarray(100));
    recycle(first);
    const second = messageBuffer(length + 1);
    assert.equal(second.length, length + 1);
    assert.equal(second.buffer, first.buffer);
    assert.notEqual(messageBuffer(length).buffer, first.buffer);
  });

  it("never take over other memory", () => {
    const foreign = Buffer.alloc(messageBuffer(length).buffer.byteLength);
    recycle(foreign);
    assert.notEqual(messageBuffer(length).buffer, foreign.buffer);
  });
});
