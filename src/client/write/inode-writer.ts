/**
 * The writer shared by a client's handles of one file. It acquires the write lease at the first
 * write, appends all data to a block file regardless of file offset, and publishes it with commits.
 *
 * Invariants
 * 1. Leasing, upload, commit and truncation run one at a time. Writes only append to an in-memory
 *    log; they wait for the lease and for space in the log, but for nothing else.
 * 2. If the file is a job's output and its data is lost, it is recomputed before being modified in
 *    part. Once modified, it can no longer be recomputed.
 * 3. After a failure, all uncommitted data is dropped, writes are rejected and handles get the
 *    error.
 * 4. Data is synced before the commit that refers to it, so a power loss at any moment leaves a
 *    committed version whole. `#staysDurable` and `#mustSpill` have the exceptions.
 */
import { assert } from "../../lib/assert.ts";
import { hasCode, toWeirError, WeirError, withOutcomeUnknown } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import { maxObjectBytes, maxPortableObjectBytes } from "../../lib/s3-limits.ts";
import type { ClientCommand } from "../../rpc/protocol/client-commands.ts";
import { isMemoryOnly, isSyncedByClose, prefersDisk } from "../../rpc/protocol/durability.ts";
import type { FileStatus, Timestamp } from "../../rpc/protocol/namespace.ts";
import { timeOfChange } from "../../rpc/inode-rules/change-times.ts";
import { laterOf, timestampAt } from "../../rpc/inode-rules/relatime.ts";
import { BlockFileUpload } from "./block-file-upload.ts";
import { Draft, type DraftOutcome, revertTruncation } from "./draft.ts";
import type { Loan } from "../file-system.ts";
import { overlaid, PendingExtents } from "./pending-extents.ts";
import type { Executed } from "../session/session.ts";
import { retryWhileBusy } from "../retry-while-busy.ts";
import { type Changed, type Lease, WriteLease } from "./lease.ts";
import { WriteLog } from "./log.ts";
import type { WriteTargets } from "./targets.ts";

/** A background commit starts when a writer has filled this fraction of its buffer allowance. */
const commitAheadPart = 2 / 3;
/** Maximum age of uncommitted data, so that files that are never flushed still become visible. */
const uncommittedLimitMs = 5000;
/** Maximum number of written ranges per commit. Applying a larger one would stall the masters. */
const pendingPiecesLimit = 500;
/** How long a file counts as contended after another client has asked for its write lease. */
const recalledMs = 10_000;

type Commit = Extract<ClientCommand, { kind: "commit" }>;

export interface FlushOptions {
  readonly release: boolean;
  readonly sync: boolean;
  readonly endDraft?: DraftOutcome | undefined;
  /** The program may open the file again at once, so a spare lease can pay off. */
  readonly mayReopen?: boolean;
  /** The flush stands for a close(2) of a descriptor that has written. */
  readonly closes?: boolean;
}

export interface TruncateOptions {
  /** Also acquires the write lease, atomically with the truncation. */
  readonly lease?: boolean;
  /**
   * The handle that truncates. If `size` is 0, write-back is deferred until this handle has
   * finished writing the new content.
   */
  readonly holder?: object | undefined;
  /** The file as that handle has seen it. */
  readonly opened?: FileStatus;
}

type TruncateFlags = Pick<
  Extract<ClientCommand, { kind: "truncate" }>,
  "draft" | "movedIndex" | "allocates"
>;

interface WriterOptions {
  readonly writeReplicas?: number | undefined;
  readonly lease?: Lease | undefined;
  /** Set for a part of a multipart upload, whose block files belong to the upload's file. */
  readonly blockFileInode?: InodeId | undefined;
}

export class InodeWriter {
  readonly draft: Draft;
  readonly #targets: WriteTargets;
  readonly #inode: InodeId;
  /** The caller's replica count; undefined to use the path policy or the configuration. */
  readonly #requestedReplicas: number | undefined;
  readonly #isPart: boolean;
  readonly #log = new WriteLog();
  readonly #lease: WriteLease;
  readonly #upload: BlockFileUpload;
  #pending = new PendingExtents();
  /** Monotonic time of the oldest pending write. */
  #pendingSinceMs = 0;
  /** The written ranges that are being committed. `#pending` has the writes made since. */
  #committing: PendingExtents | undefined;
  #status: FileStatus;
  /** The replication policy returned with the last lease. */
  #policy: Pick<FileStatus, "writeReplicas" | "strictWriteReplicas">;
  #size: number;
  /**
   * An mtime set explicitly after the last write. It is sent with the next commit, which would
   * otherwise overwrite it.
   */
  #mtime: Timestamp | undefined;
  /** True while a commit that releases the lease is in flight. New writes wait for a new lease. */
  #ending = false;
  /**
   * Set once the file is truncated to zero. Lost content then need not be recomputed before a
   * write.
   */
  #isEmptied = false;
  #queue: Promise<unknown> = Promise.resolve();
  #pumping: Promise<void> | undefined;
  #committingAhead: Promise<void> | undefined;
  /** The last write that is blocked until a commit makes space. Later writes queue behind it. */
  #throttled: Promise<void> | undefined;
  /** Total size of the writes that are waiting for the write lease. */
  #leasingBytes = 0;
  #failure: WeirError | undefined;
  /** A write was split over several commits, so a failure may leave a part of it applied. */
  #hasSplitWrite = false;
  #abortingDraft: Promise<void> | undefined;
  /** Wall time of the last write. The commit preserves it, since `stat` may have reported it. */
  #writtenAt: Timestamp = { sec: 0, nsec: 0 };
  #syncsEveryCommit = false;
  #spills = false;
  /**
   * Set if the content that the file had before this writer started may not be on disk yet. An
   * fsync must then sync that content too.
   */
  #isBaseUnsynced: boolean;
  /** Set if the file has had content that a close or an fsync may have promised to keep. */
  #hasPromisedData: boolean;
  /** The last version that the masters know to be closed, during an overwrite. */
  #closedVersion = 0;
  /** Monotonic time at which another client last asked, or may have asked, for the write lease. */
  #recalledMs = Number.NEGATIVE_INFINITY;

  constructor(targets: WriteTargets, status: FileStatus, options: WriterOptions = {}) {
    const { inode } = status;
    this.#targets = targets;
    this.#inode = inode;
    this.#status = status;
    this.#size = status.size;
    this.#policy = status;
    this.#isBaseUnsynced = this.#mayBeUnsynced(status);
    this.#hasPromisedData = status.size > 0;
    this.#requestedReplicas = options.writeReplicas;
    this.#isPart = options.blockFileInode !== undefined;
    this.draft = new Draft(inode, targets, () => {
      // A failure is kept, and the next write or close reports it.
      const flushed = this.flush({ release: false, sync: false, endDraft: "complete" });
      targets.cleanup.inBackground(flushed.catch(() => undefined));
    });
    const lease = new WriteLease(inode, targets, {
      requiredSession: () => this.draft.requiredSession,
      held: options.lease,
      onTaken: (taken) => {
        this.#policy = taken;
        this.#checkBaseSynced(taken);
        this.#status = taken;
        this.#size = taken.size;
        // Acquiring the lease may reveal a newer version of the file. Switch open handles to it, so
        // that reads overlay our uncommitted writes on the right content.
        targets.onLeased(taken);
      },
      onIdle: () => this.recall(),
      onWatch: () => this.#commitOld(),
      onPause: () => this.#renew(),
    });
    const writeReplicas = () => this.#writeReplicas;
    const isStrict = () => this.#policy.strictWriteReplicas ?? targets.strictWriteReplicas;
    this.#lease = lease;
    this.#upload = new BlockFileUpload({
      inode,
      targets,
      log: this.#log,
      lease,
      blockFileInode: options.blockFileInode ?? inode,
      writeReplicas,
      isStrict,
      isMemoryOnly: () => isMemoryOnly(this.#status),
      prefersDisk: () =>
        prefersDisk(this.#status, lease.writtenBytes, {
          willSync: this.#staysDurable({ release: false }),
        }),
    });
  }

  /**
   * Returns the status including uncommitted writes. The commit preserves the times reported here,
   * because programs treat a changed timestamp as a modification by another process.
   */
  pendingStatus(): FileStatus {
    if (!this.dirty) return this.#status;
    const mtime = this.#mtime ?? this.#writtenAt;
    const ctime = laterOf(this.#status.ctime, this.#writtenAt);
    // Uncommitted writes may have filled holes, or created some past the old end of the file.
    const dataBytes = this.#status.size - (this.#status.holes ?? 0) + this.#upload.unpublishedBytes;
    const holes = dataBytes < this.#size ? this.#size - dataBytes : undefined;
    return { ...this.#status, mtime, ctime, size: this.#size, holes };
  }

  get size(): number {
    return this.#size;
  }

  /** The file's last committed status, without the pending writes. */
  get base(): FileStatus {
    return this.#status;
  }

  /** Whether there are uncommitted writes. */
  get dirty(): boolean {
    return this.#pending.count > 0 || (this.#committing?.count ?? 0) > 0;
  }

  /** Whether the writer has uncommitted data or holds the lease. */
  get busy(): boolean {
    return this.dirty || this.#lease.held !== undefined;
  }

  /**
   * Whether the whole file is durable, including data from earlier writers. Check this after a
   * `flush` with `sync`, which may not cover all of it.
   */
  get isSynced(): boolean {
    return !this.#isBaseUnsynced && !this.#upload.hasUnsynced;
  }

  /** Whether a close must still wait for the UFS, because no disk has taken some of the writes. */
  get owesSync(): boolean {
    return this.#isSyncedByClose && this.#upload.hasUnsynced;
  }

  /** Implements `OpenOptions.durable`. */
  syncEveryCommit({ spills }: { readonly spills: boolean }): void {
    this.#spills ||= spills;
    this.#syncsEveryCommit = true;
  }

  /** Records that all data of `version` is on disk, including block files closed earlier. */
  synced(version: number): void {
    if (version !== this.#status.version) return;
    this.#isBaseUnsynced = false;
    this.#upload.markSealedSynced();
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
    this.#requirePossibleSize(end);
    const limit = this.#size > maxPortableObjectBytes ? maxObjectBytes : maxPortableObjectBytes;
    if (end > limit && this.#size <= limit) await this.extend(end, {});
    this.#lease.isMidWrite = mayContinue;
    this.draft.countWrite(data.length);
    if (this.#throttled === undefined && this.#fits(data.length))
      return this.#append(offset, data, loan);
    const run = () => this.#writeInParts(offset, data, loan);
    const writing = (this.#throttled = (this.#throttled ?? Promise.resolve()).then(run, run));
    try {
      await writing;
    } catch (error) {
      throw this.#hasSplitWrite && error instanceof WeirError ? withOutcomeUnknown(error) : error;
    } finally {
      if (this.#throttled === writing) this.#throttled = undefined;
    }
  }

  /**
   * Returns whether `bytes` more can be buffered without exceeding the size limit of one commit.
   */
  #fits(bytes: number): boolean {
    const heldBytes = this.#upload.unpublishedBytes + this.#leasingBytes;
    return heldBytes + bytes <= this.#targets.budget.commitBytes;
  }

  /** Commits buffered data to make space for a write. Splits the write if it exceeds one commit. */
  async #writeInParts(offset: number | undefined, data: Uint8Array, loan?: Loan): Promise<void> {
    const { budget } = this.#targets;
    await budget.refresh();
    for (let done = 0; done < data.length;) {
      const part = data.subarray(done, done + budget.commitBytes);
      if (!this.#fits(part.length)) await this.#committingAhead;
      if (!this.#fits(part.length)) await this.#commitPending();
      const isWhole = part.length === data.length;
      this.#hasSplitWrite ||= !isWhole;
      await this.#append(
        offset === undefined ? undefined : offset + done,
        part,
        isWhole ? loan : undefined,
      );
      done += part.length;
    }
  }

  async #append(offset: number | undefined, data: Uint8Array, loan?: Loan): Promise<void> {
    while (this.#lease.held === undefined || this.#ending) {
      this.#throwFailure();
      this.#leasingBytes += data.length;
      try {
        await this.#enqueue(async () => {
          if (this.#lease.held !== undefined || this.#failure !== undefined) return;
          await this.#recoverIfDerived();
          await this.#lease.take({ append: offset === undefined });
        });
      } finally {
        this.#leasingBytes -= data.length;
      }
    }
    this.#throwFailure();
    const fileOffset = offset ?? this.#size;
    if (this.#pending.count === 0) this.#pendingSinceMs = this.#targets.clock.monotonicMs();
    this.#pending.insert(fileOffset, data.length, this.#log.append(data, loan));
    this.#size = Math.max(this.#size, fileOffset + data.length);
    this.#mtime = undefined;
    this.#lease.used(data.length);
    const now = timestampAt(this.#targets.clock.wallMs());
    this.#writtenAt = timeOfChange(now, this.#status, { ctime: this.#writtenAt });
    if (this.#upload.hasBatch) this.#pump();
    this.#targets.budget.hold(this);
    const filled = this.#upload.unpublishedBytes / this.#upload.allowedBytes;
    if (filled > commitAheadPart) this.#commitAhead();
    const isCommitting = this.#committingAhead !== undefined;
    if (this.#pending.count > pendingPiecesLimit) await this.#commitPending();
    else if (filled > 1) await this.#committingAhead;
    else if (this.#upload.isBehind({ isCommitting })) await this.#pumping;
    this.#throwFailure();
  }

  /** Copies uncommitted data at file `offset` into `target`. Returns the uncovered ranges. */
  overlay(target: Uint8Array, offset: number): { offset: number; length: number }[] {
    return overlaid(target, offset, { layers: [this.#pending, this.#committing], log: this.#log });
  }

  /**
   * The running background commit, which never rejects. Await it before changing attributes, so
   * that the masters apply the earlier writes first, in the program's order.
   */
  get committingAhead(): Promise<void> | undefined {
    return this.#committingAhead;
  }

  /**
   * Runs `send`, which sets the mtime, while no commit is in flight. The commit of earlier writes
   * then keeps that mtime, unless there is a later write.
   */
  setModified<T extends Pick<Changed, "status">>(send: () => Promise<T>): Promise<T> {
    return this.#enqueue(async () => {
      const changed = await send();
      if (this.dirty) this.#mtime = changed.status?.mtime;
      return changed;
    });
  }

  /**
   * Sets the mtime and ctime that the pending writes will be committed with. Used when `stat` has
   * already reported these times, so that the commit does not appear to modify the file again.
   */
  keepTimes({ mtime, ctime }: Pick<FileStatus, "mtime" | "ctime">): void {
    this.#mtime = mtime;
    this.#writtenAt = ctime;
  }

  /**
   * Commits all earlier writes. `release` also gives up the write lease, which allows write-back.
   * `sync` puts the bytes on disk if possible (see `isSynced`). `endDraft` tells the masters
   * whether the writing of a new or overwritten file was completed or abandoned.
   */
  async flush(options: FlushOptions): Promise<void> {
    this.#throwFailure();
    if (this.#throttled !== undefined) await this.#throttled.catch(() => undefined);
    await this.#exclusively(async () => {
      this.draft.check();
      const { end } = this.#log;
      const closes = options.closes === true && this.#mustReportClose;
      // A writer that was idle has given up its lease, and only a commit can report the close.
      if (closes && this.#lease.held === undefined) await this.#lease.take();
      await this.#commit({ ...options, closes });
      if (closes) this.#closedVersion = this.#status.version;
      if (options.release || options.sync) this.#hasPromisedData ||= this.#size > 0;
      const laterBytes = this.#log.end - end;
      assert(this.#upload.unpublishedBytes <= laterBytes, "a flush leaves a write uncommitted");
      if (options.endDraft !== undefined) await this.#endDraft(options.endDraft);
    });
    this.#throwFailure();
  }

  get #mustReportClose(): boolean {
    if (this.draft.kind !== "overwrite" || this.#targets.session.clusterVersion < 18) return false;
    return this.busy || this.#closedVersion !== this.#status.version;
  }

  /**
   * Commits pending writes. Also releases the lease if another client has recently asked for it.
   */
  async publish(): Promise<void> {
    const release = this.#targets.clock.monotonicMs() - this.#recalledMs < recalledMs;
    if (this.dirty || (release && this.busy)) await this.flush({ release, sync: false });
  }

  /** Commits earlier writes, then changes the file's size. */
  async truncate(size: number, options: TruncateOptions = {}): Promise<void> {
    this.#requirePossibleSize(size);
    const holder = size === 0 ? options.holder : undefined;
    // Register this handle as overwriting the file before any await. Otherwise closing another
    // handle could mark the overwrite as finished, and the empty file would be written back.
    if (holder !== undefined) this.draft.holders.add(holder);
    const movedIndex = options.opened && (options.opened.movedIndex ?? 0);
    const send = async () => {
      const leasing = options.lease === true && this.#lease.held === undefined;
      const draft = holder === undefined ? undefined : true;
      const flags = { draft, movedIndex };
      const sent = leasing ? this.#leaseAndTruncate(size, flags) : this.#sendTruncate(size, flags);
      const changed = await sent.catch((thrown: unknown) => {
        const error = toWeirError(thrown, this.#truncating(size));
        // The masters may have emptied the file and begun a draft, while the program sees a failed
        // call and will write nothing. Restore the old content, and let no write build on it.
        if (draft && error.outcome === "unknown") {
          this.lose(error);
          void revertTruncation(this.#inode, this.#targets);
        }
        throw thrown;
      });
      const kind = changed.status?.draft;
      const session = this.#targets.session.current;
      if (holder && kind && session) this.draft.begin(session, kind, holder);
      return changed;
    };
    await this.#change(send, { replacesAll: size === 0 }).catch((error: unknown) => {
      if (holder !== undefined && this.draft.kind === undefined) this.draft.holders.delete(holder);
      throw error;
    });
    if (size === 0) this.#isEmptied = true;
  }

  /** Commits earlier writes and grows the file to at least `size` bytes. Never shrinks it. */
  async extend(size: number, flags: TruncateFlags = { allocates: true }): Promise<void> {
    this.#throwFailure();
    this.#requirePossibleSize(size);
    if (this.#lease.held !== undefined && !this.#ending && size <= this.#size) return;
    await this.#change(async () => {
      // Take the write lease before checking the size. Otherwise another client could append in
      // between, and the truncation would cut off its data.
      if (this.#lease.held === undefined) await this.#lease.take();
      return this.#size < size ? this.#sendTruncate(size, flags) : undefined;
    });
  }

  /** Commits earlier writes and punches a hole at [from, to). */
  async punch(from: number, to: number): Promise<void> {
    this.#requirePossibleSize(to);
    const command = { kind: "punch", inode: this.#inode, from, to } as const;
    const operation = `Cannot punch a hole in inode ${this.#inode}`;
    await this.#change(async () => {
      // Take the lease in a separate request. A large punch is applied in steps, and in an atomic
      // batch with the lease each unfinished step would be rolled back.
      if (this.#lease.held === undefined) await this.#lease.take();
      return this.#targets.session.execute(command, operation);
    });
  }

  /**
   * Commits earlier writes, then calls `send` to truncate, extend or punch the file. `send` returns
   * undefined if there was nothing to do.
   */
  async #change(
    send: () => Promise<Changed | undefined>,
    { replacesAll = false }: { readonly replacesAll?: boolean } = {},
  ): Promise<void> {
    this.#throwFailure();
    if (this.dirty) await this.flush({ release: false, sync: false });
    if (this.#lease.held === undefined && !replacesAll) await this.#recoverIfDerived();
    await this.#enqueue(async () => {
      this.#throwFailure();
      const wasHeld = this.#lease.held !== undefined;
      // The command would outdate the status of a spare lease.
      await this.#targets.spares?.release(this.#inode);
      const changed = await retryWhileBusy(this.#targets, () => {
        this.#targets.cleanup.requireNoRollback(this.#inode);
        return send();
      });
      if (changed === undefined) return;
      if (!this.dirty) this.#mtime = undefined;
      const { status, ...at } = changed;
      const fresh = status ?? (await this.#targets.fetchStatus(this.#inode));
      // If we did not hold the lease, other clients may have written before this command, so check
      // again whether the file's existing data is on disk.
      if (!wasHeld) this.#checkBaseSynced(fresh);
      const resizedFrom = fresh.size === this.#status.size ? undefined : this.#status.version;
      this.#status = fresh;
      // Writes buffered while the command was in flight apply after it, so they can extend the new
      // size.
      this.#size = Math.max(fresh.size, this.#pending.end);
      if (fresh.size === 0) this.synced(fresh.version);
      // Pass the new version as the previous one too, so that it is not recorded as written by this
      // client. If the command was a no-op, that version may be another client's.
      this.#targets.onCommitted(fresh, at, fresh.version, resizedFrom);
    });
  }

  /** Updates the cached committed status after this client changed the file's attributes. */
  refresh(status: FileStatus): void {
    if (status.version < this.#status.version) return;
    this.#checkBaseSynced(status);
    this.#status = status;
  }

  /**
   * If the file's version has changed, rechecks whether its committed data is known to be on disk.
   */
  #checkBaseSynced(status: FileStatus): void {
    if (status.version === this.#status.version) return;
    this.#isBaseUnsynced = this.#mayBeUnsynced(status);
    this.#hasPromisedData ||= status.size > 0;
  }

  /**
   * Called when a create has opened the file again and acquired its lease. A writer that does not
   * know of the lease would neither answer a recall nor release it.
   */
  learnLease(): void {
    this.#enqueue(async () => {
      if (this.#lease.held === undefined && this.#failure === undefined) await this.#lease.take();
    }).catch(() => undefined);
  }

  /** Releases the lease at the end of this writer's turn, because another session waits for it. */
  onRecalled(): void {
    this.#recalledMs = this.#targets.clock.monotonicMs();
    this.#lease.endTurn();
  }

  /** Commits and releases the lease because another session is, or may be, waiting for it. */
  recall(): void {
    this.#recalledMs = this.#targets.clock.monotonicMs();
    if (this.#lease.held === undefined || this.#failure !== undefined) return;
    void this.#exclusively(() => this.#commit({ release: true, sync: false }));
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
    void this.#exclusively(async () => {
      await this.#commit({ release: false, sync: false });
      if (this.#lease.held !== undefined) await this.#upload.sealAndRenew();
    });
  }

  /** Releases timers and streams without committing. */
  abandon(): void {
    this.#lease.unwatch();
    this.#targets.budget.release(this);
    this.#upload.abandon();
  }

  #commitOld(): void {
    const ageMs = this.#targets.clock.monotonicMs() - this.#pendingSinceMs;
    if (this.#pending.count === 0 || ageMs < uncommittedLimitMs) return;
    void this.#commitPending();
  }

  get #writeReplicas(): number {
    // The write type does not matter here. Even a write-through file needs replicas, because data
    // committed before the close exists only on workers until it is written back.
    return (
      this.#requestedReplicas ?? this.#policy.writeReplicas ?? this.#targets.defaultWriteReplicas
    );
  }

  #mayBeUnsynced({ size, persistence, version }: FileStatus): boolean {
    return (
      size > 0 && persistence !== "persisted" && this.#targets.synced.get(this.#inode) !== version
    );
  }

  /** Records whether `version`, just committed on top of `before`, is entirely on disk. */
  #noteSynced(version: number, before: number, options: { sync: boolean; nothing: boolean }): void {
    const { synced } = this.#targets;
    const wasSynced = options.nothing && synced.get(this.#inode) === before;
    if (this.isSynced && (options.sync || wasSynced)) synced.set(this.#inode, version);
  }

  /** A program can pass offsets of up to 2^63, which no command can express. */
  #requirePossibleSize(size: number): void {
    if (size <= Number.MAX_SAFE_INTEGER) return;
    const reason = `it would have ${size} bytes, expected less than 8 PiB`;
    throw new WeirError("FileTooLarge", `Cannot write inode ${this.#inode}: ${reason}`);
  }

  #throwFailure(): void {
    if (this.#failure !== undefined) throw this.#failure;
  }

  /** Runs `task` after all tasks before it. */
  #enqueue<T>(task: () => Promise<T>): Promise<T> {
    const run = this.#queue.then(task);
    this.#queue = run.catch(() => undefined);
    return run;
  }

  /** Queues a data transfer task. If it throws, the writer fails. */
  #exclusively(task: () => Promise<void>): Promise<void> {
    return this.#enqueue(async () => {
      if (this.#failure !== undefined) return;
      try {
        await task();
      } catch (error) {
        this.lose(toWeirError(error, `Cannot write inode ${this.#inode}`));
        // When out of space, wait for the failed overwrite to be rolled back, so that the file has
        // its old content again by the time the caller sees the error.
        if (isOutOfSpace(error)) await this.#abortingDraft;
      }
    });
  }

  /** Fails the writer and discards its uncommitted data. Only the first error is kept. */
  lose(cause: WeirError): void {
    if (this.#failure !== undefined) return;
    const error = this.#hasSplitWrite ? withOutcomeUnknown(cause) : cause;
    this.#failure = error;
    this.#pending.clear();
    this.#committing = undefined;
    this.#upload.fail();
    this.#targets.budget.release(this);
    this.#lease.abort();
    this.#targets.onFailure(this.#inode, error);
    if (this.draft.kind === undefined) return;
    // When out of space, discard the partial content instead of keeping it under another name.
    const outcome = isOutOfSpace(error) ? "discarded" : "interrupted";
    this.#abortingDraft = this.#endDraft(outcome).catch(() => undefined);
    this.#targets.cleanup.inBackground(this.#abortingDraft);
  }

  async #endDraft(outcome: DraftOutcome): Promise<void> {
    const ended = await this.draft.end(outcome, this.#status.version);
    if (ended?.status === undefined) return;
    const { status, ...at } = ended;
    this.refresh(status);
    this.#targets.onCommitted(status, at, status.version);
  }

  async #recoverIfDerived(): Promise<void> {
    const isDerived = this.#status.lineageId !== undefined;
    if (isDerived && !this.#isEmptied) await this.#targets.recoverIfLost(this.#inode);
  }

  #sendTruncate(size: number, flags?: TruncateFlags): Promise<Changed> {
    const command = { kind: "truncate", inode: this.#inode, size, ...flags } as const;
    const session = this.draft.requiredSession;
    return this.#targets.session.execute(command, this.#truncating(size), { session });
  }

  async #leaseAndTruncate(size: number, flags: TruncateFlags): Promise<Changed> {
    const command = { kind: "truncate", inode: this.#inode, size, ...flags } as const;
    const { leased, changed } = await this.#lease.takeWith(command, this.#truncating(size));
    this.#policy = leased.status ?? {};
    return changed;
  }

  #truncating(size: number): string {
    return `Cannot truncate inode ${this.#inode} to ${size} bytes`;
  }

  /** Sends full chunks in the background. */
  #pump(): void {
    this.#pumping ??= this.#exclusively(() => this.#upload.send(this.#log.end)).finally(() => {
      this.#pumping = undefined;
    });
  }

  #commitPending(): Promise<void> {
    return this.#exclusively(() => this.#commit({ release: false, sync: false }));
  }

  /** Starts a background commit to free space in the write buffer. */
  #commitAhead(): void {
    this.#committingAhead ??= this.#commitPending().finally(() => {
      this.#committingAhead = undefined;
    });
  }

  async #commit(options: FlushOptions): Promise<void> {
    if (this.#lease.held === undefined) return;
    const { session } = this.#lease.held;
    const nothing = this.#pending.count === 0;
    if (nothing && !options.release) {
      if (options.sync) await this.#upload.sync();
      const { version } = this.#status;
      this.#noteSynced(version, version, { sync: options.sync, nothing });
      return;
    }
    const target = this.#log.end;
    const batch = this.#pending;
    const size = this.#size;
    const mtime = this.#mtime;
    const seenAt = this.#writtenAt;
    this.#pending = new PendingExtents();
    this.#committing = batch;
    this.#ending = options.release;
    try {
      const { release } = options;
      const sync = options.sync || this.#staysDurable(options);
      const spills = sync && this.#mustSpill;
      const endsDraft = options.endDraft === "complete" && this.draft.kind !== undefined;
      const wantsSpare = release && options.mayReopen === true && this.#lease.isRepeated;
      const mayBeWhole = options.sync && !this.#syncsEveryCommit && !this.#isLogging(batch);
      const closes = options.closes === true && !endsDraft;
      const common = {
        size,
        mtime,
        release,
        ...(endsDraft && { endsDraft }),
        ...(closes && { closes }),
      };
      const { status, writeId, token, ...at } = nothing
        ? await this.#sendCommit({ ...common, extents: [], holders: [] })
        : await this.#upload.publish(
            batch.pieces,
            { to: target, sync, spills, isLast: release, mayBeWhole },
            (extents, holders, sealOnly) =>
              this.#sendCommit({
                ...common,
                seenAt,
                extents,
                holders,
                wanted: this.#writeReplicas,
                ...(sealOnly && { sealOnly }),
                ...((release ? wantsSpare : this.#upload.isWhole) && { leasesAgain: true }),
              }),
          );
      if (!release && writeId !== undefined) this.#lease.continueAs({ session, writeId, token });
      this.#committing = undefined;
      if (this.#mtime === mtime && !this.dirty) this.#mtime = undefined;
      const isTrimmed = this.#pending.pieces.some(({ logOffset }) => logOffset < target);
      assert(!isTrimmed, "the write log drops uncommitted bytes");
      this.#upload.published(target);
      if (this.#upload.unpublishedBytes === 0) this.#targets.budget.release(this);
      const fresh = status ?? (await this.#targets.fetchStatus(this.#inode));
      const { version } = this.#status;
      this.#status = fresh;
      this.draft.update(fresh);
      if (this.#pending.count === 0) this.#size = fresh.size;
      this.#targets.onCommitted(fresh, at, version);
      this.#noteSynced(fresh.version, version, { sync, nothing });
      if (release) {
        const next = writeId && { session, writeId, token, status: fresh };
        this.#targets.spares?.ended(this.#inode, next);
        this.#lease.ended();
        this.#upload.end();
      } else if (writeId === undefined) this.#upload.sealIfLong(fresh.size);
      else this.#upload.end();
    } finally {
      this.#ending = false;
    }
  }

  /**
   * Returns whether the writes only append to a file that has been synced before. Otherwise a small
   * fsync gets a block file of its own, which a worker stores in a pack much faster than it can sync a
   * growing one. A database overwrites the same pages again, and its journal is soon removed. But a log
   * would keep an extent and a block file for every record.
   */
  #isLogging({ pieces }: PendingExtents): boolean {
    const isAppend = pieces.every(({ fileOffset }) => fileOffset >= this.#status.size);
    return isAppend && this.#targets.synced.has(this.#inode);
  }

  /**
   * Returns whether a commit must sync its data unasked, as it must if a close promises that, or once
   * the file has been fsynced. Otherwise a power loss could leave metadata that points to lost data.
   */
  #staysDurable({ release }: { readonly release: boolean }): boolean {
    if (isMemoryOnly(this.#status)) return false;
    if (this.#targets.synced.has(this.#inode)) return true;
    // An HTTP upload writes an unnamed file, which is synced as a whole before it gets its name. A
    // power loss before then loses nothing that was acknowledged. Its last commit therefore leaves
    // the sync until the block file is closed, when it can share an fsync with others.
    return this.#syncsEveryCommit ? !(release && this.#syncsLater) : this.#isSyncedByClose;
  }

  /**
   * Whether data that no disk accepts goes to the UFS before its commit. A new file endangers nothing,
   * and would be uploaded twice, so its close waits for write-back instead.
   */
  get #mustSpill(): boolean {
    if (this.#syncsEveryCommit) return this.#spills && !this.#syncsLater;
    return this.#isSyncedByClose && (this.#hasPromisedData || this.draft.kind === "overwrite");
  }

  /** Nobody could open a file without a name after a power loss. */
  get #isSyncedByClose(): boolean {
    return this.#status.nlink > 0 && isSyncedByClose(this.#status, this.#targets);
  }

  /** Whether the file will be synced or spilled as a whole. A part has no layout for that. */
  get #syncsLater(): boolean {
    return this.#status.nlink === 0 && !this.#isPart;
  }

  async #sendCommit(
    changes: Omit<Commit, "kind" | "inode" | "writeId" | "baseVersion">,
  ): Promise<Executed<Commit>> {
    const { session, writeId } = this.#lease.held!;
    const command: Commit = {
      kind: "commit",
      inode: this.#inode,
      writeId,
      baseVersion: this.#status.version,
      ...changes,
    };
    const operation = `Cannot commit inode ${this.#inode}`;
    let mayBePartial = false;
    const send = async () => {
      try {
        return await this.#targets.session.execute(command, operation, { session });
      } catch (error) {
        // The masters apply a large commit in parts and return `Busy` after each. If a later
        // attempt fails, some of the data may therefore already be committed.
        mayBePartial ||= hasCode(error, "Busy") && changes.extents.length > 0;
        throw error;
      }
    };
    try {
      return await retryWhileBusy(this.#targets, send);
    } catch (error) {
      throw mayBePartial && error instanceof WeirError ? withOutcomeUnknown(error) : error;
    }
  }
}

function isOutOfSpace(error: unknown): boolean {
  return hasCode(error, "NoSpace", "QuotaExceeded");
}
