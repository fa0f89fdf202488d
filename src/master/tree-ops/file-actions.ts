/** The idempotent per-file actions of a data job: load, replicate, free and persist. */
import { type Clock, sleep } from "../../lib/clock.ts";
import { WeirError } from "../../lib/errors.ts";
import type { InodeId, WorkerId } from "../../lib/ids.ts";
import { isOwner, permission } from "../../rpc/inode-rules/access.ts";
import type { Actor } from "../../rpc/protocol/namespace.ts";
import type { DataJob } from "../../rpc/protocol/types/tree-ops.ts";
import type { Inode } from "../state/core/model.ts";
import { isWithheld } from "../state/writeback/superseded.ts";
import { inodeOf, may } from "../state/core/queries.ts";
import { isUncomputed } from "../state/core/lineage-queries.ts";
import { isUnpersisted } from "../state/core/usage.ts";
import type { PointReader, StateReader } from "../metastore/types.ts";
import type { BulkLoader } from "../replication/bulk-loader.ts";
import type { CachedReplica } from "../replication/cache-plan.ts";
import {
  copyFile,
  type FileReplicasOptions,
  type CopyProgressCallback,
} from "../replication/file-replicas.ts";
import type { LoadBudget } from "../replication/load-budget.ts";
import { RateLimiter } from "../runtime/rate-limit.ts";
import { surplusReplicas, replicaPolicyOf } from "../replication/target-replicas.ts";
import { execute, type Propose } from "../runtime/leader-loop.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import { isPersisted, lacksWriteback } from "../state/core/file-states.ts";

/**
 * Files that a job loads concurrently per worker. This leaves half of a worker's capacity for other
 * background tasks. Small files have a higher limit.
 */
const loadsPerWorker = 8;
const smallLoadsPerWorker = 28;
const smallBytes = 1024 * 1024;
const maxPersists = 256;
/** Maximum files being freed at once. Their replicas are dropped with one task per worker. */
const maxDrops = 500;

export interface FileActionsOptions extends FileReplicasOptions {
  readonly reader: StateReader;
  readonly propose: Propose;
  readonly bulkLoader: Pick<BulkLoader, "spread" | "refresh">;
  /** Asks workers to drop replicas. */
  readonly drop: (replicas: readonly CachedReplica[], signal: AbortSignal) => Promise<number>;
  /** Returns the number of workers available for loading. */
  readonly workers: () => number;
  /** Returns the bytes that a worker can cache beside its pinned and dirty data. */
  readonly roomOn: (worker: WorkerId) => number;
  readonly clock: Clock;
}

export class FileActions {
  readonly #options: FileActionsOptions;
  readonly #job: DataJob;
  readonly #caller: Actor;
  readonly #signal: AbortSignal;
  readonly #onSlotFreed: () => void;
  readonly #rateLimit: RateLimiter;
  readonly #budget: LoadBudget;
  /** Fraction of the job's concurrency limit that the files in progress use, where 1 means full. */
  #share = 0;
  readonly #toDrop: CachedReplica[] = [];
  #dropping: Promise<unknown> | undefined;

  constructor(
    options: FileActionsOptions,
    params: {
      readonly job: DataJob;
      readonly caller: Actor;
      readonly budget: LoadBudget;
      /** Called when work finishes, so that another file may be started. */
      readonly onSlotFreed: () => void;
    },
    signal: AbortSignal,
  ) {
    this.#options = options;
    this.#job = params.job;
    this.#caller = params.caller;
    this.#onSlotFreed = params.onSlotFreed;
    this.#rateLimit = new RateLimiter(options.clock);
    this.#budget = params.budget;
    this.#signal = signal;
  }

  /** Whether the concurrency budget allows starting another file. */
  get hasFreeSlot(): boolean {
    return this.#share < 1;
  }

  /** Call before the files are processed, so that a load keeps what is already cached of them. */
  async refresh(inodes: readonly InodeId[]): Promise<void> {
    if (this.#job.what !== "load") return;
    await this.#options.bulkLoader.refresh(inodes, { caller: this.#caller });
  }

  /**
   * Speeds up a load job by caching its small files in batches, before they are processed one by
   * one. Returns the number of bytes read from the UFS.
   */
  async loadSmall(inodes: readonly InodeId[]): Promise<number> {
    const { what, bytesPerSecond } = this.#job;
    if (what !== "load" || bytesPerSecond !== undefined) return 0;
    const admits = ({ id, size }: Inode, owner: WorkerId) =>
      this.#budgetFor(id)?.claim(id, owner, size) ?? true;
    const load = { caller: this.#caller, signal: this.#signal, admits };
    const files = await this.#options.bulkLoader.spread(inodes, load);
    return files.reduce((sum, { size }) => sum + size, 0);
  }

  /**
   * Applies the job's action to a file and reports progress through the callback.
   * @throws WeirError if the action fails
   */
  async settle(inode: InodeId, onProgress: CopyProgressCallback): Promise<void> {
    const node = inodeOf(this.#options.reader, inode);
    if (node === undefined || node.nlink === 0 || !this.#appliesTo(node)) return;
    const end = this.#begin(this.#shareOf(node));
    try {
      await this.#settle(node, onProgress);
    } finally {
      end();
    }
  }

  /** Empty files, directories and symbolic links have no data to cache, but can be persisted. */
  #appliesTo(node: Inode): boolean {
    if (node.kind === "file" && node.size > 0) return true;
    // The upload of a placeholder waits for its lineage job, which may never succeed.
    if (node.kind === "file" && isUncomputed(this.#options.reader, node)) return false;
    return this.#job.what === "persist" && isUnpersisted(node);
  }

  #begin(share: number): () => void {
    this.#share += share;
    return () => {
      this.#share -= share;
      this.#onSlotFreed();
    };
  }

  #shareOf({ size }: Inode): number {
    const { what } = this.#job;
    if (what === "free") return 1 / maxDrops;
    if (what === "persist") return 1 / maxPersists;
    const perWorker = size > smallBytes ? loadsPerWorker : smallLoadsPerWorker;
    return 1 / (perWorker * Math.max(1, this.#options.workers()));
  }

  async #settle(node: Inode, onProgress: CopyProgressCallback): Promise<void> {
    const { id: inode } = node;
    const { what } = this.#job;
    const isRead = what === "load" || what === "replicate";
    if (!mayProcess(this.#options.reader, this.#caller, node, what)) {
      // Another user's directory is persisted with the first entry below it.
      if (node.kind === "directory") return;
      const reason = `the caller may not ${isRead ? "read" : "write"} it`;
      throw new WeirError("PermissionDenied", `Cannot ${what} inode ${inode}: ${reason}`);
    }
    if (isRead) await this.#copy(node, onProgress);
    else {
      const bytes = what === "free" ? await this.#free(node) : await this.#persist(node);
      onProgress({ bytes, leftBytes: 0 });
    }
  }

  async #copy(inode: Inode, onProgress: CopyProgressCallback): Promise<void> {
    const { what, replicas = 1, bytesPerSecond } = this.#job;
    if (replicas > 1) this.#checkReplicaLimit(inode, replicas);
    const share = this.#shareOf(inode);
    const request = {
      replicas,
      includeDirty: what === "replicate",
      bytesPerSecond,
      budget: this.#budgetFor(inode.id),
      onProgress,
      rateLimit: (bytes: number) => this.#rateLimited(bytes),
      tryAcquireSlot: () => (this.hasFreeSlot ? this.#begin(share) : undefined),
      signal: this.#signal,
    };
    await copyFile(inode.id, request, this.#options);
  }

  /** The workers themselves limit the data that a policy protects, and never evict it for a load. */
  #budgetFor(inode: InodeId): LoadBudget | undefined {
    const policies = replicaPolicyOf(this.#options.reader, inode);
    const isKept = policies.has("pin") || policies.get("replication")?.policy.replication?.min;
    return isKept ? undefined : this.#budget;
  }

  /**
   * Throws if `replicas` exceeds the path policy's maximum: the extra ones would be evicted again.
   */
  #checkReplicaLimit({ id }: Inode, replicas: number): void {
    const nearest = replicaPolicyOf(this.#options.reader, id).get("replication");
    const max = nearest?.policy.replication?.max;
    if (max === undefined || replicas <= max) return;
    const reason = `a policy allows at most ${max}, see \`weir policy get\``;
    throw new WeirError(
      "InvalidArgument",
      `Cannot create ${replicas} replicas of inode ${id}: ${reason}`,
    );
  }

  async #free(inode: Inode): Promise<number> {
    const replicas = await surplusReplicas(this.#options, inode);
    if (replicas.length === 0) return 0;
    this.#toDrop.push(...replicas);
    this.#dropping ??= this.#dropAll();
    await this.#dropping;
    return inode.size;
  }

  /**
   * Collects replicas to evict for one event loop iteration, then sends them to workers in a batch.
   */
  async #dropAll(): Promise<void> {
    await new Promise((resolve) => setImmediate(resolve));
    this.#dropping = undefined;
    await this.#options.drop(this.#toDrop.splice(0), this.#signal);
  }

  async #persist({ id, version, size, ...file }: Inode): Promise<number> {
    const { reader } = this.#options;
    const isFile = file.kind === "file";
    if (isFile && file.persistedVersion === version) return 0;
    await this.#rateLimited(size);
    const operation = `Cannot persist inode ${id}`;
    await execute(this.#options, { kind: "persist", inode: id }, operation, this.#signal);
    const retry = new Retry(policies.poll, { clock: this.#options.clock, signal: this.#signal });
    for (;;) {
      const now = inodeOf(reader, id);
      if (now === undefined || now.nlink === 0) return 0;
      if (isFile && now.persistedVersion >= version) return size;
      if (isPersisted(now)) return 0;
      if (lacksWriteback(now)) {
        // The file was overwritten meanwhile, so the version that the job was persisting no longer
        // exists. This is not an error.
        if (now.version !== version) return 0;
        // A writer has not finished the file's content, so there is nothing to persist yet.
        if (isWithheld(now)) return 0;
        throw new WeirError(
          "Unavailable",
          `${operation}: the UFS rejects it, see \`weir writeback ls\``,
        );
      }
      await retry.pause();
      this.#signal.throwIfAborted();
    }
  }

  /** Waits until the rate limit allows transferring `bytes`. */
  async #rateLimited(bytes: number): Promise<void> {
    const { bytesPerSecond } = this.#job;
    if (bytesPerSecond === undefined) return;
    const waitMs = this.#rateLimit.take(bytes, bytesPerSecond);
    if (waitMs > 0) await sleep(waitMs, this.#signal);
  }
}

/** Returns whether a data job of the caller may work on a file. */
export function mayProcess(
  reader: PointReader,
  caller: Actor,
  file: Inode,
  what: DataJob["what"],
): boolean {
  if (what === "persist" && isOwner(caller, file)) return true;
  const isRead = what === "load" || what === "replicate";
  return may(reader, caller, file, isRead ? permission.read : permission.write);
}
