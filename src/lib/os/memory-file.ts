/**
 * A file of a tier in memory. All is done at once: another thread would take longer to begin, on a busy machine some milliseconds, which
 * who waits for a first byte, or for a small file to be closed, would notice. Not for what reads or writes much in a row: nobody else
 * gets a turn. Only to give much memory back is left to another thread.
 */
import {
  close,
  closeSync,
  fstatSync,
  ftruncate,
  openSync,
  readSync,
  writeSync,
  writevSync,
} from "node:fs";
import { promisify } from "node:util";
import type { TierFile } from "./guarded-file.ts";

/** Who closes a file last that has no name any more waits until its memory is given back: for so much not long. */
export const smallFileBytes = 1024 * 1024;

export class MemoryFile implements TierFile {
  /** -1 once it is closed: its number may be another file's by then. */
  fd: number;

  /** @throws what the system says */
  constructor(path: string, flags: "r" | "r+" | "w+" = "r") {
    this.fd = openSync(path, flags, 0o600);
  }

  async read(buffer: Uint8Array, offset: number, length: number, position: number) {
    return { bytesRead: readSync(this.fd, buffer, offset, length, position) };
  }

  async write(bytes: Uint8Array, offset: number, length: number, position: number) {
    return { bytesWritten: writeSync(this.fd, bytes, offset, length, position) };
  }

  async writev(pieces: readonly Uint8Array[], position: number) {
    return { bytesWritten: writevSync(this.fd, pieces, position) };
  }

  async stat() {
    return fstatSync(this.fd);
  }

  /** To be waited for before it is closed. */
  truncate(length: number): Promise<void> {
    return promisify(ftruncate)(this.fd, length);
  }

  async datasync(): Promise<void> {
    // There is no disk.
  }

  async close(): Promise<void> {
    const { fd } = this;
    if (fd < 0) return;
    this.fd = -1;
    if (fstatSync(fd).size <= smallFileBytes) closeSync(fd);
    else await promisify(close)(fd);
  }
}
