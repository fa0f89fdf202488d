/**
 * Frees transient buffers immediately. V8 counts buffers as heap growth, so streaming would
 * otherwise cause frequent full GCs. Reusing the memory at once also helps the CPU cache.
 *
 * Invariant: a buffer is freed only if its producer marked it, and only by its sole consumer.
 */
import { MessageChannel, type MessagePort } from "node:worker_threads";

/** Smaller buffers are cheaper to leave to the garbage collector. */
const minBytes = 32 * 1024;

const marked = new WeakSet<Uint8Array>();
/** Transferring a buffer to a closed port frees it. Node 20 lacks `ArrayBuffer.transfer`. */
let drain: MessagePort | undefined;

/** Declares that the producer no longer uses `bytes` or its underlying buffer. */
export function markPassing(bytes: Uint8Array): void {
  if (bytes.length >= minBytes && bytes.length === bytes.buffer.byteLength) marked.add(bytes);
}

/** Frees a marked buffer, leaving it empty. Does nothing for unmarked buffers. */
export function freePassing(bytes: Uint8Array): void {
  if (!marked.delete(bytes)) return;
  if (drain === undefined) {
    drain = new MessageChannel().port1;
    drain.close();
  }
  drain.postMessage(undefined, [bytes.buffer as ArrayBuffer]);
}
