/**
 * A file in a memory tier. Calls are synchronous, because the thread pool would add more latency
 * than the I/O itself. Only freeing large files and writing a data thread's batches are
 * asynchronous. Long sequences of calls block the event loop, so do not use this class for
 * bulk transfers.
 */
import {
  close,
  closeSync,
  fstatSync,
  ftruncate,
  openSync,
  readSync,
  write,
  writeSync,
  writevSync,
} from "node:fs";
import { promisify } from "node:util";
import type { TierFile } from "./guarded-file.ts";

/**
 * Largest unlinked file to close synchronously. The last close frees its memory, which would block
 * the event loop for too long with a larger file.
 */
export const smallFileBytes = 1024 * 1024;

export class MemoryFile implements TierFile {
  /** Set to -1 on close, because the descriptor number may be reused. */
  fd: number;

  /** @throws the system error from open(2) */
  constructor(path: string, flags: "r" | "r+" | "w" | "w+" = "r") {
    this.fd = openSync(path, flags, 0o600);
  }

  async read(buffer: Uint8Array, offset: number, length: number, position: number) {
    return { bytesRead: readSync(this.fd, buffer, offset, length, position) };
  }

  /** Must complete before `close` is called. */
  async write(bytes: Uint8Array, offset: number, length: number, position: number) {
    if (bytes.buffer instanceof SharedArrayBuffer)
      return await promisify(write)(this.fd, bytes, offset, length, position);
    return { bytesWritten: writeSync(this.fd, bytes, offset, length, position) };
  }

  async writev(pieces: readonly Uint8Array[], position: number) {
    return { bytesWritten: writevSync(this.fd, pieces, position) };
  }

  async stat() {
    return fstatSync(this.fd);
  }

  /** Must complete before `close` is called. */
  truncate(length: number): Promise<void> {
    return promisify(ftruncate)(this.fd, length);
  }

  async datasync(): Promise<void> {
    // Memory needs no sync.
  }

  async close(): Promise<void> {
    const { fd } = this;
    if (fd < 0) return;
    this.fd = -1;
    const { nlink, size } = fstatSync(fd);
    if (nlink > 0 || size <= smallFileBytes) closeSync(fd);
    else await promisify(close)(fd);
  }
}
