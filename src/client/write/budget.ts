/**
 * Limits how much uncommitted data a client's writers may have, and how large a block file may
 * grow. Uncommitted data occupies client memory. On the workers, neither uncommitted data nor a
 * block file that is still open can be moved to the UFS to free space.
 */
import { memoryFor } from "../../lib/memory/limit.ts";
import type { WorkerInfo } from "../../rpc/protocol/types/workers.ts";
import { spaceOf } from "./placement.ts";
import type { Workers } from "../workers.ts";

/** Maximum uncommitted bytes per writer. Only a fast one uses them; see `WriteFlowControl`. */
const defaultMaxBytes = 1024 ** 3;
const minBytes = 1024 * 1024;
const maxStreamedBlockFileBytes = 1024 ** 3;

/** Divides buffer memory evenly between the writers of one or more clients. */
export class WriteMemory {
  readonly writers = new Set<object>();
  readonly #writerBytes: number;
  readonly #totalBytes: number;

  /** Smaller buffers mean more frequent commits. A writer always gets at least 1 MiB. */
  constructor({ writerBytes = defaultMaxBytes, totalBytes = Number.POSITIVE_INFINITY } = {}) {
    this.#writerBytes = writerBytes;
    this.#totalBytes = Math.min(totalBytes, memoryFor("writes"));
  }

  get shareBytes(): number {
    const even = this.#totalBytes / Math.max(1, this.writers.size);
    return Math.min(this.#writerBytes, Math.max(minBytes, even));
  }
}

export class WriteBudget {
  readonly #memory: WriteMemory;
  readonly #holders = new Set<object>();
  readonly #workers: Pick<Workers, "live"> | undefined;
  /**
   * `#tierBytes` is the capacity of a worker's largest tier. `#uncommittedBytes` limits the
   * uncommitted data of all writers together. Both are based on the worker with the least space, so
   * that a write fits on any worker.
   */
  #tierBytes = Number.POSITIVE_INFINITY;
  #uncommittedBytes: number;

  /** Without `workers`, tiers are assumed to be unlimited. */
  constructor(workers?: Pick<Workers, "live">, memory = new WriteMemory()) {
    this.#memory = memory;
    this.#workers = workers;
    this.#uncommittedBytes = workers === undefined ? Number.POSITIVE_INFINITY : minBytes;
  }

  /** Uncommitted bytes that each writer may buffer before it waits for a commit. */
  get shareBytes(): number {
    return Math.min(this.#memory.shareBytes, this.commitBytes);
  }

  /** Maximum bytes that one writer should commit at once: its share of the available tier space. */
  get commitBytes(): number {
    const even = this.#uncommittedBytes / Math.max(1, this.#holders.size);
    return Math.max(minBytes, Math.floor(even));
  }

  /**
   * Returns the length at which a writer closes its block file and starts another. The limit is
   * higher for the first one, because a file of several block files must be copied to stay cached
   * after write-back.
   */
  blockFileBytes({ isFirst }: { readonly isFirst: boolean }): number {
    return isFirst ? this.#tierBytes / 2 : Math.min(this.#tierBytes / 8, maxStreamedBlockFileBytes);
  }

  /**
   * Recomputes the limits from the live workers' space. Does nothing if the masters are
   * unreachable.
   */
  async refresh(): Promise<void> {
    const live = (await this.#workers?.live().catch(() => undefined)) ?? [];
    if (live.length === 0) return;
    this.#tierBytes = Math.min(...live.map(largestTierOf));
    const freeBytes = Math.min(this.#tierBytes, ...live.map(spaceOf));
    this.#uncommittedBytes = Math.max(freeBytes / 4, this.#tierBytes / 32);
  }

  /** Registers a writer that has uncommitted data. */
  hold(writer: object): void {
    this.#holders.add(writer);
    this.#memory.writers.add(writer);
  }

  release(writer: object): void {
    this.#holders.delete(writer);
    this.#memory.writers.delete(writer);
  }
}

/** Returns the capacity of a worker's largest tier, which limits the size of a block file. */
function largestTierOf({ tiers }: WorkerInfo): number {
  return Math.max(...tiers.map(({ quotaBytes }) => quotaBytes));
}
