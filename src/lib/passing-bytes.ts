/**
 * Bytes that only pass through this process, whose memory is given back as soon as they have left. V8 counts buffers as growth of its
 * heap, and goes through all of that for each 20 MiB of them: that was half of what a cold read cost a worker. And memory that was
 * given back just now is what the next chunk gets, while the processor still has it.
 *
 * Invariant: only what its maker has marked is given back, by who got that very array and handed it to nobody else.
 */
import { MessageChannel, type MessagePort } from "node:worker_threads";

/** Less is collected sooner than it is given back. */
const minBytes = 32 * 1024;

const marked = new WeakSet<Uint8Array>();
/** What is transferred to a closed port is freed. Node 20 has no `ArrayBuffer.transfer`, which would do the same. */
let drain: MessagePort | undefined;

/** Says of bytes that their maker has no further use for them, nor for anything else in their memory. */
export function markPassing(bytes: Uint8Array): void {
  if (bytes.length >= minBytes && bytes.length === bytes.buffer.byteLength) marked.add(bytes);
}

/** Gives back the memory of marked bytes, which are empty from then on; of others nothing is changed. */
export function freePassing(bytes: Uint8Array): void {
  if (!marked.delete(bytes)) return;
  if (drain === undefined) {
    drain = new MessageChannel().port1;
    drain.close();
  }
  drain.postMessage(undefined, [bytes.buffer as ArrayBuffer]);
}
