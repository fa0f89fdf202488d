/**
 * What this client writes to one file, for all handles of the file: takes the write lease at the first write, appends
 * all bytes to a block file on a chain of workers, whatever their place in the file, and publishes them by commits.
 *
 * Invariants
 * 1. Lease, transfer, commit and truncation run one at a time. Writes only append to the log, which needs the lease but
 *    waits for nothing else, until the log is full.
 * 2. A file that a job makes is whole before a part of it is changed: with the change nobody could make the rest again.
 * 3. After a failure nothing more is taken and all handles get the error: what was not committed is gone as a whole.
 */
import { hasCode, toWeirError, WeirError, withOutcomeUnknown } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { ClientCommand } from "../../rpc/protocol/client-commands.ts";
import { isMemoryOnly } from "../../rpc/protocol/durability.ts";
import type { FileStatus, Timestamp } from "../../rpc/protocol/namespace.ts";
import { laterOf } from "../../rpc/posix/relatime.ts";
import { BlockFileUpload } from "./block-file-upload.ts";
import { Draft, type DraftOutcome } from "./draft.ts";
import type { Loan } from "../file-system.ts";
import { overlaid } from "../files/pending-overlay.ts";
import { PendingExtents } from "./pending-extents.ts";
import { untilFree } from "../retry-while-busy.ts";
import { type Changed, type Lease, WriteLease } from "./lease.ts";
import { WriteLog } from "./log.ts";
import type { WriteTargets } from "./targets.ts";

const chunkBytes = 1024 * 1024;
/** With this part of its share of memory a writer begins to commit, and has the rest for what comes until the masters answer. */
const commitAheadPart = 2 / 3;
/** How long bytes wait to be committed although nobody asks: a log that is never flushed is read by others, too, and kept. */
const uncommittedLimitMs = 5000;
/** Pieces of one commit: each is a row or two of the masters' state, which serve nobody else while they write them. */
const pendingPiecesLimit = 500;
/** For how long others who waited to write count as those who will. */
const recalledMs = 10_000;

type Commit = Extract<ClientCommand, { kind: "commit" }>;

export interface FlushOptions {
  readonly release: boolean;
  readonly sync: boolean;
  readonly endDraft?: DraftOutcome | undefined;
}

export interface TruncateOptions {
  /** Takes the write lease in the same entry. */
  readonly lease?: boolean;
  /** Token of the handle that truncates. Emptying the file starts a draft that it holds. */
  readonly holder?: object | undefined;
}

export class InodeWriter {
  readonly draft: Draft;
  readonly #targets: WriteTargets;
  readonly #inode: InodeId;
  /** As the caller wants it; undefined: as a policy or the configuration has it. */
  readonly #wantedWriteReplicas: number | undefined;
  readonly #log = new WriteLog();
  readonly #lease: WriteLease;
  readonly #upload: BlockFileUpload;
  #pending = new PendingExtents();
  /** Since when there are some; monotonic. */
  #pendingSinceMs = 0;
  /** Pieces of the commit that is in flight: older than those of `#pending`. */
  #committing: PendingExtents | undefined;
  #status: FileStatus;
  /** What the answer that gave the last lease said. */
  #policy: Pick<FileStatus, "writeReplicas" | "strictWriteReplicas">;
  #size: number;
  /** Set behind the last write, whose commit would put its own time over it. It goes with one commit: others may set theirs then. */
  #mtime: Timestamp | undefined;
  /** A commit that ends the lease is in flight: writes wait for the next one. */
  #ending = false;
  /** Nothing of what was in the file is wanted. */
  #isEmptied = false;
  #queue: Promise<unknown> = Promise.resolve();
  #pumping: Promise<void> | undefined;
  #committingAhead: Promise<void> | undefined;
  /** The latest write that waits for commits; later ones queue behind it. */
  #throttled: Promise<void> | undefined;
  /** Bytes of the writes that wait for the lease. */
  #leasingBytes = 0;
  #failure: WeirError | undefined;
  #abortingDraft: Promise<void> | undefined;
  /** Wall time of the last write: what `stat` shows until the commit has the masters' own, and for good where it was shown. */
  #writtenAt: Timestamp = { sec: 0, nsec: 0 };
  #isSeen = false;
  /** What others wrote, or this client before, may not be on disk. */
  #isBaseUnsynced: boolean;
  /** When others last waited to write, or might have; monotonic. */
  #recalledMs = Number.NEGATIVE_INFINITY;

  constructor(
    targets: WriteTargets,
    status: FileStatus,
    options: { writeReplicas?: number | undefined; lease?: Lease | undefined } = {},
  ) {
    const { inode } = status;
    this.#targets = targets;
    this.#inode = inode;
    this.#status = status;
    this.#size = status.size;
    this.#policy = status;
    this.#isBaseUnsynced = this.#mayBeUnsynced(status);
    this.#wantedWriteReplicas = options.writeReplicas;
    this.draft = new Draft(inode, targets.session);
    const lease = new WriteLease(inode, targets, {
      requiredSession: () => this.draft.requiredSession,
      held: options.lease,
      onTaken: (taken) => {
        this.#policy = taken;
        this.#lookAtBase(taken);
        this.#status = taken;
        this.#size = taken.size;
        // Before anything is written: what is read beside that is of this version.
        targets.onLeased(taken);
      },
      onIdle: () => this.recall(),
      onWatch: () => this.#commitOld(),
    });
    const writeReplicas = () => this.#writeReplicas;
    const isStrict = () => this.#policy.strictWriteReplicas ?? targets.strictWriteReplicas;
    this.#lease = lease;
    this.#upload = new BlockFileUpload({
      ...{ inode, targets, log: this.#log, lease },
      writeReplicas,
      isStrict,
      isMemoryOnly: () => isMemoryOnly(this.#status),
    });
  }

  /**
   * The state of the file as its writer sees it, to be shown: programs take a file whose times move without a write for one that
   * others changed, so the commit has what is told here.
   */
  show(): FileStatus {
    if (!this.dirty) return this.#status;
    this.#isSeen = true;
    const mtime = this.#mtime ?? this.#writtenAt;
    const ctime = laterOf(this.#status.ctime, this.#writtenAt);
    // Uncommitted bytes may have filled holes, or made some behind the former end.
    const dataBytes = this.#status.size - (this.#status.holes ?? 0) + this.#upload.unpublishedBytes;
    const holes = dataBytes < this.#size ? this.#size - dataBytes : undefined;
    return { ...this.#status, mtime, ctime, size: this.#size, holes };
  }

  get size(): number {
    return this.#size;
  }

  /** The version that lies below what is written. */
  get base(): FileStatus {
    return this.#status;
  }

  /** Whether anything is written that is not committed. */
  get dirty(): boolean {
    return this.#pending.count > 0 || (this.#committing?.count ?? 0) > 0;
  }

  /** Whether the file is still ours in some way: it has data or holds the lease. */
  get busy(): boolean {
    return this.dirty || this.#lease.held !== undefined;
  }

  /** Whether all of the file is as durable as fsync promises, after a `flush` with `sync`. */
  get isSynced(): boolean {
    return !this.#isBaseUnsynced && !this.#upload.hasUnsynced;
  }

  /** All of a version is on disk that this writer had let go. */
  synced(version: number): void {
    if (version !== this.#status.version) return;
    this.#isBaseUnsynced = false;
    this.#upload.settleLeft();
  }

  /** Appends to the log; resolves when there is room for more. `offset` undefined: at the end of the file. */
  async write(offset: number | undefined, data: Uint8Array, loan?: Loan): Promise<void> {
    if (this.#throttled === undefined && this.#fits(data.length))
      return this.#append(offset, data, loan);
    const run = () => this.#writeInParts(offset, data, loan);
    const writing = (this.#throttled = (this.#throttled ?? Promise.resolve()).then(run, run));
    try {
      await writing;
    } finally {
      if (this.#throttled === writing) this.#throttled = undefined;
    }
  }

  /** Whether the next commit still fits into the tiers with `bytes` more. */
  #fits(bytes: number): boolean {
    const heldBytes = this.#upload.unpublishedBytes + this.#leasingBytes;
    return heldBytes + bytes <= this.#targets.budget.commitBytes;
  }

  /** Splits a write only if it is too large for one commit. */
  async #writeInParts(offset: number | undefined, data: Uint8Array, loan?: Loan): Promise<void> {
    const { budget } = this.#targets;
    await budget.refresh();
    for (let done = 0; done < data.length; ) {
      const part = data.subarray(done, done + budget.commitBytes);
      if (!this.#fits(part.length)) await this.#committingAhead;
      if (!this.#fits(part.length)) await this.#commitPending();
      const isWhole = part.length === data.length;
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
        await this.#inTurn(async () => {
          if (this.#lease.held !== undefined) return;
          await this.#makeWhole();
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
    this.#lease.used();
    const wallMs = Math.floor(this.#targets.clock.wallMs());
    const now = { sec: Math.floor(wallMs / 1000), nsec: (wallMs % 1000) * 1_000_000 };
    // The masters' clock may be ahead of ours.
    this.#writtenAt = laterOf(this.#status.ctime, now);
    this.#isSeen = false;
    if (this.#upload.unsentBytes >= chunkBytes) this.#pump();
    this.#targets.budget.hold(this);
    const filled = this.#upload.unpublishedBytes / this.#targets.budget.shareBytes;
    if (filled > commitAheadPart) this.#commitAhead();
    const isCommitting = this.#committingAhead !== undefined;
    if (this.#pending.count > pendingPiecesLimit) await this.#commitPending();
    else if (filled > 1) await this.#committingAhead;
    else if (this.#upload.isBehind({ isCommitting })) await this.#pumping;
    this.#throwFailure();
  }

  /**
   * Copies what is written and not committed to where it belongs in `target`, which stands for the file from `offset`
   * on, and answers what it did not cover.
   */
  overlay(target: Uint8Array, offset: number): { offset: number; length: number }[] {
    return overlaid(target, offset, { layers: [this.#pending, this.#committing], log: this.#log });
  }

  /** The commit that runs in the background, if there is one: it would set its times over those that are set now. Never rejects. */
  get committingAhead(): Promise<void> | undefined {
    return this.#committingAhead;
  }

  /** The next commit sets this modification time, unless there is a later write. */
  setModified(mtime: Timestamp): void {
    this.#mtime = mtime;
  }

  /**
   * Publishes all that was written before. `release` ends the lease, so that the write type takes effect; `sync` puts
   * the bytes on disk if possible (see `isSynced`). `endDraft` ends the file's draft with that outcome.
   */
  async flush(options: FlushOptions): Promise<void> {
    this.#throwFailure();
    if (this.#throttled !== undefined) await this.#throttled.catch(() => undefined);
    await this.#exclusively(async () => {
      this.draft.check();
      await this.#commit(options);
      if (options.endDraft !== undefined) await this.#endDraft(options.endDraft);
    });
    this.#throwFailure();
  }

  /** Publishes what others are to see next. Where they take turns in writing they get the lease with it. */
  async publish(): Promise<void> {
    const release = this.#targets.clock.monotonicMs() - this.#recalledMs < recalledMs;
    if (this.dirty || (release && this.busy)) await this.flush({ release, sync: false });
  }

  /** Changes the size, after publishing earlier writes. */
  async truncate(size: number, options: TruncateOptions = {}): Promise<void> {
    const holder = size === 0 ? options.holder : undefined;
    // Before waiting: a handle that closes meanwhile must not complete the emptied file.
    if (holder !== undefined) this.draft.holders.add(holder);
    const send = async () => {
      const leasing = options.lease === true && this.#lease.held === undefined;
      const draft = holder === undefined ? undefined : true;
      const changed = leasing
        ? await this.#leaseAndTruncate(size, draft)
        : await this.#truncateAlone(size, draft);
      const kind = changed.status?.draft;
      const session = this.#targets.session.current;
      if (holder && kind && session) this.draft.begin(session, kind, holder);
      return changed;
    };
    await this.#change(send, { replacesAll: size === 0 });
    if (size === 0) this.#isEmptied = true;
  }

  /** Makes the file at least `size` bytes long, whatever others have appended by now; publishes what was written before. */
  async extend(size: number): Promise<void> {
    this.#throwFailure();
    if (this.#lease.held !== undefined && !this.#ending && size <= this.#size) return;
    await this.#change(async () => {
      // Nobody else makes it longer from then on.
      if (this.#lease.held === undefined) await this.#lease.take();
      return this.#size < size ? this.#truncateAlone(size) : undefined;
    });
  }

  /** Makes a hole of the bytes [from, to), after publishing what was written before. */
  async punch(from: number, to: number): Promise<void> {
    const command = { kind: "punch", inode: this.#inode, from, to } as const;
    const operation = `Cannot make a hole in inode ${String(this.#inode)}`;
    await this.#change(async () => {
      // Apart from it: of what is done in part nothing is to be taken back.
      if (this.#lease.held === undefined) await this.#lease.take();
      return this.#targets.session.execute(command, operation);
    });
  }

  /** Changes what is published, by a command that does not go with others; by none where `send` answers nothing. */
  async #change(
    send: () => Promise<Changed | undefined>,
    { replacesAll = false }: { readonly replacesAll?: boolean } = {},
  ): Promise<void> {
    this.#throwFailure();
    if (this.dirty) await this.flush({ release: false, sync: false });
    if (this.#lease.held === undefined && !replacesAll) await this.#makeWhole();
    await this.#inTurn(async () => {
      const wasHeld = this.#lease.held !== undefined;
      const changed = await untilFree(this.#targets, send);
      if (changed === undefined) return;
      if (!this.dirty) this.#mtime = undefined;
      const { status, ...at } = changed;
      const fresh = status ?? (await this.#targets.getStatus(this.#inode));
      // Others may have written before it.
      if (!wasHeld) this.#lookAtBase(fresh);
      this.#status = fresh;
      // What was written meanwhile comes after the cut.
      this.#size = Math.max(fresh.size, this.#pending.end);
      if (fresh.size === 0) this.synced(fresh.version);
      // At the same size it makes no version: a new one may be another's.
      this.#targets.onCommitted(fresh, at, fresh.version);
    });
  }

  /** The file's attributes changed by a command of this client. */
  refresh(status: FileStatus): void {
    if (status.version < this.#status.version) return;
    this.#lookAtBase(status);
    this.#status = status;
  }

  /** The next version is made of this one, which may be another's. */
  #lookAtBase(status: FileStatus): void {
    if (status.version === this.#status.version) return;
    this.#isBaseUnsynced = this.#mayBeUnsynced(status);
  }

  /** Another session waits, or might without our hearing of it: publishes what is written and lets the lease go. */
  recall(): void {
    this.#recalledMs = this.#targets.clock.monotonicMs();
    if (this.#lease.held === undefined || this.#failure !== undefined) return;
    void this.#exclusively(() => this.#commit({ release: true, sync: false }));
  }

  /** What is written and not published is not to be any more. */
  lose(error: WeirError): void {
    if (this.#failure === undefined) this.#fail(error);
  }

  /** Lets go of timers; nothing is published. */
  abandon(): void {
    this.#lease.unwatch();
    this.#targets.budget.letGo(this);
    this.#upload.abandon();
  }

  #commitOld(): void {
    const ageMs = this.#targets.clock.monotonicMs() - this.#pendingSinceMs;
    if (this.#pending.count === 0 || ageMs < uncommittedLimitMs) return;
    void this.#exclusively(() => this.#commit({ release: false, sync: false }));
  }

  get #writeReplicas(): number {
    // Also of what goes to the store at once: a large file is committed in parts, and must not lose one of them on the way there.
    return (
      this.#wantedWriteReplicas ?? this.#policy.writeReplicas ?? this.#targets.defaultWriteReplicas
    );
  }

  #mayBeUnsynced({ size, persistence, version }: FileStatus): boolean {
    return (
      size > 0 && persistence !== "persisted" && !this.#targets.synced.has(this.#inode, version)
    );
  }

  /** A commit is done that made `version` of `before`. */
  #noteSynced(version: number, before: number, options: { sync: boolean; nothing: boolean }): void {
    const { synced } = this.#targets;
    const wasSynced = options.nothing && synced.has(this.#inode, before);
    if (this.isSynced && (options.sync || wasSynced)) synced.note(this.#inode, version);
  }

  #throwFailure(): void {
    if (this.#failure !== undefined) throw this.#failure;
  }

  /** Runs `task` after all tasks before it. */
  #inTurn(task: () => Promise<void>): Promise<void> {
    const run = this.#queue.then(task);
    this.#queue = run.catch(() => undefined);
    return run;
  }

  /** As `#inTurn`, for what moves data: what it throws ends the writer. */
  #exclusively(task: () => Promise<void>): Promise<void> {
    return this.#inTurn(async () => {
      if (this.#failure !== undefined) return;
      try {
        await task();
      } catch (error) {
        this.#fail(toWeirError(error, `Cannot write inode ${String(this.#inode)}`));
        // The caller finds the old content back as soon as it sees the error.
        if (isOutOfSpace(error)) await this.#abortingDraft;
      }
    });
  }

  #fail(error: WeirError): void {
    this.#failure = error;
    this.#pending.clear();
    this.#committing = undefined;
    this.#upload.fail();
    this.#targets.budget.letGo(this);
    this.#lease.giveUp();
    this.#targets.onFailure(this.#inode, error);
    if (this.draft.kind === undefined) return;
    // A copy of the partial content would go on occupying the space that has run out.
    const outcome = isOutOfSpace(error) ? "discarded" : "interrupted";
    this.#abortingDraft = this.#endDraft(outcome).catch(() => undefined);
    this.#targets.inBackground(this.#abortingDraft);
  }

  async #endDraft(outcome: DraftOutcome): Promise<void> {
    const ended = await this.draft.end(outcome, this.#status.version);
    if (ended?.status === undefined) return;
    const { status, ...at } = ended;
    this.refresh(status);
    this.#targets.onCommitted(status, at, status.version);
  }

  async #makeWhole(): Promise<void> {
    const isDerived = this.#status.lineageId !== undefined;
    if (isDerived && !this.#isEmptied) await this.#targets.makeWhole(this.#inode);
  }

  #truncateAlone(size: number, draft?: true): Promise<Changed> {
    const command = { kind: "truncate", inode: this.#inode, size, draft } as const;
    const session = this.draft.requiredSession;
    return this.#targets.session.execute(command, this.#truncating(size), { session });
  }

  async #leaseAndTruncate(size: number, draft?: true): Promise<Changed> {
    const command = { kind: "truncate", inode: this.#inode, size, draft } as const;
    const { leased, changed } = await this.#lease.takeWith(command, this.#truncating(size));
    this.#policy = leased.status ?? {};
    return changed;
  }

  #truncating(size: number): string {
    return `Cannot truncate inode ${String(this.#inode)} to ${String(size)} bytes`;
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

  /** Makes room in the log, in the background. */
  #commitAhead(): void {
    const commit = () => this.#commit({ release: false, sync: false });
    this.#committingAhead ??= this.#exclusively(commit).finally(() => {
      this.#committingAhead = undefined;
    });
  }

  async #commit(options: { release: boolean; sync: boolean }): Promise<void> {
    if (this.#lease.held === undefined) return;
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
    this.#pending = new PendingExtents();
    this.#committing = batch;
    this.#ending = options.release;
    try {
      const { release } = options;
      // Commits survive a power loss. One whose data did not would damage a file that was fsynced.
      const staysDurable = this.#targets.synced.hasAny(this.#inode) && !isMemoryOnly(this.#status);
      const sync = options.sync || staysDurable;
      const { status, ...at } = nothing
        ? await this.#sendCommit({ size, mtime, release, extents: [], holders: [] })
        : await this.#upload.publish(
            batch.pieces,
            { to: target, sync, isLast: release },
            (extents, holders) =>
              this.#sendCommit({
                size,
                mtime,
                release,
                extents,
                holders,
                wanted: this.#writeReplicas,
              }),
          );
      this.#committing = undefined;
      if (this.#mtime === mtime && !this.dirty) this.#mtime = undefined;
      this.#upload.published(target);
      if (this.#upload.unpublishedBytes === 0) this.#targets.budget.letGo(this);
      const fresh = status ?? (await this.#targets.getStatus(this.#inode));
      const { version } = this.#status;
      this.#status = fresh;
      this.draft.update(fresh);
      if (this.#pending.count === 0) this.#size = fresh.size;
      this.#targets.onCommitted(fresh, at, version);
      this.#noteSynced(fresh.version, version, { sync, nothing });
      if (release) {
        this.#lease.ended();
        this.#upload.end();
      } else this.#upload.leaveIfLong(fresh.size);
    } finally {
      this.#ending = false;
    }
  }

  async #sendCommit(
    changes: Omit<Commit, "kind" | "inode" | "writeId" | "baseVersion">,
  ): Promise<Changed> {
    const { session, writeId } = this.#lease.held!;
    const command: Commit = {
      ...{ kind: "commit", inode: this.#inode, writeId },
      baseVersion: this.#status.version,
      ...changes,
      // The program runs on beside a commit in the background, and may look while it is in flight.
      seenAt: this.#isSeen || this.#committingAhead !== undefined ? this.#writtenAt : undefined,
    };
    const operation = `Cannot commit inode ${String(this.#inode)}`;
    let mayBeInPart = false;
    const send = async () => {
      try {
        return await this.#targets.session.execute(command, operation, { session });
      } catch (error) {
        // One over very many extents is done in parts, and asked for again after each.
        mayBeInPart ||= hasCode(error, "Busy") && changes.extents.length > 0;
        throw error;
      }
    };
    try {
      return await untilFree(this.#targets, send);
    } catch (error) {
      throw mayBeInPart && error instanceof WeirError ? withOutcomeUnknown(error) : error;
    }
  }
}

function isOutOfSpace(error: unknown): boolean {
  return hasCode(error, "NoSpace", "QuotaExceeded");
}
