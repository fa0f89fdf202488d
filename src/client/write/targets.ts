/** The client services that a file writer uses. */
import type { BlockFileId } from "../../blocks/types.ts";
import type { WeirError } from "../../lib/errors.ts";
import type { InodeId, WorkerId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import type { SpaceOutlook } from "../../rpc/protocol/types/layouts.ts";
import type { ChainRequest } from "./placement.ts";
import type { BlockFileOpener } from "./block-file-opener.ts";
import type { ResponseFreshness } from "../metadata/cache.ts";
import type { Session } from "../session/session.ts";
import type { WriteBudget } from "./budget.ts";
import type { SpareLeases } from "./spare-leases.ts";
import type { WriterCleanup } from "./cleanup.ts";
import type { Lru } from "../../lib/collections/lru.ts";
import type { BlockToken } from "../../security/block-tokens.ts";
import type { RetryLimits } from "../retry-while-busy.ts";

export interface WriteTargets extends RetryLimits {
  readonly session: Pick<Session, "current" | "clusterVersion" | "ensure" | "mutate" | "execute">;
  readonly blockFiles: Pick<BlockFileOpener, "openBlockFile">;
  readonly logger: Logger;
  readonly budget: WriteBudget;
  readonly cleanup: WriterCleanup;
  /** The last fully synced version of recent files, used to skip repeated fsyncs. */
  readonly synced: Lru<InodeId, number>;
  /** Absent if the client takes none. */
  readonly spares?: SpareLeases | undefined;
  readonly defaultWriteReplicas: number;
  /** Whether a write fails if there are too few replicas. */
  readonly strictWriteReplicas: boolean;
  /** The setting `client.riskPowerLoss`. */
  readonly riskPowerLoss: boolean;
  /** Chooses the workers that will store a new block file, in replication order. */
  chain(request: Pick<ChainRequest, "inode" | "writeReplicas" | "attempt">): Promise<WorkerId[]>;
  /**
   * Pings the workers involved in a failed write, so that unresponsive ones are avoided next time.
   */
  distrustUnresponsive(chain: readonly WorkerId[]): Promise<void>;
  /** Makes new writes prefer other workers for a while, after these failed during a write. */
  avoid(workers: readonly WorkerId[]): void;
  /** Returns whether a healthy worker exists outside `chain`. */
  hasOthers(chain: readonly WorkerId[]): Promise<boolean>;
  /** Whether any of these workers responds, is connected to NATS, and is not avoided. */
  isAnyHealthy(workers: readonly WorkerId[]): Promise<boolean>;
  /** Whether any of these workers has just refused a write for lack of space. */
  isAnyFull(workers: readonly WorkerId[]): Promise<boolean>;
  /**
   * Asks the leader whether the workers, which are full, can be expected to free space for this
   * file.
   */
  spaceOutlook(inode: InodeId): Promise<SpaceOutlook>;
  /** Asks workers to move a block file of `length` bytes to a disk tier; returns those that did. */
  moveToDisk(
    blockFile: BlockFileId,
    length: number,
    workers: readonly WorkerId[],
    token: BlockToken | undefined,
  ): Promise<WorkerId[]>;
  /** Spills the lease's sealed block file of `size` bytes to the UFS. @throws as `untilStaged` */
  stageSealed(inode: InodeId, size: number): Promise<void>;
  blockSizeBytes(inode: InodeId): Promise<number>;
  /** Fetches the status from the masters, bypassing the cache. */
  fetchStatus(inode: InodeId): Promise<FileStatus>;
  /**
   * Recomputes the file if it is lost. @throws WeirError `Lost`, `JobFailed`, `DeadlineExceeded`
   */
  recoverIfLost(inode: InodeId): Promise<void>;
  /**
   * Called after this client commits to or truncates a file. `from` is the last file version that
   * the client knew before the change. A truncation passes that as `resizedFrom`, if the size differs.
   */
  onCommitted(status: FileStatus, at: ResponseFreshness, from: number, resizedFrom?: number): void;
  /**
   * Called when the write lease is acquired, to switch open handles to the file's current version.
   */
  onLeased(status: FileStatus): void;
  /**
   * Returns whether this client would currently be notified if another client asked for its write
   * lease.
   */
  receivesRecalls(): boolean;
  /** Whether this process is short of CPU time. */
  isStarved(): boolean;
  /** Called when the writer fails. All handles that wrote must report `error` from then on. */
  onFailure(inode: InodeId, error: WeirError): void;
}
