/**
 * The writer shared by a client's handles of one file. It acquires the write lease at the first
 * write, appends all data to a block file regardless of file offset, and publishes it with commits.
 *
 * This file wires its parts, gives up the lease, and handles failure. writer-state.ts draws the states.
 * A write passes through admission.ts into pending-file.ts, block-file-upload.ts sends it to workers,
 * and commits.ts publishes it, as durably as durability.ts demands.
 *
 * Invariant: after a failure, all uncommitted data is dropped, writes are rejected and handles get the
 * error.
 */
import { hasCode, toWeirError, type WeirError, withOutcomeUnknown } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import { maxObjectBytes, maxPortableObjectBytes } from "../../lib/s3-limits.ts";
import { isMemoryOnly, prefersDisk } from "../../rpc/protocol/durability.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import type { Loan } from "../file-system.ts";
import { Admission } from "./admission.ts";
import { BlockFileUpload } from "./block-file-upload.ts";
import { Commits, type FlushOptions } from "./commits.ts";
import { Draft } from "./draft.ts";
import { Durability } from "./durability.ts";
import { type Changed, type Lease, WriteLease } from "./lease.ts";
import { PendingFile, requirePossibleSize } from "./pending-file.ts";
import { SizeChanges } from "./size-changes.ts";
import type { WriteTargets } from "./targets.ts";
import { WriterState } from "./writer-state.ts";

/** Maximum age of uncommitted data, so that files that are never flushed still become visible. */
const uncommittedLimitMs = 5000;
/** How long a file counts as contended after another client has asked for its write lease. */
const recalledMs = 10_000;

interface WriterOptions {
  readonly writeReplicas?: number | undefined;
  readonly lease?: Lease | undefined;
  /** Set for a part of a multipart upload, whose block files belong to the upload's file. */
  readonly blockFileInode?: InodeId | undefined;
}

export class InodeWriter {
  readonly draft: Draft;
  readonly durability: Durability;
  readonly sizes: SizeChanges;
  readonly #targets: WriteTargets;
  readonly #inode: InodeId;
  readonly #state: WriterState;
  readonly #file: PendingFile;
  readonly #lease: WriteLease;
  readonly #upload: BlockFileUpload;
  readonly #commits: Commits;
  readonly #admission: Admission;
  #abortingDraft: Promise<void> | undefined;
  /** Monotonic time at which another client last asked, or may have asked, for the write lease. */
  #recalledMs = Number.NEGATIVE_INFINITY;

  constructor(targets: WriteTargets, status: FileStatus, options: WriterOptions = {}) {
    const { inode } = status;
    this.#targets = targets;
    this.#inode = inode;
    const state = options.lease === undefined ? "unleased" : "leased";
    this.#state = new WriterState(state, (error) => this.#onTransferError(error));
    this.#file = new PendingFile(targets, status, options.writeReplicas);
    this.draft = new Draft(inode, targets, () => {
      // A failure is kept, and the next write or close reports it.
      const flushed = this.flush({ release: false, sync: false, endDraft: "complete" });
      targets.cleanup.inBackground(flushed.catch(() => undefined));
    });
    const lease = new WriteLease(inode, targets, {
      requiredSession: () => this.draft.requiredSession,
      held: options.lease,
      onTaken: (taken) => {
        this.#state.enter("leased");
        this.#file.policy = taken;
        this.durability.checkBase(taken);
        this.#file.status = taken;
        this.#file.size = taken.size;
        // Acquiring the lease may reveal a newer version of the file. Switch open handles to it, so
        // that reads overlay our uncommitted writes on the right content.
        targets.onLeased(taken);
      },
      onIdle: () => this.recall(),
      onWatch: () => this.#commitOld(),
      onPause: () => this.#renew(),
    });
    const isStrict = () => this.#file.policy.strictWriteReplicas ?? targets.strictWriteReplicas;
    this.#lease = lease;
    this.#upload = new BlockFileUpload({
      inode,
      targets,
      log: this.#file.log,
      lease,
      blockFileInode: options.blockFileInode ?? inode,
      writeReplicas: () => this.#file.writeReplicas,
      isStrict,
      isMemoryOnly: () => isMemoryOnly(this.#file.status),
      prefersDisk: () =>
        prefersDisk(this.#file.status, lease.writtenBytes, {
          willSync: this.durability.staysDurable({ release: false }),
        }),
    });
    const shared = { inode, targets, file: this.#file, upload: this.#upload, draft: this.draft };
    this.durability = new Durability({ ...shared, isPart: options.blockFileInode !== undefined });
    const parts = { ...shared, state: this.#state, durability: this.durability, lease };
    this.#commits = new Commits(parts);
    this.#admission = new Admission(parts, this.#commits);
    this.sizes = new SizeChanges(parts, this);
  }

  /**
   * Returns the status including uncommitted writes. The commit preserves the times reported here,
   * because programs treat a changed timestamp as a modification by another process.
   */
  pendingStatus(): FileStatus {
    return this.#file.statusWith(this.#upload.unpublishedBytes);
  }

  get size(): number {
    return this.#file.size;
  }

  /** The file's last committed status, without the pending writes. */
  get base(): FileStatus {
    return this.#file.status;
  }

  /** Whether there are uncommitted writes. */
  get dirty(): boolean {
    return this.#file.dirty;
  }

  /** Whether the writer has uncommitted data or holds the lease. */
  get busy(): boolean {
    return this.#file.dirty || this.#lease.held !== undefined;
  }

  /**
   * Buffers a write, waiting while the buffer is full. An undefined `offset` appends to the file.
   */
  async write(
    offset: number | undefined,
    data: Uint8Array,
    loan?: Loan,
    mayContinue = false,
  ): Promise<void> {
    // A bucket cannot store so large a file. Let the masters decide now: a refusal of the commit
    // would reach a later call, and take the other buffered writes with it.
    const end = (offset ?? 0) + data.length;
    requirePossibleSize(this.#inode, end);
    const limit =
      this.#file.size > maxPortableObjectBytes ? maxObjectBytes : maxPortableObjectBytes;
    if (end > limit && this.#file.size <= limit) await this.sizes.extend(end, {});
    this.#lease.isMidWrite = mayContinue;
    this.draft.countWrite(data.length);
    await this.#admission.write(offset, data, loan);
  }

  /** Copies uncommitted data at file `offset` into `target`. Returns the uncovered ranges. */
  overlay(target: Uint8Array, offset: number): { offset: number; length: number }[] {
    return this.#file.overlay(target, offset);
  }

  /**
   * The running background commit, which never rejects. Await it before changing attributes, so
   * that the masters apply the earlier writes first, in the program's order.
   */
  get committingAhead(): Promise<void> | undefined {
    return this.#admission.committingAhead;
  }

  /**
   * Runs `send`, which sets the mtime, while no commit is in flight. The commit of earlier writes
   * then keeps that mtime, unless there is a later write.
   */
  setModified<T extends Pick<Changed, "status">>(send: () => Promise<T>): Promise<T> {
    return this.#state.enqueue(async () => {
      const changed = await send();
      if (this.#file.dirty) this.#file.mtime = changed.status?.mtime;
      return changed;
    });
  }

  /**
   * Sets the mtime and ctime that the pending writes will be committed with. Used when `stat` has
   * already reported these times, so that the commit does not appear to modify the file again.
   */
  keepTimes({ mtime, ctime }: Pick<FileStatus, "mtime" | "ctime">): void {
    this.#file.mtime = mtime;
    this.#file.writtenAt = ctime;
  }

  /** Commits all earlier writes, also those that still wait for space. See `Commits.flush`. */
  async flush(options: FlushOptions): Promise<void> {
    this.#state.check();
    const { throttled } = this.#admission;
    if (throttled !== undefined) await throttled.catch(() => undefined);
    await this.#commits.flush(options);
  }

  /**
   * Commits pending writes. Also releases the lease if another client has recently asked for it.
   */
  async publish(): Promise<void> {
    const release = this.#targets.clock.monotonicMs() - this.#recalledMs < recalledMs;
    if (this.#file.dirty || (release && this.busy)) await this.flush({ release, sync: false });
  }

  /** Updates the cached committed status after this client changed the file's attributes. */
  refresh(status: FileStatus): void {
    this.#commits.refresh(status);
  }

  /**
   * Called when a create has opened the file again and acquired its lease. A writer that does not
   * know of the lease would neither answer a recall nor release it.
   */
  learnLease(): void {
    this.#state
      .enqueue(async () => {
        if (this.#state.name === "unleased") await this.#lease.take();
      })
      .catch(() => undefined);
  }

  /** Releases the lease at the end of this writer's turn, because another session waits for it. */
  onRecalled(): void {
    this.#recalledMs = this.#targets.clock.monotonicMs();
    this.#lease.endTurn();
  }

  /** Commits and releases the lease because another session is, or may be, waiting for it. */
  recall(): void {
    this.#recalledMs = this.#targets.clock.monotonicMs();
    if (this.#state.name === "unleased" || this.#state.name === "failed") return;
    void this.#state.transfer(() => this.#commits.commit({ release: true, sync: false }));
  }

  /** Called when a recall may have gone unnoticed. */
  missedRecall(): void {
    if (this.#lease.isBulk) this.#renew();
    else this.recall();
  }

  /**
   * Commits and starts a new lease, for a bulk writer that pauses or may have missed a recall.
   * Releasing the lease would upload the whole unfinished file each time. Keeping it unchanged
   * would keep the block file open, which workers cannot move, and a missed recall would not be
   * repeated. The masters recall the new lease at once if a writer is waiting.
   */
  #renew(): void {
    void this.#state.transfer(async () => {
      await this.#commits.commit({ release: false, sync: false });
      if (this.#lease.held !== undefined) await this.#upload.sealAndRenew();
    });
  }

  /** Releases timers and streams without committing. */
  abandon(): void {
    this.#lease.unwatch();
    this.#targets.budget.release(this.#file);
    this.#upload.abandon();
  }

  #commitOld(): void {
    const ageMs = this.#targets.clock.monotonicMs() - this.#file.pendingSinceMs;
    if (this.#file.pending.count === 0 || ageMs < uncommittedLimitMs) return;
    void this.#commits.commitPending();
  }

  /** Fails the writer and discards its uncommitted data. Only the first error is kept. */
  lose(cause: WeirError): void {
    if (this.#state.name === "failed") return;
    const error = this.#admission.hasSplitWrite ? withOutcomeUnknown(cause) : cause;
    this.#state.fail(error);
    this.#file.discard();
    this.#upload.fail();
    this.#targets.budget.release(this.#file);
    this.#lease.abort();
    this.#targets.onFailure(this.#inode, error);
    if (this.draft.kind === undefined) return;
    // When out of space, discard the partial content instead of keeping it under another name.
    const outcome = isOutOfSpace(error) ? "discarded" : "interrupted";
    this.#abortingDraft = this.#commits.endDraft(outcome).catch(() => undefined);
    this.#targets.cleanup.inBackground(this.#abortingDraft);
  }

  async #onTransferError(error: unknown): Promise<void> {
    this.lose(toWeirError(error, `Cannot write inode ${this.#inode}`));
    // When out of space, wait for the failed overwrite to be rolled back, so that the file has
    // its old content again by the time the caller sees the error.
    if (isOutOfSpace(error)) await this.#abortingDraft;
  }
}

function isOutOfSpace(error: unknown): boolean {
  return hasCode(error, "NoSpace", "QuotaExceeded");
}
