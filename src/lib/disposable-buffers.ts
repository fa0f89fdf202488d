/**
 * Frees buffers that cannot be pooled, such as those of Node's HTTP parser. A download outlives the
 * young generation, so its chunks would otherwise cause full garbage collections, and each new one
 * would fault in fresh pages.
 */
import { MessageChannel, type MessagePort } from "node:worker_threads";

/** Smaller buffers may be part of Node's pool. */
const minBytes = 16 * 1024;

const disposable = new WeakSet<Uint8Array>();
let closedPort: MessagePort | undefined;

/** Declares that whoever receives `chunk` is the only user of its memory. Returns it. */
export function handOver(chunk: Uint8Array): Uint8Array {
  if (chunk.length >= minBytes && chunk.length === chunk.buffer.byteLength) disposable.add(chunk);
  return chunk;
}

/** Frees the chunks that were handed over, which become empty. No I/O may still use them. */
export function dispose(chunks: readonly Uint8Array[]): void {
  const buffers = chunks.filter((chunk) => disposable.delete(chunk)).map(({ buffer }) => buffer);
  if (buffers.length === 0) return;
  // Node 20 lacks `ArrayBuffer.transfer`. A closed port detaches buffers too, and discards them.
  if (closedPort === undefined) (closedPort = new MessageChannel().port1).close();
  closedPort.postMessage(undefined, buffers as ArrayBuffer[]);
}
