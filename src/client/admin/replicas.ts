/** Inspects and controls where file data is stored: in worker tiers and in the UFS. */
import { systemClock } from "../../lib/clock.ts";
import { hasCode } from "../../lib/errors.ts";
import type { InodeId, WorkerId } from "../../lib/ids.ts";
import type { Infer } from "../../lib/codec/schema.ts";
import { untilChangesPersisted } from "../../rpc/pending-changes.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import { type CacheState, type FileStatus, isPersistable } from "../../rpc/protocol/namespace.ts";
import type { Segment, UfsObject } from "../../rpc/protocol/types/layouts.ts";
import type { WorkerInfo } from "../../rpc/protocol/types/workers.ts";
import { inPages } from "../read/layouts.ts";
import { retryWhileBusy } from "../retry-while-busy.ts";
import { PathOperations } from "../paths.ts";
import { batchesOf } from "../../lib/collections/batches.ts";

/**
 * How long to retry persisting a file that still appears to be open. FUSE reports a close only
 * after close(2) has returned, so a file that was just closed can be `Busy` for a moment.
 */
const lastCloseWaitMs = 2000;

const inodesPerRequest = 500;

export interface FileLocations {
  readonly status: FileStatus;
  readonly blockSizeBytes: number;
  readonly segments: readonly Segment[];
  /** The UFS object that holds the file's current content, if there is one. */
  readonly ufs: UfsObject | undefined;
  readonly workers: readonly WorkerInfo[];
}

export type Unpersisted = Infer<typeof masterApi.unpersistedOn.response>;

export class Replicas extends PathOperations {
  /**
   * Queues write-back of a file or tree. With `wait`, also waits until the data is in the UFS.
   * Returns the number of files.
   * @throws WeirError `Busy` for a file that is being overwritten, after handling the others
   */
  async persist(path: string, options: { wait?: boolean } = {}): Promise<number> {
    let files = 0;
    const skipped = new Set<InodeId>();
    const busy = new Map<InodeId, () => Promise<unknown>>();
    for await (const { path: each, status } of this.paths.walk(path, { namesOnly: true })) {
      if (status.kind === "file") files++;
      if (!needsWriteback(status)) continue;
      const operation = `Cannot persist "${each}"`;
      const request = () => this.paths.execute({ kind: "persist", inode: status.inode }, operation);
      await request().catch((error: unknown) => {
        // Another user's directory is persisted with the first entry below it.
        const isForeign = status.kind === "directory" && hasCode(error, "PermissionDenied");
        if (isForeign) skipped.add(status.inode);
        else if (hasCode(error, "Busy")) busy.set(status.inode, request);
        else throw error;
      });
    }
    if (options.wait === true) {
      for await (const { status } of this.paths.walk(path, { namesOnly: true })) {
        if (!needsWriteback(status) || status.attributesPending === true) continue;
        if (busy.has(status.inode) || skipped.has(status.inode)) continue;
        await this.paths.inodes.waitPersisted(status.inode);
      }
    }
    for (const [inode, request] of busy) {
      await retryWhileBusy({ clock: systemClock, operationTimeoutMs: lastCloseWaitMs }, request);
      if (options.wait === true) await this.paths.inodes.waitPersisted(inode);
    }
    if (options.wait === true) {
      const { inode } = await this.paths.stat(path);
      await untilChangesPersisted(
        (lastOp) => this.paths.read(masterApi.pendingChanges, { inode, lastOp }),
        `Cannot persist "${path}"`,
        { clock: systemClock },
      );
    }
    return files;
  }

  /**
   * Evicts the persisted files at or under `path`. Returns the number of block files to be freed.
   */
  async free(path: string): Promise<number> {
    let blockFiles = 0;
    for await (const { status } of this.paths.walk(path, { namesOnly: true })) {
      if (status.kind === "file" && status.persistence === "persisted") {
        blockFiles += await this.paths.inodes.freeIfPersisted(status.inode);
      }
    }
    return blockFiles;
  }

  /**
   * Returns how many bytes of each inode are cached and whether it is pinned. Omits deleted inodes.
   */
  async cacheStates(all: readonly InodeId[]): Promise<Map<InodeId, CacheState>> {
    const found = new Map<InodeId, CacheState>();
    for (const inodes of batchesOf(all, inodesPerRequest)) {
      const { states } = await this.paths.read(masterApi.cacheStates, { inodes });
      for (const state of states) found.set(state.inode, state);
    }
    return found;
  }

  /** Asks the workers where the file's data is. A segment is at most one stripe of cached data. */
  async locations(path: string): Promise<FileLocations> {
    const { inode, size } = await this.paths.stat(path);
    const { recoveryWaitMs } = this.paths.config.master;
    const layout = await inPages({ offset: 0, length: size }, async (page) => {
      const request = { inode, consistency: "linearizable", verified: true, ...page } as const;
      return (await this.paths.read(masterApi.layout, request, undefined, recoveryWaitMs)).layout;
    });
    const { status, blockSizeBytes, segments, ufs } = layout;
    return { status, blockSizeBytes, segments, ufs, workers: await this.workers() };
  }

  /** Lists the workers. `countsDeleted` fills in `deletedBytes`, which costs the leader a scan. */
  async workers({ countsDeleted = false } = {}): Promise<readonly WorkerInfo[]> {
    const request = { consistency: "linearizable", countsDeleted } as const;
    return (await this.paths.read(masterApi.workers, request)).workers;
  }

  /** Reports the unpersisted data that a worker holds. */
  async unpersistedOn(worker: WorkerId): Promise<Unpersisted> {
    return await this.paths.read(masterApi.unpersistedOn, { worker });
  }

  /**
   * Moves a worker's unpersisted data to other workers and stops new writes to it. `end` cancels
   * the drain. Superuser only.
   */
  async drain(
    worker: WorkerId,
    { end = false, bytesPerSecond }: { end?: boolean; bytesPerSecond?: number | undefined } = {},
  ): Promise<void> {
    const operation = `Cannot drain worker ${worker}`;
    await this.paths.execute({ kind: "drainWorker", worker, end, bytesPerSecond }, operation);
  }

  /**
   * Declares a lost worker permanently gone. Data with no other replica is lost. Superuser only.
   */
  async forget(worker: WorkerId): Promise<void> {
    const operation = `Cannot forget worker ${worker}`;
    await this.paths.execute({ kind: "forgetWorker", worker }, operation);
  }
}

function needsWriteback(status: FileStatus): boolean {
  return isPersistable(status) && status.persistence !== "persisted" && !status.mountPoint;
}
