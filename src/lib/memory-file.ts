/**
 * A file of a tier in memory, open for reading. All is done at once: another thread would take longer to begin, on a busy machine
 * some milliseconds, which who waits for a first byte would notice. Not for what reads much in a row: nobody else gets a turn.
 */
import { closeSync, fstatSync, openSync, readSync } from "node:fs";
import type { ReadableFile } from "./guarded-file.ts";

export class MemoryFile implements ReadableFile {
  readonly fd: number;

  /** @throws what the system says */
  constructor(path: string) {
    this.fd = openSync(path, "r");
  }

  async read(buffer: Uint8Array, offset: number, length: number, position: number) {
    return { bytesRead: readSync(this.fd, buffer, offset, length, position) };
  }

  async stat() {
    return fstatSync(this.fd);
  }

  async close(): Promise<void> {
    closeSync(this.fd);
  }
}
