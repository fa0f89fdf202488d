/**
 * Lists the subdirectories of a directory that a program has listed, breadth-first and within a
 * budget, since a tree walk needs them next.
 *
 * Invariant: at most one prefetch is in flight. It runs in the background and ignores failures.
 */
import pMap from "p-map";
import type { InodeId } from "../../lib/ids.ts";
import type { StateReader } from "../metastore/types.ts";
import { directoriesBelow } from "../reads/listings.ts";
import { inodeOf } from "../state/core/queries.ts";
import type { Listings } from "./listings.ts";
import { pageLength } from "./prices.ts";

export interface PrefetchBudget {
  readonly directories: number;
  readonly names: number;
}

/** Enough to hide UFS latency without loading a large tree. */
const defaultBudget: PrefetchBudget = { directories: 256, names: 4096 };
/** Directories that are listed concurrently, so that their listings are journaled in batches. */
const concurrency = 8;

interface ListingPrefetchOptions {
  readonly reader: StateReader;
  readonly listings: Listings;
  readonly leaderTerm: { readonly signal: AbortSignal };
  readonly ahead?: PrefetchBudget;
}

export class ListingPrefetch {
  readonly #options: ListingPrefetchOptions;
  #isRunning = false;

  constructor(options: ListingPrefetchOptions) {
    this.#options = options;
  }

  start(directory: InodeId): void {
    if (this.#isRunning) return;
    this.#isRunning = true;
    void this.#run(directory)
      .catch(() => undefined)
      .finally(() => (this.#isRunning = false));
  }

  async #run(top: InodeId): Promise<void> {
    const { listings, leaderTerm, ahead: budget = defaultBudget } = this.#options;
    const { signal } = leaderTerm;
    let { directories, names } = budget;
    let level = await this.#unloadedBelow(top, budget.directories);
    while (level.length > 0 && directories > 0 && names > 0 && !signal.aborted) {
      const below: InodeId[] = [];
      const load = async (next: InodeId) => {
        if (directories === 0 || names <= 0 || signal.aborted) return;
        directories--;
        const { ended, counts } = listings.join(next, "nextPage");
        await ended.catch(() => undefined);
        names -= counts.names;
        below.push(...(await this.#unloadedBelow(next, budget.directories)));
      };
      await pMap(level, load, { concurrency });
      level = below;
    }
  }

  /** Returns subdirectories that are not loaded yet, among the first `pageLength` entries. */
  async #unloadedBelow(directory: InodeId, limit: number): Promise<InodeId[]> {
    const { reader } = this.#options;
    const { directories } = await directoriesBelow(reader, directory, pageLength);
    return directories
      .map(({ child }) => child)
      .filter((child) => inodeOf(reader, child)?.loaded === false)
      .slice(0, limit);
  }
}
