/**
 * Spools snapshot chunks to a file, which bounds memory and lets transfers resume. The file need
 * not survive a crash, but is synced periodically so that dirty pages do not delay journal syncs.
 *
 * Record format: length u32 | crc32 u32 | chunk
 */
import { type FileHandle, mkdir, open, rm } from "node:fs/promises";
import { dirname } from "node:path";
import { writeAll } from "../../../lib/os/file-io.ts";
import { crc32 } from "../../../lib/codec/crc32.ts";
import { WeirError } from "../../../lib/errors.ts";
import { frameHeader, frameHeaderBytes } from "../../../lib/codec/framing.ts";

const syncBytes = 32 * 1024 * 1024;

export class SnapshotSpool {
  readonly #path: string;
  readonly #file: FileHandle;
  #count = 0;
  #bytes = 0;
  #crc = 0;
  #syncedBytes = 0;

  private constructor(path: string, file: FileHandle) {
    this.#path = path;
    this.#file = file;
  }

  /** Creates an empty spool, replacing any file at `path`. */
  static async create(path: string): Promise<SnapshotSpool> {
    await mkdir(dirname(path), { recursive: true, mode: 0o700 });
    return new SnapshotSpool(path, await open(path, "w+", 0o600));
  }

  /** Number of chunks stored. */
  get count(): number {
    return this.#count;
  }
  /** Size of the file. */
  get bytes(): number {
    return this.#bytes;
  }
  /** Running CRC of all stored chunks. */
  get crc(): number {
    return this.#crc;
  }

  /** Appends a chunk. It is not necessarily durable on return. */
  async add(chunk: Uint8Array): Promise<void> {
    const record = Buffer.concat([frameHeader(chunk), chunk]);
    // Use an explicit offset, so that the next write overwrites a partly failed one.
    await writeAll(this.#file, record, this.#bytes);
    if (this.#bytes - this.#syncedBytes >= syncBytes) await this.sync();
    this.#bytes += record.length;
    this.#crc = crc32(chunk, this.#crc);
    this.#count++;
  }

  /** Flushes the file to disk. */
  async sync(): Promise<void> {
    await this.#file.datasync();
    this.#syncedBytes = this.#bytes;
  }

  /**
   * Yields all chunks in order.
   * @throws WeirError `Corrupt` on a checksum mismatch or truncated file
   */
  async *chunks(): AsyncGenerator<Uint8Array, void, undefined> {
    for (let at = 0; at < this.#bytes;) {
      const header = await this.#read(at, frameHeaderBytes);
      const chunk = await this.#read(at + frameHeaderBytes, header.readUInt32BE(0));
      if (crc32(chunk) !== header.readUInt32BE(4)) throw this.#damaged(at);
      yield chunk;
      at += frameHeaderBytes + chunk.length;
    }
  }

  /** Closes the file and removes it. */
  async remove(): Promise<void> {
    await this.#file.close();
    await rm(this.#path, { force: true });
  }

  async #read(at: number, length: number): Promise<Buffer> {
    if (at + length > this.#bytes) throw this.#damaged(at);
    const buffer = Buffer.allocUnsafe(length);
    for (let filled = 0; filled < length;) {
      const { bytesRead } = await this.#file.read(buffer, filled, length - filled, at + filled);
      if (bytesRead === 0) throw this.#damaged(at);
      filled += bytesRead;
    }
    return buffer;
  }

  #damaged(at: number): WeirError {
    return new WeirError(
      "Corrupt",
      `Cannot read the spooled snapshot "${this.#path}": it is damaged at byte ${at}`,
    );
  }
}
