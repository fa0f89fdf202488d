/**
 * Tracks files that were prefetched but not read yet. Their total size is capped, to limit the
 * waste from prefetching files that nobody reads.
 */
import type { Clock } from "../../lib/clock.ts";
import type { InodeId } from "../../lib/ids.ts";

/** After this long, an unread prefetched file may be forgotten to make space for another. */
const keepMs = 60_000;
/**
 * Prefetched files that have not been read yet may fill this fraction of the workers' tiers. The
 * limit keeps them from evicting each other.
 */
const tierShare = 1 / 4;

/** Returns how many bytes of unread files may be loaded onto `workers`. */
export function loadBudgetBytes(
  prefetchBytes: number,
  workers: readonly { readonly tiers: readonly { readonly quotaBytes: number }[] }[],
): number {
  const tiers = workers.flatMap((worker) => worker.tiers);
  const tierBytes = tiers.reduce((sum, { quotaBytes }) => sum + quotaBytes, 0);
  return Math.min(prefetchBytes, Math.floor(tierShare * tierBytes));
}

export class UnreadFiles<T extends { readonly size: number }> {
  readonly #clock: Pick<Clock, "monotonicMs">;
  /** The prefetched files that have not been read, oldest first. */
  readonly #files = new Map<InodeId, { readonly file: T; readonly atMs: number }>();
  #bytes = 0;

  constructor(clock: Pick<Clock, "monotonicMs">) {
    this.#clock = clock;
  }

  /**
   * Tracks a prefetched file, or returns false if it does not fit in `budgetBytes`. Only files
   * older than `keepMs` are dropped to make space.
   */
  add(inode: InodeId, file: T, budgetBytes: number): boolean {
    const atMs = this.#clock.monotonicMs();
    this.delete(inode);
    const fits = () => this.#bytes + weightOf(file) <= budgetBytes;
    for (const [other, known] of this.#files) {
      if (fits() || atMs - known.atMs < keepMs) break;
      this.delete(other);
    }
    if (!fits()) return false;
    this.#files.set(inode, { file, atMs });
    this.#bytes += weightOf(file);
    return true;
  }

  /** Returns the bytes of the files that are too recent to be dropped by `add`. */
  recentBytes(): number {
    const nowMs = this.#clock.monotonicMs();
    const recent = [...this.#files.values()].filter(({ atMs }) => nowMs - atMs < keepMs);
    return recent.reduce((sum, { file }) => sum + weightOf(file), 0);
  }

  get(inode: InodeId): T | undefined {
    return this.#files.get(inode)?.file;
  }

  /** Returns whether the file was present. */
  delete(inode: InodeId): boolean {
    const file = this.get(inode);
    if (file !== undefined) this.#bytes -= weightOf(file);
    return this.#files.delete(inode);
  }
}

/**
 * Returns the bytes charged to the prefetch budget. The 4 KiB minimum bounds the number of files.
 */
function weightOf({ size }: { readonly size: number }): number {
  return Math.max(size, 4096);
}
