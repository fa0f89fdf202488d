/**
 * A file of a worker that this process writes to itself.
 *
 * Invariants
 * 1. It lies in a directory that is proved to be shared, and is opened through no link.
 * 2. Every call has an end. A disk that hangs holds up some threads of this process, and nobody who waits here.
 * 3. The descriptor lives as long as anything is in flight with it: what comes late never goes to another file.
 */
import { constants, fstatSync, writevSync } from "node:fs";
import { normalize } from "node:path";
import type { DiskCalls } from "../../lib/os/disk-calls.ts";
import { toWeirError, WeirError } from "../../lib/errors.ts";
import { openGuarded, type TierFile, untilFree } from "../../lib/os/guarded-file.ts";
import type { SharedWorker } from "./colocated-workers.ts";

/** Less than this is in memory sooner than another thread has begun with it. */
const fewBytes = 256 * 1024;

export interface Place {
  readonly path: string;
  /** `st_ino` */
  readonly fileId: number;
}

export class OwnFile {
  readonly #place: Place;
  readonly #file: TierFile;
  readonly #inMemory: boolean;
  readonly #calls: DiskCalls;
  /** What was given up of a disk that hangs. */
  #late: Promise<void> | undefined;

  private constructor(
    place: Place,
    file: TierFile,
    { inMemory, calls }: { readonly inMemory: boolean; readonly calls: DiskCalls },
  ) {
    this.#place = place;
    this.#file = file;
    this.#inMemory = inMemory;
    this.#calls = calls;
  }

  /** @throws WeirError `Unavailable` when it cannot be opened here, or is not the file that the worker means */
  static async open(shared: SharedWorker, { path, fileId }: Place): Promise<OwnFile> {
    const directory = shared.directoryOf(path);
    if (directory === undefined || normalize(path) !== path) {
      throw unavailable(path, "it is in no directory that is shared");
    }
    const { calls, inMemory } = directory;
    const flags = constants.O_WRONLY | constants.O_NOFOLLOW;
    const file = await openGuarded(calls, path, flags).catch((error: unknown) => {
      throw unavailable(path, error as Error);
    });
    try {
      const { ino } = inMemory ? fstatSync(file.fd) : await file.stat();
      if (ino !== fileId) throw unavailable(path, "it is another file here");
      return new OwnFile({ path, fileId }, file, directory);
    } catch (error) {
      void file.close().catch(() => undefined);
      throw unavailable(path, error as Error);
    }
  }

  isAt({ path, fileId }: Place): boolean {
    return path === this.#place.path && fileId === this.#place.fileId;
  }

  /**
   * Writes all of `chunks`, one behind the other; a few bytes in memory at once, as it is read.
   * @throws WeirError `DeadlineExceeded` when the disk hangs, `Unavailable` for all else
   */
  async write(chunks: readonly Uint8Array[], position: number): Promise<void> {
    const { path } = this.#place;
    const length = chunks.reduce((sum, each) => sum + each.length, 0);
    const isAtOnce = this.#inMemory && length < fewBytes;
    for (let at = 0; at < length; ) {
      const rest = behind(chunks, at);
      try {
        at += isAtOnce
          ? writevSync(this.#file.fd, rest, position + at)
          : (await this.#file.writev(rest, position + at)).bytesWritten;
      } catch (cause) {
        this.#late = untilFree(rest[0]!)?.then(() => (this.#late = undefined));
        if (!this.#calls.hangs) throw unavailable(path, cause as Error);
        const why = "its disk does not answer";
        throw new WeirError("DeadlineExceeded", `Cannot write "${path}": ${why}`, { cause });
      }
    }
  }

  /** False when something is still in flight, which may come to the file at any time. */
  async close(): Promise<boolean> {
    const isOver = this.#late === undefined;
    await this.#file.close().catch(() => undefined);
    return isOver;
  }
}

/** What follows the first `count` bytes. */
function behind(chunks: readonly Uint8Array[], count: number): Uint8Array[] {
  const rest: Uint8Array[] = [];
  let left = count;
  for (const chunk of chunks) {
    if (left < chunk.length) rest.push(chunk.subarray(Math.max(0, left)));
    left -= chunk.length;
  }
  return rest;
}

/** Whatever it is: to judge the disk is the worker's part. */
function unavailable(path: string, why: string | Error): WeirError {
  if (why instanceof WeirError) return why;
  const operation = `Cannot write "${path}"`;
  if (typeof why === "string") return new WeirError("Unavailable", `${operation}: ${why}`);
  return new WeirError("Unavailable", toWeirError(why, operation).message, { cause: why });
}
