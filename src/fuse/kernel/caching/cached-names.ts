/**
 * Tracks the names that the kernel may have cached. Nothing invalidates them before they expire, so
 * after another client's `mv f f.bak`, the kernel can still resolve `f` to the renamed file.
 */
import type { PathPlace } from "../../../client/path-names.ts";
import type { Clock } from "../../../lib/clock.ts";
import { WeirError } from "../../../lib/errors.ts";
import type { InodeId } from "../../../lib/ids.ts";
import type { FileStatus, PathMove } from "../../../rpc/protocol/namespace.ts";

/** Allows for the time that a lookup's reply and an open spend in queues. */
const marginMs = 2000;
/** The id that all threads of other PID namespaces share. */
export const unknownThread = 0;

interface Generation {
  /** For each inode, the lowest `movedIndex` with which the kernel got one of its names. */
  readonly indexes: Map<InodeId, number>;
  /** Requests that were refused. The kernel retries once, so a second refusal would fail them. */
  readonly refused: Set<string>;
}

const newGeneration = (): Generation => ({ indexes: new Map(), refused: new Set() });

export class CachedNames {
  readonly #periodMs: number;
  readonly #clock: Clock;
  #young = newGeneration();
  #old = newGeneration();
  #rotatedMs: number;

  constructor(nameMs: number, clock: Clock) {
    this.#periodMs = nameMs + marginMs;
    this.#clock = clock;
    this.#rotatedMs = clock.monotonicMs();
  }

  /** Records that the kernel gets a name of the inode. */
  grant({ inode, kind, movedIndex = 0 }: FileStatus): void {
    this.#rotate();
    const { indexes } = this.#young;
    // The kernel keeps only one name of a directory, so this one replaces any other.
    if (kind === "directory") this.#old.indexes.delete(inode);
    else if (movedIndex >= (indexes.get(inode) ?? Infinity)) return;
    indexes.set(inode, movedIndex);
  }

  /** Returns `OpenOptions.missedMove` for a request that the kernel has just sent. */
  testFor(file: InodeId, thread: number): (move: PathMove) => boolean {
    // `OpenRetries` recognizes the retries of known threads.
    return this.#test(thread === unknownThread ? `${file}` : undefined);
  }

  /** Records that a retry has looked the file up, so that it is not refused. */
  found(file: InodeId, thread: number): void {
    if (thread === unknownThread) this.#young.refused.add(`${file}`);
  }

  /** Records a failed lookup, which ends the retry of an unlink or opendir. */
  missing(name: string, thread: number): void {
    this.#endRetry(`${thread}/${name}`);
    this.#endRetry(`${thread}/`);
  }

  /**
   * Checks the paths of an unlink, a rename or, with an empty name, an opendir.
   * @throws WeirError `Stale`, once, if the kernel may have reached a directory by an old name
   */
  async checkPaths(
    places: readonly PathPlace[],
    thread: number,
    movesOf: (directory: InodeId) => Promise<readonly PathMove[] | undefined>,
  ): Promise<void> {
    const directories = [...new Set(places.map(({ parent }) => parent))];
    const caller = thread === unknownThread ? `in ${directories.join()}` : thread;
    const request = [caller, ...places.map(({ name }) => name)].join("/");
    if (thread !== unknownThread && this.#endRetry(request)) return;
    // A directory without a cached name was reached through a descriptor.
    const named = directories.filter(
      (each) => lowestIndex([this.#young, this.#old], each) < Infinity,
    );
    const isMissed = this.#test(request);
    for (const moves of await Promise.all(named.map(movesOf))) {
      const move = moves?.find(isMissed);
      if (move) throw new WeirError("Stale", `Cannot use directory ${move.inode}: it has moved`);
    }
  }

  /** Whether the request is a retry is decided now, so that concurrent ones are all refused. */
  #test(request: string | undefined): (move: PathMove) => boolean {
    const generations = [this.#young, this.#old];
    this.#rotate();
    if (request !== undefined && generations.some(({ refused }) => refused.has(request)))
      return () => false;
    return ({ inode, index }) => {
      if (lowestIndex(generations, inode) >= index) return false;
      if (request !== undefined) this.#young.refused.add(request);
      return true;
    };
  }

  /** Returns whether the request was refused before. The thread's next one is checked again. */
  #endRetry(request: string): boolean {
    return this.#young.refused.delete(request) || this.#old.refused.delete(request);
  }

  #rotate(): void {
    const nowMs = this.#clock.monotonicMs();
    if (nowMs - this.#rotatedMs < this.#periodMs) return;
    [this.#old, this.#young, this.#rotatedMs] = [this.#young, newGeneration(), nowMs];
  }
}

function lowestIndex(generations: readonly Generation[], inode: InodeId): number {
  return Math.min(...generations.map(({ indexes }) => indexes.get(inode) ?? Infinity));
}
