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

const due = new Set<() => void>();
const corked = new Set<Socket>();
let wasAdded = false;

/** Calls `flush` once, when this thread has no more to add to any write. */
export function whenIdle(flush: () => void): void {
  wasAdded = true;
  if (due.size === 0) setImmediate(flushIfIdle, 1);
  due.add(flush);
}

/** Holds back the writes to `socket` for as long as this thread has more to add. */
export function coalesce(socket: Socket): void {
  whenIdle(uncork);
  if (corked.has(socket)) return;
  corked.add(socket);
  socket.cork();
}

function uncork(): void {
  const sockets = [...corked];
  corked.clear();
  for (const socket of sockets) socket.uncork();
}

function flushIfIdle(iterations: number): void {
  const goesOn = wasAdded && iterations < maxIterations;
  wasAdded = false;
  if (goesOn) {
    setImmediate(flushIfIdle, iterations + 1);
    return;
  }
  const flushes = [...due];
  due.clear();
  for (const flush of flushes) flush();
}
