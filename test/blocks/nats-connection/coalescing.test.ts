import assert from "node:assert/strict";
import type { Socket } from "node:net";
import { Writable } from "node:stream";
import { setImmediate as nextTurn } from "node:timers/promises";
import { coalesce } from "../../../src/blocks/nats-connection/coalescing.ts";

/** Sends one message in each of `count` iterations. Returns the number of messages in each write. */
async function writesOf(count: number): Promise<number[]> {
  const writes: number[] = [];
  const socket = new Writable({
    writev(chunks, done) {
      writes.push(chunks.length);
      done();
    },
  });
  for (let sent = 0; sent < count; sent++) {
    coalesce(socket as Socket);
    socket.write("message");
    await nextTurn();
  }
  await nextTurn();
  return writes;
}

describe("coalesced writes", () => {
  it("leave after one idle iteration", async () => {
    assert.deepEqual(await writesOf(1), [1]);
  });

  it("share a system call, but do not wait for the end of a long series", async () => {
    assert.deepEqual(await writesOf(19), [8, 8, 3]);
  });
});
