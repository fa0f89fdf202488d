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
  /** Refused requests whose retries cannot be recognized. A second refusal would fail the call. */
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
  grant({ inode, movedIndex = 0 }: FileStatus): void {
    this.#rotate();
    const { indexes } = this.#young;
    if (movedIndex < (indexes.get(inode) ?? Infinity)) indexes.set(inode, movedIndex);
  }

  /** Returns `OpenOptions.missedMove` for a request that the kernel has just sent. */
  testFor(file: InodeId, thread: number): (move: PathMove) => boolean {
    const generations = [this.#young, this.#old];
    this.#rotate();
    return ({ inode, index }) =>
      lowestIndex(generations, inode) < index &&
      (thread !== unknownThread || this.#isFirst(`${file}`));
  }

  /** Records that a retry has looked the file up, so that it is not refused. */
  found(file: InodeId, thread: number): void {
    if (thread === unknownThread) this.#young.refused.add(`${file}`);
  }

  /**
   * Checks the paths of a request that removes or replaces a name. It uses the client's cache,
   * which the change feed updates, because asking the masters would double the requests.
   * @throws WeirError `Stale`, once, if the kernel may have reached a directory by an old name
   */
  async checkPaths(
    places: readonly PathPlace[],
    thread: number,
    statusOf: (directory: InodeId) => Promise<FileStatus | undefined>,
  ): Promise<void> {
    const generations = [this.#young, this.#old];
    this.#rotate();
    const { name } = places[0]!;
    const directories = new Set(places.map(({ parent }) => parent));
    for (const directory of directories) {
      const granted = lowestIndex(generations, directory);
      if (granted === Infinity) continue;
      const { movedIndex = 0, parent } = (await statusOf(directory)) ?? {};
      if (granted < movedIndex && this.#isFirst(`${thread}/${name}`))
        throw new WeirError("Stale", `Cannot change "${name}": a directory above it was moved`);
      if (parent !== undefined) directories.add(parent);
    }
  }

  #isFirst(request: string): boolean {
    if (this.#young.refused.has(request) || this.#old.refused.has(request)) return false;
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
