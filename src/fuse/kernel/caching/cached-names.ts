/**
 * Tracks the file names that the kernel may have cached. Nothing invalidates them before they expire,
 * so after another client's `mv f f.bak`, the kernel can still resolve `f` to the renamed file.
 */
import type { Clock } from "../../../lib/clock.ts";
import type { InodeId } from "../../../lib/ids.ts";
import type { FileStatus } from "../../../rpc/protocol/namespace.ts";
import type { SavedState } from "../../saved-state.ts";

/** Allows for the time that a lookup's reply and an open spend in queues. */
const marginMs = 2000;
/** The id that all threads of other PID namespaces share. */
export const unknownThread = 0;

class Generation {
  /** For each file, the lowest `movedIndex` with which the kernel got one of its names. */
  readonly indexes = new Map<InodeId, number>();
  /** The files whose open by an unknown thread was refused, and must not fail its only retry. */
  readonly refused = new Set<InodeId>();
  /** Whether the kernel may have any name from the previous serving process. */
  isInherited = false;
}

export class CachedNames {
  readonly #periodMs: number;
  readonly #clock: Clock;
  #young = new Generation();
  #old = new Generation();
  #rotatedMs: number | undefined;

  constructor(nameMs: number, clock: Clock, state: SavedState) {
    this.#periodMs = nameMs + marginMs;
    this.#clock = clock;
    const hasNames = state.value<boolean>("hasNames");
    this.#old.isInherited = hasNames.inherited === true;
    hasNames.set(true);
  }

  /** Records that the kernel gets a name of the file. */
  grant({ inode, movedIndex = 0 }: FileStatus): void {
    this.#rotate();
    const { indexes } = this.#young;
    if (movedIndex < (indexes.get(inode) ?? Infinity)) indexes.set(inode, movedIndex);
  }

  /** Returns `OpenOptions.missedMove` for a request that the kernel has just sent. */
  testFor(file: InodeId, thread: number): (movedIndex: number) => boolean {
    const generations = [this.#young, this.#old];
    this.#rotate();
    // `OpenRetries` recognizes the retries of known threads.
    if (thread === unknownThread && generations.some(({ refused }) => refused.has(file)))
      return () => false;
    return (movedIndex) => {
      const isMissed = generations.some(
        ({ isInherited, indexes }) => isInherited || (indexes.get(file) ?? Infinity) < movedIndex,
      );
      if (isMissed) this.found(file, thread);
      return isMissed;
    };
  }

  /** Records that a retry has looked the file up, so that it is not refused. */
  found(file: InodeId, thread: number): void {
    if (thread === unknownThread) this.#young.refused.add(file);
  }

  #rotate(): void {
    const nowMs = this.#clock.monotonicMs();
    // Start with the first request, which may have waited for a slow restart.
    this.#rotatedMs ??= nowMs;
    if (nowMs - this.#rotatedMs < this.#periodMs) return;
    [this.#old, this.#young, this.#rotatedMs] = [this.#young, new Generation(), nowMs];
  }
}
