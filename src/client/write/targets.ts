/** What a writer of a file needs of the client that it belongs to. */
import type { BlockFileId } from "../../blocks/types.ts";
import type { Clock } from "../../lib/clock.ts";
import type { WeirError } from "../../lib/errors.ts";
import type { InodeId, WorkerId, WriteId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import type { FileStatus, SpaceOutlook } from "../../rpc/protocol/namespace.ts";
import type { Wanted } from "./chain.ts";
import type { BlockFileOpener } from "./block-file-opener.ts";
import type { AnswerTime } from "../metadata/cache.ts";
import type { Session } from "../session.ts";
import type { SyncedVersions } from "./synced-versions.ts";
import type { WriteBudget } from "./budget.ts";

export interface WriteTargets {
  readonly session: Pick<Session, "current" | "ensure" | "mutate" | "execute">;
  readonly blockFiles: Pick<BlockFileOpener, "openBlockFile">;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly operationTimeoutMs: number;
  readonly budget: WriteBudget;
  readonly synced: SyncedVersions;
  readonly defaultWriteReplicas: number;
  /** Whether a write that has fewer fails. */
  readonly strictWriteReplicas: boolean;
  /** Workers for a new block file. */
  chain(wanted: Pick<Wanted, "inode" | "writeReplicas" | "attempt">): Promise<WorkerId[]>;
  /** Finds out which workers of a chain that failed are to be avoided. */
  examine(chain: readonly WorkerId[]): Promise<void>;
  /** Workers that fell out of a chain: they are chosen last for a while. */
  avoid(workers: readonly WorkerId[]): void;
  /** Whether a worker that did not fail lately could take part, beside those of a chain. */
  hasOthers(chain: readonly WorkerId[]): Promise<boolean>;
  /** Whether any of these workers has just refused a write for lack of space. */
  isAnyFull(workers: readonly WorkerId[]): Promise<boolean>;
  /** Asks the leader whether full workers will get space for this file. */
  spaceOutlook(inode: InodeId): Promise<SpaceOutlook>;
  /** Asks workers to move a block file of `length` bytes to a disk tier; returns those that did. */
  moveToDisk(
    blockFile: BlockFileId,
    length: number,
    workers: readonly WorkerId[],
  ): Promise<WorkerId[]>;
  blockSizeBytes(inode: InodeId): Promise<number>;
  getStatus(inode: InodeId): Promise<FileStatus>;
  /** Has recorded jobs make a file whole, at once if it is. @throws WeirError `Lost`, `JobFailed`, `DeadlineExceeded` */
  makeWhole(inode: InodeId): Promise<void>;
  /** Write ids of failed writers whose lease may still be ours: nothing more is written under them. */
  readonly spent: Set<WriteId>;
  /** A commit or truncation of this client made a new version of a file that had `from`, as far as it knew. */
  onCommitted(status: FileStatus, at: AnswerTime, from: number): void;
  /** The write lease came with this version, which others may have made: whoever has the file open here goes on with it. */
  onLeased(status: FileStatus): void;
  /** Whether we would hear now that another session waits for a lease. */
  hearsRecalls(): boolean;
  /** Work that nobody waits for now, but the end of the client does. */
  inBackground(work: Promise<void>): void;
  /** The writer is dead: `error` is to stick to all handles that write. */
  onFailure(inode: InodeId, error: WeirError): void;
}
