/**
 * Reuses the buffers of large received messages. New ones would outlive the young generation in a
 * read-ahead window, and the full garbage collections that free them cost more than receiving them.
 */

/** Sizes are rounded up to this, because the headers of equal chunks differ in length. */
const granuleBytes = 4096;
/** Smaller buffers are left to the garbage collector. */
const minBytes = 64 * 1024;
const maxBytes = 1024 * 1024;
const maxIdleBytes = 32 * 1024 * 1024;

/** The buffers that were handed out and not recycled since. */
const inUse = new WeakSet<ArrayBufferLike>();
/** Oldest first. */
const idle: ArrayBufferLike[] = [];
let idleBytes = 0;

/** Returns an uninitialized buffer for one message. */
export function messageBuffer(length: number): Buffer {
  if (length < minBytes || length > maxBytes) return Buffer.allocUnsafeSlow(length);
  const size = Math.ceil(length / granuleBytes) * granuleBytes;
  const at = idle.findLastIndex(({ byteLength }) => byteLength === size);
  const memory = at < 0 ? Buffer.allocUnsafeSlow(size).buffer : idle.splice(at, 1)[0]!;
  if (at >= 0) idleBytes -= size;
  inUse.add(memory);
  return Buffer.from(memory, 0, length);
}

/**
 * Lets a later message overwrite the one that `chunk` is part of. The caller must hold the only
 * reference to that message, and drop it. Does nothing for any other memory.
 */
export function recycle({ buffer }: Uint8Array): void {
  if (!inUse.delete(buffer)) return;
  idle.push(buffer);
  idleBytes += buffer.byteLength;
  while (idleBytes > maxIdleBytes) idleBytes -= idle.shift()!.byteLength;
}
