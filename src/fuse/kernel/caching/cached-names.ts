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
    const generations = [this.#young, this.#old];
    this.#rotate();
    return ({ inode, index }) =>
      lowestIndex(generations, inode) < index &&
      (thread !== unknownThread || this.#isFirst(`${file}`, generations));
  }

  /** Records that a retry has looked the file up, so that it is not refused. */
  found(file: InodeId, thread: number): void {
    if (thread === unknownThread) this.#young.refused.add(`${file}`);
  }

  /** Records a failed lookup, which ends the retry of an unlink. */
  missing(name: string, thread: number): void {
    this.#endRetry(`${thread}/${name}`, thread);
  }

  /**
   * Checks the paths of a request that removes or replaces a name. `statusOf` may use the client's
   * cache, which the change feed updates: always asking the masters would double the requests.
   * @throws WeirError `Stale`, once, if the kernel may have reached a directory by an old name
   */
  async checkPaths(
    places: readonly PathPlace[],
    thread: number,
    statusOf: (directory: InodeId) => Promise<FileStatus | undefined>,
  ): Promise<void> {
    const request = [thread, ...places.map(({ name }) => name)].join("/");
    if (this.#endRetry(request, thread)) return;
    const generations = [this.#young, this.#old];
    this.#rotate();
    const directories = new Set(places.map(({ parent }) => parent));
    for (const directory of directories) {
      const granted = lowestIndex(generations, directory);
      if (granted === Infinity) continue;
      const { movedIndex = 0, parent } = (await statusOf(directory)) ?? {};
      if (granted < movedIndex && this.#isFirst(request, generations))
        throw new WeirError("Stale", `Cannot use directory ${directory}: it has been moved`);
      if (parent !== undefined) directories.add(parent);
    }
  }

  /** Returns whether the request was refused before. The thread's next one is checked again. */
  #endRetry(request: string, thread: number): boolean {
    if (thread === unknownThread) return false;
    return this.#young.refused.delete(request) || this.#old.refused.delete(request);
  }

  /** `earlier` are the generations from when the request arrived, which may be long ago. */
  #isFirst(request: string, earlier: readonly Generation[]): boolean {
    const all = [...earlier, this.#young, this.#old];
    if (all.some(({ refused }) => refused.has(request))) return false;
    this.#young.refused.add(request);
    return true;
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
