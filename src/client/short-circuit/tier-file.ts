/**
 * A file in a local worker's storage that this client writes directly (a short-circuit write).
 *
 * Invariants
 * 1. The file is in a directory that client and worker have verified they both see, and is opened
 *    with O_NOFOLLOW.
 * 2. Every call has a timeout. A hung disk blocks some pool threads, but not the caller.
 * 3. The descriptor stays open while I/O is in flight, so a late write cannot reach another file.
 */
import { constants, fstatSync } from "node:fs";
import { normalize } from "node:path";
import { type Batch, storeBatch } from "../../blocks/write/executor.ts";
import type { DiskCalls } from "../../lib/os/disk-calls.ts";
import { toWeirError, WeirError } from "../../lib/errors.ts";
import { openGuarded, type TierFile, untilFree } from "../../lib/os/guarded-file.ts";
import { type BatchThreads, isWorthThread, storeOn } from "./batch-threads.ts";
import type { ColocatedWorker } from "./colocated-workers.ts";
import { lengthOf } from "../../blocks/types.ts";

export interface FileLocation {
  readonly path: string;
  /** The file's inode number on the local file system (`st_ino`). */
  readonly fileId: number;
}

export class WritableTierFile {
  readonly #location: FileLocation;
  readonly #file: TierFile;
  readonly #inMemory: boolean;
  readonly #calls: DiskCalls;
  /** A write that timed out but is still in flight. */
  #late: Promise<void> | undefined;

  private constructor(
    location: FileLocation,
    file: TierFile,
    { inMemory, calls }: { readonly inMemory: boolean; readonly calls: DiskCalls },
  ) {
    this.#location = location;
    this.#file = file;
    this.#inMemory = inMemory;
    this.#calls = calls;
  }

  /** @throws WeirError `Unavailable` if the file cannot be opened or has a different `fileId` */
  static async open(
    shared: ColocatedWorker,
    { path, fileId }: FileLocation,
  ): Promise<WritableTierFile> {
    const directory = shared.directoryOf(path);
    if (directory === undefined || normalize(path) !== path) {
      throw unavailable(path, "it is outside the tier directories that the local worker shares");
    }
    const { calls, inMemory } = directory;
    const flags = constants.O_WRONLY | constants.O_NOFOLLOW;
    const file = await openGuarded(calls, path, flags).catch((error: unknown) => {
      throw unavailable(path, error as Error);
    });
    try {
      const { ino } = inMemory ? fstatSync(file.fd) : await file.stat();
      if (ino !== fileId) throw unavailable(path, "the path refers to a different file");
      return new WritableTierFile({ path, fileId }, file, directory);
    } catch (error) {
      void file.close().catch(() => undefined);
      throw unavailable(path, error as Error);
    }
  }

  isAt({ path, fileId }: FileLocation): boolean {
    return path === this.#location.path && fileId === this.#location.fileId;
  }

  /**
   * Writes a whole batch. In memory, a data thread does that, or this one if the batch is small.
   * libuv's threads write the rest, so that a hung disk blocks no data thread.
   * @throws WeirError `DeadlineExceeded` if the disk hangs; otherwise `Unavailable`
   */
  async write(batch: Batch, threads?: BatchThreads): Promise<void> {
    const { chunks, position } = batch;
    const { path } = this.#location;
    const length = lengthOf(chunks);
    const isAtOnce = this.#inMemory && !isWorthThread(batch);
    let at = this.#inMemory && !isAtOnce ? await storeOn(threads, batch, this.#file.fd) : 0;
    while (at < length) {
      const rest = skipBytes(chunks, at);
      try {
        at += isAtOnce
          ? storeBatch({ position: position + at, chunks: rest }, this.#file.fd)
          : (await this.#file.writev(rest, position + at)).bytesWritten;
      } catch (cause) {
        this.#late = untilFree(rest[0]!)?.then(() => (this.#late = undefined));
        if (!this.#calls.hangs) throw unavailable(path, cause as Error);
        const reason = "its disk does not answer";
        throw new WeirError("DeadlineExceeded", `Cannot write "${path}": ${reason}`, { cause });
      }
    }
  }

  /** Closes the file. Returns false if a timed-out write may still reach it. */
  async close(): Promise<boolean> {
    const isOver = this.#late === undefined;
    await this.#file.close().catch(() => undefined);
    return isOver;
  }
}

/** Returns `chunks` without their first `count` bytes. */
function skipBytes(chunks: readonly Uint8Array[], count: number): Uint8Array[] {
  const rest: Uint8Array[] = [];
  let left = count;
  for (const chunk of chunks) {
    if (left < chunk.length) rest.push(chunk.subarray(Math.max(0, left)));
    left -= chunk.length;
  }
  return rest;
}

/** Maps any I/O error to `Unavailable`. Diagnosing the disk is left to the worker. */
function unavailable(path: string, reason: string | Error): WeirError {
  if (reason instanceof WeirError) return reason;
  const operation = `Cannot write "${path}"`;
  if (typeof reason === "string") return new WeirError("Unavailable", `${operation}: ${reason}`);
  return new WeirError("Unavailable", toWeirError(reason, operation).message, { cause: reason });
}
