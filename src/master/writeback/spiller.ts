/**
 * Frees space on full workers by spilling: it copies completely written dirty block files to
 * temporary (staging) objects in the UFS. Also tells blocked writers whether waiting will help.
 * Runs for one leader term.
 *
 * Spilled bytes cross the network three times: to the staging object, back to a worker, and to the
 * UFS again for write-back. Therefore nothing is spilled while workers have space, or if the block
 * file is about to be freed anyway.
 *
 * The parts of a multipart upload would save two of those crossings, but they cannot be read.
 */
import { lru } from "../../lib/collections/lru.ts";
import type { InodeId, MountId, WorkerId } from "../../lib/ids.ts";
import type { SpaceOutlook } from "../../rpc/protocol/types/layouts.ts";
import { type BlockFileName, isInodeUnused } from "../state/extents/block-files.ts";
import { blockFileKey, blockFileOfKey, inodeKey, holderIndexRange } from "../state/core/keys.ts";
import type { BlockFile, Inode } from "../state/core/model.ts";
import { inodeOf, mountOf } from "../state/core/queries.ts";
import { blockFileOf, writerLeaseOf } from "../state/core/block-file-queries.ts";
import { stagingOf } from "../state/writeback/staging.ts";
import { earlyGraceMs } from "../gc/early-reclaim.ts";
import { repeatWhileLeading, type LeaderContext } from "../runtime/leader-loop.ts";
import { isAnyWritebackOpAlive } from "../reads/listings.ts";
import type { StagingObjects } from "./staging-objects.ts";
import type { WritebackQueue } from "./queue.ts";
import type { WorkerRegistry } from "../workers/registry.ts";
import { RangeWalk } from "../reads/tree-walk.ts";

const intervalMs = 200;
/** Concurrent uploads per mount for each worker that is short of space. */
const uploadsAtOnce = 4;
/**
 * How long to wait for garbage collection or a stalled write-back to free a block file, before
 * spilling it to the UFS instead.
 */
const deferMs = 2 * earlyGraceMs;
const maxDeferred = 100_000;
/**
 * A writer that is blocked by full workers is told to wait only if at least this many bytes are
 * being freed.
 */
const minProgressBytes = 1024 * 1024;
const progressLifetimeMs = 2000;

export interface SpillerOptions extends Omit<LeaderContext, "propose"> {
  readonly staging: StagingObjects;
  readonly writeback: Pick<WritebackQueue, "progressOf" | "quietMs">;
  readonly registry: Pick<WorkerRegistry, "pollOf" | "isFull">;
  /** Returns the workers that have refused a write for lack of space, or are nearly full. */
  readonly shortOfSpace: () => readonly WorkerId[];
}

export class Spiller {
  readonly #options: SpillerOptions;
  readonly #walks = new Map<WorkerId, RangeWalk>();
  /**
   * When each block file's move to the UFS was first postponed because it might be freed anyway.
   */
  readonly #deferredAtMs = lru<string, number>(maxDeferred);
  /** The block files that the latest scan chose to spill to the UFS, by mount. */
  readonly #queues = new Map<MountId, BlockFileName[]>();
  readonly #uploaderCounts = new Map<MountId, number>();
  #progressUntilMs = 0;

  constructor(options: SpillerOptions) {
    this.#options = options;
    void repeatWhileLeading(options, {
      operation: "Cannot look for block files to spill",
      pauseMs: intervalMs,
      step: () => this.#step(),
    });
  }

  /**
   * Tells a writer that is blocked by full workers whether space will be freed, and if not, why.
   */
  async outlook(inode: InodeId): Promise<SpaceOutlook> {
    const { reader, staging, clock } = this.#options;
    const file = inodeOf(reader, inode);
    const isCacheOnly = file?.writeType === "MUST_CACHE";
    const error = file && staging.errorOf(file.mountId);
    const reason = isCacheOnly
      ? "MUST_CACHE files never spill to the UFS; use another write type, or persist or delete files"
      : error === undefined
        ? "their content cannot be spilled; persist or delete MUST_CACHE files, and see `weir status`"
        : `spilling to the UFS fails: ${error}`;
    if (clock.monotonicMs() < this.#progressUntilMs) return { space: "coming", reason };
    return {
      space: !isCacheOnly || (await isAnyWritebackOpAlive(reader)) ? "possible" : "none",
      reason,
    };
  }

  async #step(): Promise<void> {
    const { reader, staging, writeback, registry, clock } = this.#options;
    const workers = this.#options.shortOfSpace();
    if (workers.length === 0) this.#deferredAtMs.clear();
    const ids = await this.#nextBlockFiles(workers);
    this.#queues.clear();
    let comingBytes = 0;
    for (const id of ids) {
      const file = inodeOf(reader, id.inode);
      const blockFile = blockFileOf(reader, id.inode, id.writeId);
      if (file === undefined || blockFile === undefined) continue;
      const plan = this.#planFor(id, file, blockFile);
      if (plan === "keep") continue;
      if (staging.errorOf(file.mountId) === undefined) comingBytes += blockFile.size;
      if (plan === "wait" || staging.isBackingOff(file.mountId, writeback.quietMs(file.mountId)))
        continue;
      if (!this.#queues.has(file.mountId)) this.#queues.set(file.mountId, []);
      this.#queues.get(file.mountId)!.push(id);
    }
    if (comingBytes >= minProgressBytes) {
      this.#progressUntilMs = clock.monotonicMs() + progressLifetimeMs;
    }
    for (const mount of this.#queues.keys()) {
      const idle = uploadsAtOnce * workers.length - (this.#uploaderCounts.get(mount) ?? 0);
      for (let i = 0; i < idle; i++) void this.#drain(mount);
    }
    // Answer the heartbeats of full workers now, so that they learn which replicas to evict.
    for (const worker of workers) if (registry.isFull(worker)) registry.pollOf(worker)?.answer([]);
  }

  async #nextBlockFiles(workers: readonly WorkerId[]): Promise<Iterable<BlockFileName>> {
    const { reader } = this.#options;
    const found = new Map<string, BlockFileName>();
    for (const worker of workers) {
      if (!this.#walks.has(worker)) this.#walks.set(worker, new RangeWalk(reader));
      const ids = (await this.#walks.get(worker)!.next(holderIndexRange(worker))).map(
        blockFileOfKey,
      );
      await reader.readAhead(
        ids.flatMap(({ inode, writeId }) => [inodeKey(inode), blockFileKey(inode, writeId)]),
      );
      for (const id of ids) found.set(blockFileKey(id.inode, id.writeId), id);
    }
    return found.values();
  }

  /**
   * Decides what to do with a block file on a full worker: `spill` it to the UFS, `wait` because it
   * will soon be freed, or `keep` it because it cannot be spilled.
   */
  #planFor(id: BlockFileName, file: Inode, blockFile: BlockFile): "spill" | "wait" | "keep" {
    const { reader, staging } = this.#options;
    if (writerLeaseOf(reader, id) !== undefined) return "keep";
    if (staging.isUploading(id)) return "wait";
    const isGarbage = blockFile.references === 0 || isInodeUnused(file);
    if (isGarbage ? this.#defers(id, "reclaim") : this.#awaitsWriteback(id, file, blockFile)) {
      return "wait";
    }
    // Never spill MUST_CACHE files, which must stay on workers, or job outputs, which are persisted
    // when lineage checkpointing decides.
    if (file.writeType === "MUST_CACHE" || file.lineage?.producer !== undefined) return "keep";
    if (mountOf(reader, file.mountId)?.readOnly !== false) return "keep";
    return stagingOf(reader, id) === undefined ? "spill" : "keep";
  }

  /**
   * Returns whether the file's pending write-back will free this block file soon enough that
   * spilling it to the UFS would gain nothing.
   */
  #awaitsWriteback(id: BlockFileName, file: Inode, { size }: BlockFile): boolean {
    const { writeback } = this.#options;
    if (file.writeback.kind !== "queued") return false;
    if (file.size > 2 * size) return false;
    const progress = writeback.progressOf(file.mountId, file.writeback.op);
    if (progress?.error !== undefined) return false;
    if (progress?.isInFlight === true || writeback.quietMs(file.mountId) < deferMs) return true;
    return this.#defers(id, "writeback");
  }

  /**
   * Returns whether to keep postponing the spill of a block file. Each `reason` can postpone it for
   * `deferMs`, counted from the first call.
   */
  #defers(id: BlockFileName, reason: "reclaim" | "writeback"): boolean {
    const key = `${blockFileKey(id.inode, id.writeId)} ${reason}`;
    const nowMs = this.#options.clock.monotonicMs();
    const sinceMs = this.#deferredAtMs.get(key) ?? nowMs;
    this.#deferredAtMs.set(key, sinceMs);
    return nowMs < sinceMs + deferMs;
  }

  async #drain(mount: MountId): Promise<void> {
    const { staging, leaderTerm } = this.#options;
    const counts = this.#uploaderCounts;
    counts.set(mount, (counts.get(mount) ?? 0) + 1);
    while (!leaderTerm.signal.aborted) {
      const next = this.#queues.get(mount)?.shift();
      if (next === undefined) break;
      await staging.upload(next);
    }
    counts.set(mount, counts.get(mount)! - 1);
  }
}
