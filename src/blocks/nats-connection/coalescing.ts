/**
 * Coalesces small writes to sockets. A write costs a system call, and wakes the NATS server and then
 * the peer, which together is more than the rest of a small read. Node delivers only one FUSE request
 * per event loop iteration, so the writes of several iterations must be combined.
 *
 * Invariant: a write never waits for an event. It leaves after the first iteration that adds no other.
 */
import type { Socket } from "node:net";

/** Bounds the delay while requests keep arriving. */
const maxIterations = 8;

const corked = new Set<Socket>();
let wasAdded = false;

/** Holds back the writes to `socket` for as long as this thread has more to add. */
export function coalesce(socket: Socket): void {
  wasAdded = true;
  if (corked.has(socket)) return;
  if (corked.size === 0) setImmediate(flushIfIdle, 1);
  corked.add(socket);
  socket.cork();
}

function flushIfIdle(iterations: number): void {
  if (wasAdded && iterations < maxIterations) setImmediate(flushIfIdle, iterations + 1);
  else {
    const sockets = [...corked];
    corked.clear();
    for (const socket of sockets) socket.uncork();
  }
  wasAdded = false;
}
