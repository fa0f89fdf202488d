/**
 * A file as its writer sees it: the committed status, overlaid with the writes that are being committed,
 * and then with those made since.
 *
 * Invariant: if the file is a job's output and its data is lost, it is recomputed before being modified
 * in part. Once modified, it can no longer be recomputed.
 */
import { assert } from "../../lib/assert.ts";
import { WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import { timeOfChange } from "../../rpc/inode-rules/change-times.ts";
import { laterOf, timestampAt } from "../../rpc/inode-rules/relatime.ts";
import type { FileStatus, Timestamp } from "../../rpc/protocol/namespace.ts";
import type { Loan } from "../file-system.ts";
import { WriteLog } from "./log.ts";
import { overlaid, PendingExtents } from "./pending-extents.ts";
import type { WriteTargets } from "./targets.ts";

/** The writes of one commit, with the size and times that the file had after the last of them. */
export interface CommitContent {
  readonly extents: PendingExtents;
  /** Their end in the log. */
  readonly to: number;
  readonly size: number;
  readonly mtime: Timestamp | undefined;
  readonly seenAt: Timestamp;
}

export class PendingFile {
  readonly log = new WriteLog();
  /** The last committed status. */
  status: FileStatus;
  /** The replication policy returned with the last lease. */
  policy: Pick<FileStatus, "writeReplicas" | "strictWriteReplicas">;
  /** Includes the uncommitted writes. */
  size: number;
  /** The ranges written since the last commit began. */
  pending = new PendingExtents();
  /** Monotonic time of the oldest pending write. */
  pendingSinceMs = 0;
  /**
   * An mtime set explicitly after the last write. It is sent with the next commit, which would
   * otherwise overwrite it.
   */
  mtime: Timestamp | undefined;
  /** Wall time of the last write. The commit preserves it, since `stat` may have reported it. */
  writtenAt: Timestamp = { sec: 0, nsec: 0 };
  /** Set once the file is truncated to zero. Lost content then need not be recomputed. */
  isEmptied = false;
  readonly #targets: WriteTargets;
  /** The caller's replica count; undefined to use the path policy or the configuration. */
  readonly #requestedReplicas: number | undefined;
  #committing: PendingExtents | undefined;

  constructor(targets: WriteTargets, status: FileStatus, requestedReplicas: number | undefined) {
    this.#targets = targets;
    this.#requestedReplicas = requestedReplicas;
    this.status = this.policy = status;
    this.size = status.size;
  }

  /** Whether there are uncommitted writes. */
  get dirty(): boolean {
    return this.pending.count > 0 || (this.#committing?.count ?? 0) > 0;
  }

  get writeReplicas(): number {
    // The write type does not matter here. Even a write-through file needs replicas, because data
    // committed before the close exists only on workers until it is written back.
    return (
      this.#requestedReplicas ?? this.policy.writeReplicas ?? this.#targets.defaultWriteReplicas
    );
  }

  /** Returns the status including the uncommitted writes, which have `uncommittedBytes`. */
  statusWith(uncommittedBytes: number): FileStatus {
    const { status, size } = this;
    if (!this.dirty) return status;
    const mtime = this.mtime ?? this.writtenAt;
    const ctime = laterOf(status.ctime, this.writtenAt);
    // Uncommitted writes may have filled holes, or created some past the old end of the file.
    const dataBytes = status.size - (status.holes ?? 0) + uncommittedBytes;
    const holes = dataBytes < size ? size - dataBytes : undefined;
    return { ...status, mtime, ctime, size, holes };
  }

  /** Adds a write to the log. An undefined `offset` appends to the file. */
  write(offset: number | undefined, data: Uint8Array, loan?: Loan): void {
    const { clock } = this.#targets;
    const fileOffset = offset ?? this.size;
    if (this.pending.count === 0) this.pendingSinceMs = clock.monotonicMs();
    this.pending.insert(fileOffset, data.length, this.log.append(data, loan));
    this.size = Math.max(this.size, fileOffset + data.length);
    this.mtime = undefined;
    const now = timestampAt(clock.wallMs());
    this.writtenAt = timeOfChange(now, this.status, { ctime: this.writtenAt });
  }

  /** Copies uncommitted data at file `offset` into `target`. Returns the uncovered ranges. */
  overlay(target: Uint8Array, offset: number): { offset: number; length: number }[] {
    return overlaid(target, offset, { layers: [this.pending, this.#committing], log: this.log });
  }

  /** Hands the pending writes to a commit. Reads still see them. */
  beginCommit(): CommitContent {
    const { pending: extents, size, mtime, writtenAt: seenAt } = this;
    this.pending = new PendingExtents();
    this.#committing = extents;
    return { extents, to: this.log.end, size, mtime, seenAt };
  }

  /** Records that the masters have applied a commit, so that the log may drop its writes. */
  endCommit({ mtime, to }: CommitContent): void {
    this.#committing = undefined;
    if (this.mtime === mtime && !this.dirty) this.mtime = undefined;
    const isTrimmed = this.pending.pieces.some(({ logOffset }) => logOffset < to);
    assert(!isTrimmed, "the write log drops uncommitted bytes");
  }

  /** Forgets all uncommitted writes. */
  discard(): void {
    this.pending.clear();
    this.#committing = undefined;
  }

  async recoverIfDerived(): Promise<void> {
    const { inode, lineageId } = this.status;
    if (lineageId !== undefined && !this.isEmptied) await this.#targets.recoverIfLost(inode);
  }
}

/** A program can pass offsets of up to 2^63, which no command can express. */
export function requirePossibleSize(inode: InodeId, size: number): void {
  if (size <= Number.MAX_SAFE_INTEGER) return;
  const reason = `it would have ${size} bytes, expected less than 8 PiB`;
  throw new WeirError("FileTooLarge", `Cannot write inode ${inode}: ${reason}`);
}
