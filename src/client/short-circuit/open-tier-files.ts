/**
 * Keeps the tier files open that this client reads directly, and remembers which of their 64 KiB units
 * were verified recently. Without that, every 4 KiB read would cost 64 KiB.
 *
 * Invariants
 * 1. A verification holds for `verifiedMs`, and for one descriptor only, because the path may since
 *    lead to another file.
 * 2. A file is closed within `maxSweeps` sweeps, so that the space of a deleted one is freed, but
 *    never while it has a user. A thread may have its descriptor, whose number would be reused.
 */
import { lru } from "../../lib/collections/lru.ts";
import type { TierFile } from "../../lib/os/guarded-file.ts";
import { prepareDiskReads, readNow } from "../executor/pieces.ts";
import { openForReading, type SharedDirectory } from "./shared-directory.ts";

export const verifiedMs = 10_000;
const maxFiles = 1024;
const maxSweeps = 5;

export interface TierPath {
  /** Workers in different containers can use the same paths, so this includes the worker. */
  readonly key: string;
  readonly path: string;
  readonly directory: SharedDirectory;
}

export class OpenTierFile {
  /** Resolves when `file` is set, or the open has failed. */
  readonly opening: Promise<unknown>;
  file: TierFile | undefined;
  /** For each place in the file, the monotonic time until which each unit counts as verified. */
  readonly verifiedUntilMs = new Map<object, number[]>();
  /** Whether a read has had to wait for the disk. */
  isCold = false;
  /** Number of sweeps since the file was opened. */
  age = 0;
  wasUsed = true;
  readonly #directory: SharedDirectory;
  /** The running reads, plus one while the file is in the table. */
  #users = 1;

  constructor({ directory, path }: TierPath) {
    this.#directory = directory;
    const open = () => openForReading(directory, path);
    this.opening = (directory.inMemory ? open() : prepareDiskReads().then(open)).then(
      (file) => (this.file = file),
      () => undefined,
    );
  }

  retain(): this {
    this.wasUsed = true;
    this.#users++;
    return this;
  }

  release(): void {
    if (--this.#users === 0) this.opening.then(() => this.file?.close()).catch(() => undefined);
  }

  /** Fills `target` on one of libuv's threads. Returns false after an error or a timeout. */
  async load(target: Uint8Array, position: number): Promise<boolean> {
    this.isCold = true;
    const read = await this.file?.read(target, 0, target.length, position).catch(() => undefined);
    return read?.bytesRead === target.length;
  }

  /** Returns bytes that have no checksums, or undefined if they cannot be read. */
  async readUnverified(position: number, length: number): Promise<Buffer | undefined> {
    if (this.file === undefined) await this.opening;
    if (this.file === undefined || this.#directory.calls.hangs) return undefined;
    const { inMemory } = this.#directory;
    const bytes = Buffer.allocUnsafe(length);
    if (readNow({ descriptor: this.file.fd, inMemory }, bytes, position)) return bytes;
    // A read that times out can fill its buffer later, so that must not be part of Node's pool.
    const own = Buffer.allocUnsafeSlow(length);
    return (await this.load(own, position)) ? own : undefined;
  }
}

export class OpenTierFiles {
  readonly #files = lru<string, OpenTierFile>(maxFiles, (file) => file.release());

  get size(): number {
    return this.#files.size;
  }

  isOpen({ key }: TierPath): boolean {
    return this.#files.peek(key)?.file !== undefined;
  }

  /** Returns the file, which may still be opening. The caller must release it. */
  use(path: TierPath): OpenTierFile {
    const known = this.#files.get(path.key);
    if (known !== undefined) return known.retain();
    const file = new OpenTierFile(path);
    this.#files.set(path.key, file);
    return file.retain();
  }

  /** Makes the next `use` open the path again. */
  drop(key: string, file: OpenTierFile): void {
    if (this.#files.peek(key) !== file) return;
    this.#files.delete(key);
    file.release();
  }

  /** Drops the files that are old, or were not used since the last call. */
  sweep(): void {
    for (const [key, file] of [...this.#files.entries()]) {
      if (!file.wasUsed || ++file.age >= maxSweeps) this.drop(key, file);
      file.wasUsed = false;
    }
  }

  close(): void {
    for (const [key, file] of [...this.#files.entries()]) this.drop(key, file);
  }
}
