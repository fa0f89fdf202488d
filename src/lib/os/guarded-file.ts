/** A file handle whose calls time out if the disk hangs. */
import { type FileHandle, open } from "node:fs/promises";
import type { DiskCalls } from "./disk-calls.ts";

/** The subset of Node's `FileHandle` that tiers use. */
export interface TierFile {
  readonly fd: number;
  read(
    buffer: Uint8Array,
    offset: number,
    length: number,
    position: number,
  ): Promise<{ readonly bytesRead: number }>;
  write(
    bytes: Uint8Array,
    offset: number,
    length: number,
    position: number,
  ): Promise<{ readonly bytesWritten: number }>;
  writev(
    pieces: readonly Uint8Array[],
    position: number,
  ): Promise<{ readonly bytesWritten: number }>;
  stat(): Promise<{ readonly size: number; readonly ino: number; readonly ctimeMs: number }>;
  truncate(length: number): Promise<void>;
  datasync(): Promise<void>;
  close(): Promise<void>;
}

export type ReadableFile = Pick<TierFile, "fd" | "read" | "close">;

/** Returns a view of `file` that reports the size of each completed write. */
export function countWrites(file: TierFile, onWrite: (bytes: number) => void): TierFile {
  const count = (result: { readonly bytesWritten: number }) => {
    onWrite(result.bytesWritten);
    return result;
  };
  return {
    get fd() {
      return file.fd;
    },
    read: (...args) => file.read(...args),
    write: (...args) => file.write(...args).then(count),
    writev: (...args) => file.writev(...args).then(count),
    stat: () => file.stat(),
    truncate: (length) => file.truncate(length),
    datasync: () => file.datasync(),
    close: () => file.close(),
  };
}

/**
 * Opens a file whose I/O calls time out if the disk hangs.
 * @throws WeirError `Unavailable` if the disk hangs; otherwise the system error
 */
export function openGuarded(
  calls: DiskCalls,
  path: string,
  flags: "r" | "r+" | "w" | "w+" | number,
): Promise<TierFile> {
  return guardFile(calls, () => open(path, flags, 0o600));
}

/** Like `openGuarded`, with a custom way to open the file. */
export async function guardFile(
  calls: DiskCalls,
  openFile: () => Promise<FileHandle>,
): Promise<TierFile> {
  const discard = (late: FileHandle): void => void late.close().catch(() => undefined);
  return new GuardedFile(calls, await calls.run(openFile, { discard }));
}

/**
 * Buffers that timed-out disk calls may still read or write. Each maps to a promise that resolves
 * when the last such call returns.
 */
const held = new WeakMap<ArrayBufferLike, Promise<void>>();

function noteHeld({ buffer }: Uint8Array, call: Promise<unknown>): void {
  const before = held.get(buffer);
  const over = Promise.allSettled([before, call]).then(() => {
    if (held.get(buffer) === over) held.delete(buffer);
  });
  held.set(buffer, over);
}

/**
 * If a timed-out disk call may still access the buffer, returns a promise that resolves when that
 * call ends. Otherwise returns undefined, and the buffer can be reused at once.
 */
export function untilFree({ buffer }: Uint8Array): Promise<void> | undefined {
  return held.get(buffer);
}

class GuardedFile implements TierFile {
  readonly #calls: DiskCalls;
  readonly #file: FileHandle;

  constructor(calls: DiskCalls, file: FileHandle) {
    this.#calls = calls;
    this.#file = file;
  }

  get fd(): number {
    return this.#file.fd;
  }

  read(buffer: Uint8Array, offset: number, length: number, position: number) {
    return this.#with([buffer], () => this.#file.read(buffer, offset, length, position));
  }

  write(bytes: Uint8Array, offset: number, length: number, position: number) {
    return this.#with([bytes], () => this.#file.write(bytes, offset, length, position));
  }

  writev(pieces: readonly Uint8Array[], position: number) {
    return this.#with(pieces, () => this.#file.writev(pieces, position));
  }

  stat() {
    return this.#calls.run(() => this.#file.stat());
  }

  truncate(length: number): Promise<void> {
    return this.#calls.run(() => this.#file.truncate(length));
  }

  datasync(): Promise<void> {
    return this.#calls.run(() => this.#file.datasync(), { syncs: true });
  }

  async #with<T>(memory: readonly Uint8Array[], call: () => Promise<T>): Promise<T> {
    let inFlight: Promise<T> | undefined;
    try {
      return await this.#calls.run(() => (inFlight = call()));
    } catch (error) {
      if (inFlight === undefined || !this.#calls.hangs) throw error;
      for (const each of memory) noteHeld(each, inFlight);
      throw error;
    }
  }

  /** If the disk hangs, closes the file in the background once the disk recovers. */
  async close(): Promise<void> {
    try {
      await this.#calls.run(() => this.#file.close());
    } catch (error) {
      if (!this.#calls.hangs) throw error;
      this.#calls.whenResponsive(() => void this.#file.close().catch(() => undefined));
    }
  }
}
