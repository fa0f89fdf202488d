/**
 * Prefetches the partitions of a data set, such as zarr chunks. The leader chooses them, because they
 * can be spread over many directories.
 */
import type { Clock } from "../../lib/clock.ts";
import { lru } from "../../lib/collections/lru.ts";
import { type InodeId, isDataSetId, type MountId } from "../../lib/ids.ts";
import { isPartitionSize, partitionSamples } from "../../rpc/protocol/bulk-reads.ts";
import type { FileLayout } from "../../rpc/protocol/types/layouts.ts";
import { idleMs } from "./directory-scan.ts";
import type { FetchQueue } from "./queue.ts";

/** Number of partitions whose reads are remembered. */
const maxRemembered = 20_000;
/** Without this limit, a long scan of cached data would turn prefetching off for the next data set. */
const maxBackoffReads = 32;

export class Partitions {
  readonly #queue: FetchQueue;
  readonly #clock: Clock;
  readonly #readMs = lru<InodeId, number>(maxRemembered);
  /** The latest partitions that were read, oldest first. */
  #samples: InodeId[] = [];
  /** The reads in `#mountId` since the last pause, from which the leader derives the credit. */
  #run = { reads: 0, readBytes: 0, unreadBytes: 0 };
  #mountId: MountId | undefined;
  /** The leader has to list directories to judge the reads, so it is not asked after each. */
  #neededReads = partitionSamples;
  /** The partition after which the next batch starts. Undefined if nothing is left to load. */
  #cursor: InodeId | undefined;
  #batch: "none" | "running" | "due again" = "none";

  constructor(queue: FetchQueue, clock: Clock) {
    this.#queue = queue;
    this.#clock = clock;
  }

  onHalfRead({ status: { inode, size }, ufs, cache }: FileLayout): void {
    if (!isPartitionSize(size) || ufs === undefined || cache === false) return;
    if (isDataSetId(inode)) return;
    if (this.#wasRead(inode)) return;
    this.#readMs.set(inode, this.#clock.monotonicMs());
    if (!this.#wasRead(this.#samples.at(-1)) || ufs.mountId !== this.#mountId) {
      this.#run = { reads: 0, readBytes: 0, unreadBytes: 0 };
      this.#mountId = ufs.mountId;
      this.#neededReads = partitionSamples;
    }
    const run = this.#run;
    run.readBytes += size;
    if (this.#queue.onUsed(inode)) run.unreadBytes = Math.max(0, run.unreadBytes - size);
    else this.#cursor = inode;
    this.#samples = [...this.#samples, inode].slice(-partitionSamples);
    if (++run.reads >= this.#neededReads) this.#schedule();
  }

  close(): void {
    this.#cursor = undefined;
  }

  #wasRead(partition: InodeId | undefined): boolean {
    const atMs = partition && this.#readMs.get(partition);
    return atMs !== undefined && this.#clock.monotonicMs() - atMs < idleMs;
  }

  /** Runs one batch at a time, because each continues where the last one ended. */
  #schedule(): void {
    const isRunning = this.#batch !== "none";
    this.#batch = isRunning ? "due again" : "running";
    if (isRunning) return;
    this.#queue.enqueue(() =>
      this.#load().finally(() => {
        const isDue = this.#batch === "due again";
        this.#batch = "none";
        if (isDue) this.#schedule();
      }),
    );
  }

  async #load(): Promise<void> {
    const { unread, budgetBytes, mayLoad } = this.#queue;
    const [run, after, maxBytes] = [this.#run, this.#cursor, unread.freeBytes(budgetBytes)];
    if (after === undefined || maxBytes <= 0 || !mayLoad) return;
    const partitions = { ...run, samples: this.#samples, after, maxBytes };
    const wasRead = (inode: InodeId) => this.#wasRead(inode);
    const { loaded, isLimited } = await this.#queue.load({ partitions }, wasRead);
    for (const { inode, size } of loaded) if (!wasRead(inode)) run.unreadBytes += size;
    if (run !== this.#run || (loaded.length === 0 && isLimited)) return;
    // A client cannot tell a hit from a miss, so it backs off while the leader finds nothing to load.
    if (loaded.length === 0)
      this.#neededReads = partitions.reads + Math.min(partitions.reads, maxBackoffReads);
    if (this.#cursor === after) this.#cursor = loaded.at(-1)?.inode;
  }
}
