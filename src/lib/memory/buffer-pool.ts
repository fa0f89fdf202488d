/**
 * Reuses the buffers of received data. New ones would outlive the young generation in a read-ahead
 * window, and the full garbage collections that free them cost more than receiving them.
 *
 * Invariant: a buffer is reused only after one `recycle` for its receiver and one for each `retain`.
 */
import { untilFree } from "../os/guarded-file.ts";
import { returnSharedMemory, takeSharedMemory } from "./shared-memory.ts";

/** Sizes are rounded up to this, because the headers of equal chunks differ in length. */
const granuleBytes = 4096;
/** Smaller buffers are left to the garbage collector. */
const minBytes = 64 * 1024;
const maxBytes = 1024 * 1024;
const maxIdleBytes = 32 * 1024 * 1024;

/** The number of references to each buffer that was handed out. */
const references = new WeakMap<ArrayBufferLike, number>();
/** Oldest first. */
const idle: ArrayBufferLike[] = [];
let idleBytes = 0;

/** Returns an uninitialized buffer for one message or chunk. */
export function pooledBuffer(length: number): Buffer {
  if (length < minBytes || length > maxBytes) return Buffer.allocUnsafeSlow(length);
  const size = Math.ceil(length / granuleBytes) * granuleBytes;
  const at = idle.findLastIndex(({ byteLength }) => byteLength === size);
  const memory = at < 0 ? Buffer.allocUnsafeSlow(size).buffer : idle.splice(at, 1)[0]!;
  if (at >= 0) idleBytes -= size;
  references.set(memory, 1);
  return Buffer.from(memory, 0, length);
}

/**
 * Like `pooledBuffer`, of any size, in memory that other threads can access without a copy. The caller
 * keeps within its part of the memory limit, and recycles the buffer once no thread uses it.
 */
export function sharedBuffer(length: number): Buffer {
  const memory = takeSharedMemory(length);
  references.set(memory, 1);
  return Buffer.from(memory, 0, length);
}

/** Adds a reference to the buffer that `chunk` is part of, and returns `chunk`. */
export function retain(chunk: Uint8Array): Uint8Array {
  const count = references.get(chunk.buffer) ?? 0;
  if (count > 0) references.set(chunk.buffer, count + 1);
  return chunk;
}

/**
 * Drops a reference to the buffer that `chunk` is part of. After the last one, later data may
 * overwrite it. Does nothing for any other memory.
 */
export function recycle(chunk: Uint8Array): void {
  const { buffer } = chunk;
  const count = references.get(buffer) ?? 0;
  if (count > 0) references.set(buffer, count - 1);
  // A call on a hung disk may still access the buffer.
  if (count !== 1 || untilFree(chunk) !== undefined) return;
  if (buffer instanceof SharedArrayBuffer) {
    returnSharedMemory(buffer);
    return;
  }
  idle.push(buffer);
  idleBytes += buffer.byteLength;
  while (idleBytes > maxIdleBytes) idleBytes -= idle.shift()!.byteLength;
}

/** Like `target.set`, which copies shared memory in words or single bytes. `fill` uses memcpy. */
export function copyBytes(source: Uint8Array, target: Uint8Array, offset = 0): void {
  if (offset + source.length > target.length) throw new RangeError("Cannot copy past the end");
  if (source.length > 0)
    Buffer.from(target.buffer, target.byteOffset + offset, source.length).fill(source);
}
