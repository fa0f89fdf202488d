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
  /** Refused requests, and the index up to which moves must not fail their only retry. */
  readonly refused: Map<string, number>;
}

/** A list of the directory names that were replaced. Only running checks hold its earlier items. */
interface Replaced {
  next?: PathMove & Replaced;
}

const newGeneration = (): Generation => ({ indexes: new Map(), refused: new Map() });

export class CachedNames {
  readonly #periodMs: number;
  readonly #clock: Clock;
  #young = newGeneration();
  #old = newGeneration();
  #rotatedMs: number;
  #replaced: Replaced = {};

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
    if (kind === "directory") {
      const index = lowestIndex([this.#young, this.#old], inode);
      if (index < movedIndex) {
        this.#replaced.next = { inode, index };
        this.#replaced = this.#replaced.next;
      }
      this.#old.indexes.delete(inode);
    } else if (movedIndex >= (indexes.get(inode) ?? Infinity)) return;
    indexes.set(inode, movedIndex);
  }

  /** Returns `OpenOptions.missedMove` for a request that the kernel has just sent. */
  testFor(file: InodeId, thread: number): (move: PathMove) => boolean {
    // `OpenRetries` recognizes the retries of known threads.
    const isMissed = this.#test(thread === unknownThread ? this.#exemptIndex(`${file}`) : 0);
    return (move) => {
      if (!isMissed(move)) return false;
      this.found(file, thread);
      return true;
    };
  }

  /** Records that a retry has looked the file up, so that it is not refused. */
  found(file: InodeId, thread: number): void {
    if (thread === unknownThread) this.#young.refused.set(`${file}`, Infinity);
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
    // A directory without a cached name was reached through a descriptor.
    const named = directories.filter(
      (each) => lowestIndex([this.#young, this.#old], each) < Infinity,
    );
    const isMissed = this.#test(this.#exemptIndex(request));
    if (thread !== unknownThread) this.#endRetry(request);
    const moves = (await Promise.all(named.map(movesOf))).flatMap((each) => each ?? []);
    const missed = moves.find(isMissed);
    if (missed === undefined) return;
    this.#young.refused.set(request, Math.max(...moves.map(({ index }) => index)));
    throw new WeirError("Stale", `Cannot use directory ${missed.inode}: it has moved`);
  }

  /** Judges moves after `exemptIndex` by the names that the kernel has now. */
  #test(exemptIndex: number): (move: PathMove) => boolean {
    const generations = [this.#young, this.#old];
    const replaced = this.#replaced;
    this.#rotate();
    return ({ inode, index }) => {
      if (index <= exemptIndex) return false;
      for (let each = replaced.next; each !== undefined; each = each.next)
        if (each.inode === inode && each.index < index) return true;
      return lowestIndex(generations, inode) < index;
    };
  }

  #exemptIndex(request: string): number {
    return this.#young.refused.get(request) ?? this.#old.refused.get(request) ?? 0;
  }

  #endRetry(request: string): void {
    for (const { refused } of [this.#young, this.#old]) refused.delete(request);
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
