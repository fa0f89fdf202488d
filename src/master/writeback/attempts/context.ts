/** The dependencies of write-back attempts, and the state of a mount that they update. */
import type { InodeId, MountId } from "../../../lib/ids.ts";
import type { FileLayout } from "../../../rpc/protocol/types/layouts.ts";
import type { WritebackOp } from "../../state/core/records/writeback.ts";
import type { WritebackPacer } from "../pacer.ts";
import type { MountQueue } from "../mount-queue.ts";
import type { UfsSpace } from "../ufs-space.ts";
import type { TaskDispatcher } from "../../workers/task-dispatcher.ts";
import type { LeaderContext } from "../../runtime/leader-loop.ts";
import type { Lru } from "../../../lib/collections/lru.ts";
import type { CarryOvers } from "../../replication/carry-overs.ts";

/** The part of a mount's state that attempts update. */
export interface MountProgress {
  readonly writeback: MountQueue;
  readonly space: UfsSpace;
  /** False if the metastore may have operations that are not loaded yet. */
  complete: boolean;
  isUfsUnreachable: boolean;
  /** Time of the last successful operation, or the start of the leader term. */
  endedMs: number;
  /** The same for uploads alone. */
  uploadedMs: number;
  /**
   * The files and paths whose upload was cancelled by a newer change, and that have not been persisted
   * since. An upload that is queued before the given cluster time is not cancelled again.
   */
  readonly interrupted: Lru<InodeId | string, number>;
}

export interface AttemptOptions extends LeaderContext {
  readonly dispatcher: TaskDispatcher;
  /**
   * Postpones and batches write-back during bursts of client activity. Without it, operations are
   * not postponed, and only file deletions are batched.
   */
  readonly pacer?: WritebackPacer | undefined;
  /**
   * Returns the layout to persist, or undefined if the file is gone. Throws `Lost` for lost data.
   */
  readonly layoutOf: (op: WritebackOp) => Promise<FileLayout | undefined>;
  readonly carryOvers?: Pick<CarryOvers, "around"> | undefined;
  /** Called with the layout of an upload that ran on its own, once its result is applied. */
  readonly onUploaded?: ((layout: FileLayout) => void) | undefined;
  /** Recomputes a lost file from lineage. Rejects if that is impossible. */
  readonly recompute: (inode: InodeId) => Promise<unknown>;
  /** Whether recorded jobs need the content of a deleted file. */
  readonly isNeeded: (inode: InodeId) => boolean;
  /** Starts a background sync of one path with the UFS. */
  readonly resync: (mount: MountId, path: string) => void;
  readonly clusterTimeMs: () => number;
}
