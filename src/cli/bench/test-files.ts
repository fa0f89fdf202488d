/** Writes and verifies the files of `weir bench`. */
import { randomBytes } from "node:crypto";
import { open } from "node:fs/promises";
import { WeirError } from "../../lib/errors.ts";

const chunkBytes = 1024 ** 2;
const pageBytes = 4096;

export interface TestFile {
  readonly id: number;
  readonly path: string;
  readonly size: number;
}

/** Called after each chunk. It may throw to stop the transfer. */
type OnChunk = (bytes: number) => void;

export function newPattern(): Buffer {
  return randomBytes(chunkBytes);
}

/**
 * Writes or verifies one benchmark file at a time. Each page holds a random pattern stamped with
 * the file's id and the offset, which reveals misplaced data and prevents deduplication.
 */
export class FileTester {
  readonly #pattern: Buffer;
  readonly #received = Buffer.alloc(chunkBytes);

  constructor(pattern: Buffer) {
    this.#pattern = Buffer.from(pattern);
  }

  /** Creates, writes and syncs a file. Fails if it exists. */
  async write(file: TestFile, onChunk: OnChunk): Promise<void> {
    const handle = await open(file.path, "wx", 0o600);
    try {
      for (let offset = 0; offset < file.size; offset += chunkBytes) {
        const chunk = this.#chunkAt(file, offset);
        for (let done = 0; done < chunk.length;)
          done += (await handle.write(chunk, done)).bytesWritten;
        onChunk(chunk.length);
      }
      await handle.sync();
    } finally {
      await handle.close();
    }
  }

  /** @throws WeirError `Corrupt` unless the file has exactly the content that `write` gave it */
  async verify(file: TestFile, onChunk: OnChunk): Promise<void> {
    const handle = await open(file.path, "r");
    try {
      for (let offset = 0; offset <= file.size; offset += chunkBytes) {
        let length = 0;
        while (length < chunkBytes) {
          const { bytesRead } = await handle.read(this.#received, length, chunkBytes - length);
          if (bytesRead === 0) break;
          length += bytesRead;
        }
        if (!this.#chunkAt(file, offset).equals(this.#received.subarray(0, length))) {
          const reason = `the mebibyte at offset ${offset} differs from the data that was written`;
          throw new WeirError("Corrupt", `Cannot verify "${file.path}": ${reason}`);
        }
        onChunk(length);
      }
    } finally {
      await handle.close();
    }
  }

  /** Generates the file's content at `offset`, in a buffer that the next call overwrites. */
  #chunkAt({ id, size }: TestFile, offset: number): Buffer {
    const length = Math.min(chunkBytes, size - offset);
    for (let at = 0; at < length; at += pageBytes) {
      this.#pattern.writeUInt32LE(id, at);
      this.#pattern.writeDoubleLE(offset + at, at + 4);
    }
    return this.#pattern.subarray(0, length);
  }
}
