/**
 * Reads a co-located worker's block file directly (a short-circuit read). Callers must verify the bytes; see verified-block-file.ts.
 */
import { readSync } from "node:fs";
import type { CachedRead } from "../../lib/os/cached-read.ts";
import type { ReadableFile, TierFile } from "../../lib/os/guarded-file.ts";

export type LocalFileHandle = ReadableFile & Pick<TierFile, "stat">;

interface LocalBlockFileOptions {
  /** The offset of the first readable byte in the file. */
  readonly base: number;
  readonly length: number;
  readonly inMemory: boolean;
  /** Lets the part of a disk's file that is in the page cache be read like a memory tier. */
  readonly readCached?: CachedRead | undefined;
}

/** A block file on this machine open for reading. */
export class LocalBlockFile {
  /** Number of readable bytes. */
  length: number;
  readonly inMemory: boolean;
  readonly #file: LocalFileHandle;
  readonly #base: number;
  readonly #readCached: CachedRead | undefined;
  #reads = 0;
  #retired = false;

  constructor(file: LocalFileHandle, options: LocalBlockFileOptions) {
    this.#file = file;
    this.#base = options.base;
    this.length = options.length;
    this.inMemory = options.inMemory;
    this.#readCached = options.readCached;
  }

  get descriptor(): number {
    return this.#file.fd;
  }

  /** Returns the `st_ino` of the underlying file, if it consists of exactly these `length` bytes. */
  async idIfEndsAt(length: number): Promise<number | undefined> {
    if (this.#retired || this.#base !== 0) return undefined;
    const { size, ino } = await this.#file.stat();
    return size === length ? ino : undefined;
  }

  /** Like `read`, but synchronous. Returns false if the bytes would have to come from a disk. */
  readNow(target: Uint8Array, position: number): boolean {
    const { length } = target;
    if (this.#retired || position + length > this.length) return false;
    if (!this.inMemory)
      return this.#readCached?.(this.#file.fd, target, this.#base + position) === true;
    return readSync(this.#file.fd, target, 0, length, this.#base + position) === length;
  }

  /** Fills `target` from `position`. Returns false on a short read, disk error or timeout. */
  async read(target: Uint8Array, position: number): Promise<boolean> {
    // Never read past `length`. Small block files can share one physical file, so the bytes that
    // follow may belong to another.
    if (this.#retired || position + target.length > this.length) return false;
    if (this.readNow(target, position)) return true;
    if (this.inMemory) return false;
    this.#reads++;
    try {
      const { bytesRead } = await this.#file.read(target, 0, target.length, this.#base + position);
      return bytesRead === target.length;
    } catch {
      // After a disk error, the caller falls back to another replica or reads through the worker,
      // which then checks its disk.
      return false;
    } finally {
      this.#reads--;
      if (this.#retired && this.#reads === 0) await this.#file.close();
    }
  }

  /** Closes the file once running reads have finished. */
  async retire(): Promise<void> {
    if (this.#retired) return;
    this.#retired = true;
    if (this.#reads === 0) await this.#file.close();
  }
}
