/**
 * A file handle.
 *
 * Invariants
 * 1. It writes through the one `InodeWriter` of its `SharedFile`.
 * 2. Each handle reads one version of the file. It switches to this client's commits immediately.
 *    It switches to another client's commit when a read reaches end of file, before this client
 *    writes, and, with `followsEdits`, when that commit shrinks the file or writes in place. A handle
 *    opened with `snapshot` never switches.
 */
import { toWeirError, WeirError, withOutcomeUnknown, undefinedOn } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { FileStatus, WriteType } from "../../rpc/protocol/namespace.ts";
import { layoutWindowBytes } from "../../rpc/protocol/types/layouts.ts";
import type { DraftKind, DraftOutcome } from "../write/draft.ts";
import type { ReadPlan } from "../executor/read-plan.ts";
import { FileReader, type ReadSources } from "./file-reader.ts";
import type {
  FileHandle,
  HandleState,
  Loan,
  LocalFile,
  OpenOptions,
  Planned,
  ReadRange,
} from "../file-system.ts";
import type { SharedFile } from "./shared-file.ts";
import type { FlushOptions } from "../write/commits.ts";
import { InodeWriter } from "../write/inode-writer.ts";
import type { WriteTargets } from "../write/targets.ts";
import { isWriteThrough } from "../write/until-persisted.ts";

/** The parts of the client that a file handle depends on. */
export interface FileHost {
  readonly reads: ReadSources;
  readonly writes: WriteTargets;
  readonly defaultWriteType: WriteType;
  /** Fetches the status from the masters, bypassing the cache. */
  fetchStatus(inode: InodeId): Promise<FileStatus>;
  /** See `InodeMetadata.leasedOrFetchedStatus`. */
  leasedOrFetchedStatus(inode: InodeId): Promise<FileStatus>;
  truncate(inode: InodeId, size: number, holder: object, opened: FileStatus): Promise<FileStatus>;
  /** Waits until the UFS has this version or a later one. See `untilPersisted`. */
  waitPersisted(inode: InodeId, version: number, conflictIndex?: number): Promise<void>;
  /** Syncs the file's committed dirty data to disk and returns the synced version. */
  syncDirtyData(inode: InodeId, options: { readonly isUnnamed: boolean }): Promise<number>;
  /** Evicts the cached block files of a persisted file, and returns their number. */
  free(inode: InodeId): Promise<number>;
  isSessionResumed(): boolean;
  onClosed(file: SharedFile): void;
  /** Records a read, for atime. */
  onRead(status: FileStatus): void;
  /** Counts a write, for the cluster statistics. */
  onWritten?(status: FileStatus, bytes: number): void;
}

export class OpenFile implements FileHandle {
  readonly #host: FileHost;
  readonly #file: SharedFile;
  /**
   * The open options. Each handle has its own options object, so the object also serves as the
   * handle's key in `draft.holders`, the set of handles that take part in a create or overwrite.
   */
  readonly #options: OpenOptions;
  readonly #reader: FileReader;
  /** With the option `snapshot`, the only version that this handle may read. */
  readonly #snapshot: FileStatus | undefined;
  /** Conflicts from before the open do not concern this handle, which may edit a conflict copy. */
  readonly #conflictIndex: number;
  #failure: WeirError | undefined;
  #closed = false;
  #wrote = false;
  /** The latest version whose write-back this handle has awaited, successfully or not. */
  #awaitedVersion = 0;
  /**
   * A newer file version that this handle found not to be a plain append to its own version. It is
   * remembered so that reads do not repeat the comparison.
   */
  #foreignVersion = 0;
  /** The last file version for which this handle recorded a read, for the atime update. */
  #reportedVersion = 0;

  constructor(host: FileHost, file: SharedFile, status: FileStatus, options: OpenOptions) {
    this.#host = host;
    this.#file = file;
    this.#options = options;
    this.#conflictIndex = status.conflictIndex ?? 0;
    const mayBePrevious = options.snapshot === true && status.draft !== undefined;
    const reads = mayBePrevious
      ? { ...host.reads, layouts: host.reads.layouts.ofPrevious(status.version) }
      : host.reads;
    this.#reader = new FileReader(reads, status, file, options);
    this.#snapshot = options.snapshot === true ? status : undefined;
    file.handles.add(this);
    file.knownVersion ??= status.version;
    const session = options.draft && host.writes.session.current;
    if (options.draft !== undefined && session !== undefined) {
      this.#writer().draft.begin(session, options.draft, options);
    }
    const holders = file.writer?.draft.holders;
    const joins = options.write && options.resumed === undefined;
    if (joins && holders !== undefined && holders.size > 0) holders.add(options);
    if (options.resumed !== undefined) this.#resume(options.resumed);
    // Prefetch the block locations of a large file. For a small file, the open request has already
    // returned all of them.
    if (options.read && status.size > layoutWindowBytes) {
      this.#reader.layouts.locateAll().catch((error: unknown) => {
        const { logger } = host.writes;
        logger.debug({ inode: file.inode, error: String(error) }, "layout prefetch failed");
      });
    }
  }

  /**
   * Returns the file version that this handle reads, or undefined if it is write-only. Until the
   * handle has fetched all block locations, this is `latest`, the masters' current version.
   */
  versionRead(latest: number): number | undefined {
    if (!this.#options.read) return undefined;
    const { status, isLocated } = this.#reader.layouts;
    return isLocated ? status.version : latest;
  }

  get isWritable(): boolean {
    return this.#options.write;
  }

  get status(): FileStatus {
    return this.#snapshot ?? this.#file.overlay(this.#reader.status);
  }

  get draft(): DraftKind | undefined {
    const draft = this.#file.writer?.draft;
    return draft?.holders.has(this.#options) === true ? draft.kind : undefined;
  }

  get size(): number {
    if (this.#snapshot !== undefined) return this.#snapshot.size;
    const { writer } = this.#file;
    return writer?.dirty === true ? writer.size : this.#reader.status.size;
  }

  get state(): HandleState {
    const hasUnpublished = this.#wrote && this.#file.writer?.dirty === true;
    const isDirty = hasUnpublished || this.#failure !== undefined;
    return { isDirty, wrote: this.#wrote, draft: this.draft };
  }

  #resume({ isDirty, wrote, draft, hasLocked }: NonNullable<OpenOptions["resumed"]>): void {
    const file = this.#file;
    file.mayBeHeld = true;
    this.#wrote = wrote;
    const operation = `Cannot use inode ${file.inode} through this descriptor`;
    const isResumed = this.#host.isSessionResumed();
    const current = isResumed ? this.#reader.status.draft : undefined;
    // Fail the handle if its uncommitted writes were lost or its overwrite was rolled back. After a
    // rollback, further writes would corrupt the restored content.
    if (isDirty || (draft === "overwrite" && current === undefined)) {
      this.lose(new WeirError("Lost", `${operation}: it has lost writes or locks; open it again`));
    } else if (hasLocked && !isResumed) {
      this.lose(
        new WeirError("SessionExpired", `${operation}: its session expired; open it again`),
      );
    } else if (wrote || draft !== undefined) {
      if (draft !== undefined && current !== undefined) {
        this.#writer().draft.begin(this.#host.writes.session.current!, current, this.#options);
      }
      // Treat the previous process's writes as this client's own commit, so that closing a
      // write-through file still waits until they are in the UFS.
      file.committed(this.#writer().base);
    }
  }

  async read(offset: number, length: number): Promise<Uint8Array> {
    for (;;) {
      // Allocate only the known file size plus some spare bytes, since callers may request far
      // more. If the read fills the spare bytes, the file has grown. The loop then repeats the
      // whole read, so that all returned bytes come from one version.
      const limit = Math.max(this.status.size - offset, 0) + 4096;
      const target = Buffer.allocUnsafeSlow(Math.min(length, limit));
      const count = await this.readInto(target, offset);
      if (count < target.length || length <= limit) return target.subarray(0, count);
    }
  }

  expect(range: ReadRange): void {
    this.#reader.expect(range);
  }

  async readInto(target: Uint8Array, offset: number): Promise<number> {
    this.#check(this.#options.read, "read");
    this.#noteRead();
    if (this.#snapshot !== undefined) return this.#readSnapshot(target, offset);
    const { writer } = this.#file;
    if (writer !== undefined && writer.dirty) return this.#readThrough(writer, target, offset);
    if (this.#options.followsEdits === true) this.#followTruncation();
    if (target.length > 0) await this.#followAtEnd(offset);
    const got = await this.#reader.readInto(target, offset);
    return got > 0 && got < target.length ? this.#readAppended(target, offset, got) : got;
  }

  async #readSnapshot(target: Uint8Array, offset: number) {
    const { inode, version } = this.#snapshot!;
    const count = await this.#reader.readInto(target, offset);
    if (this.#reader.status.version === version) return count;
    throw new WeirError(
      "Stale",
      `Cannot read version ${version} of inode ${inode}: it has changed`,
    );
  }

  plan(range: ReadRange): Planned {
    this.#check(this.#options.read, "read");
    if (this.#options.followsEdits === true) this.#followTruncation();
    if (!this.#mayPlan(range)) return undefined;
    this.#noteRead();
    const plan = this.#reader.planAtHand(range);
    if (plan === undefined) return this.#isStable ? this.#planLater(range) : undefined;
    plan.isStable = this.#isStable;
    return plan;
  }

  async #planLater(range: ReadRange): Promise<ReadPlan | undefined> {
    const plan = await this.#reader.plan(range);
    if (this.#isStable && this.#mayPlan(range)) return plan;
    plan.discard();
    return undefined;
  }

  get #isStable(): boolean {
    return this.#snapshot !== undefined || this.#file.writer === undefined;
  }

  /** Returns whether this handle's committed version alone answers a read. */
  #mayPlan({ offset, length }: ReadRange): boolean {
    const { version, size } = this.#reader.status;
    if (this.#snapshot !== undefined) return this.#snapshot.version === version;
    // The read may have to continue in a newer version; see `#followAtEnd` and `#readAppended`.
    const mayContinue = offset + length > size && (this.#file.reported?.version ?? 0) > version;
    return this.#file.writer?.dirty !== true && offset < size && !mayContinue;
  }

  /** Records the first read of each version, for atime. */
  #noteRead(): void {
    const { status } = this.#reader;
    if (status.version === this.#reportedVersion) return;
    this.#reportedVersion = status.version;
    this.#host.onRead(status);
  }

  async write(
    offset: number | undefined,
    data: Uint8Array,
    loan?: Loan,
    mayContinue?: boolean,
  ): Promise<void> {
    this.#check(this.#options.write, "written");
    this.#wrote = true;
    const writer = this.#writer();
    const { durable } = this.#options;
    if (durable) writer.durability.syncEveryCommit({ spills: durable !== "diskOnly" });
    try {
      const at = this.#options.append === true ? undefined : offset;
      await writer.write(at, data, loan, mayContinue);
      this.#host.onWritten?.(this.#reader.status, data.length);
    } catch (error) {
      // After a failed write the new content would be incomplete. Abort the whole overwrite, so
      // that it never replaces the old content in the UFS.
      if (this.draft === "overwrite") writer.lose(toWeirError(error, "Cannot write"));
      throw this.#failure ?? error;
    }
  }

  async truncate(size: number): Promise<void> {
    this.#check(this.#options.write, "truncated");
    await this.#host.truncate(this.#file.inode, size, this.#options, this.#reader.status);
  }

  async extend(size: number): Promise<void> {
    this.#check(this.#options.write, "extended");
    await this.#writer().sizes.extend(size);
  }

  async localFile(): Promise<LocalFile | undefined> {
    this.#check(this.#options.read, "read");
    if (this.#file.writer?.busy === true) return undefined;
    const local = await this.#reader.localFile();
    if (local !== undefined) this.#host.onRead(this.#reader.status);
    return local;
  }

  async punch(from: number, to: number): Promise<void> {
    this.#check(this.#options.write, "written");
    this.#wrote = true;
    const writer = this.#writer();
    try {
      await writer.sizes.punch(from, to);
    } catch (error) {
      throw this.#failure ?? error;
    }
  }

  async seek(offset: number, whence: "data" | "hole"): Promise<number | undefined> {
    this.#check(this.#options.read, "read");
    const { writer } = this.#file;
    if (writer?.dirty === true) await writer.flush({ release: false, sync: false });
    await this.#followAtEnd(offset);
    return this.#reader.layouts.seek(offset, whence);
  }

  async flush(isLastClose?: () => Promise<boolean>): Promise<void> {
    // A write-through file must be in the UFS when close(2) returns. The kernel waits only for
    // `flush`, not for `close`, so the last flush has to complete the overwrite.
    const mayComplete =
      this.draft === "overwrite" &&
      this.#wrote &&
      isWriteThrough(this.#writeType) &&
      this.#file.writer?.draft.holders.size === 1;
    const completes = mayComplete && (await isLastClose?.()) !== false;
    const endDraft = completes ? "complete" : undefined;
    // For `program > file`, a shell closes a duplicate before the program has begun. A crash at that
    // point must restore the old content, but one after `: > file` must not.
    const isOverwrite = isLastClose !== undefined && this.draft === "overwrite";
    const closes = isOverwrite && (this.#wrote || (await isLastClose()));
    await this.#publish({ release: true, sync: false, endDraft, closes });
  }

  /** Like `flush`, but an overwrite stays unfinished whatever its write type. */
  async flushUnfinished(): Promise<void> {
    await this.#publish({ release: true, sync: false });
  }

  async sync(): Promise<void> {
    // Ending the lease queues the upload that write-through waits for.
    const release = isWriteThrough(this.#writeType) && this.#options.skipsWriteThrough !== true;
    await this.#publish({ release, sync: true, endDraft: "complete" });
    const { writer, inode } = this.#file;
    const { synced } = this.#host.writes;
    // Our status is current only while we hold the write lease. Otherwise ask the masters.
    const isOurs = writer?.busy === true;
    if (isOurs && writer.durability.isSynced) return;
    // Nobody else can have changed a file that has no name yet.
    const isUnnamed = this.#options.unnamed === true;
    const { size, persistence, version } =
      isOurs || isUnnamed ? this.#reader.status : await this.#latest();
    if (size === 0) return;
    if (persistence === "persisted") {
      synced.set(inode, version);
      return;
    }
    if (!isOurs && synced.get(inode) === version) return;
    await this.#syncCommitted();
  }

  /** Puts all committed data of the file on a disk, or else in the UFS. */
  async #syncCommitted(): Promise<void> {
    const { writer, inode } = this.#file;
    const isUnnamed = this.#options.unnamed === true;
    const version = await this.#host.syncDirtyData(inode, { isUnnamed });
    this.#host.writes.synced.set(inode, version);
    writer?.durability.synced(version);
  }

  async #latest(): Promise<FileStatus> {
    const fresh = await this.#host.fetchStatus(this.#file.inode).catch(undefinedOn("NotFound"));
    // If the masters no longer have the file, fall back to the status that this handle last saw.
    return fresh ?? this.#reader.status;
  }

  close(): Promise<void> {
    return this.#close("complete");
  }

  abandon({ discard = false } = {}): Promise<void> {
    return this.#close(discard ? "discarded" : "interrupted");
  }

  async #close(outcome: DraftOutcome): Promise<void> {
    if (this.#closed) return;
    const { writer } = this.#file;
    if (this.#failure !== undefined && this.draft !== undefined) writer?.lose(this.#failure);
    const wasHolder = writer?.draft.holders.delete(this.#options) === true;
    const isLast = wasHolder && writer.draft.holders.size === 0;
    // If this handle is abandoned while others still write to the file, mark the unfinished create
    // or overwrite as interrupted. Discarding it would also discard their data.
    const otherwise = wasHolder && outcome !== "complete" ? "interrupted" : undefined;
    try {
      const endDraft = isLast ? outcome : otherwise;
      const published = this.#publish({ release: true, sync: false, endDraft });
      if (isLast) this.#file.closed = published.catch(() => undefined);
      await published;
    } finally {
      this.#closed = true;
      this.#reader.close();
      this.#file.handles.delete(this);
      this.#host.onClosed(this.#file);
    }
  }

  /** Switches this handle to the file version in `status`, unless it already reads a newer one. */
  follow(status: FileStatus): void {
    if (this.#snapshot !== undefined) return;
    if (status.version >= this.#reader.status.version) this.#reader.adopt(status);
  }

  /** Switches to `status` if its writes in place were made to this handle's content. */
  followEdits(status: FileStatus): void {
    const [{ from, until }, { version }] = [status.edits!, this.#reader.status];
    if (this.#options.followsEdits === true && from <= version && version < until)
      this.follow(status);
  }

  /** Refreshes the cached layout after the file's data has moved to other block files. */
  relocate(now: FileStatus): Promise<void> {
    return this.#reader.layouts.relocate(now);
  }

  /**
   * Called when uncommitted writes are lost. Fails this handle permanently if it has written to the
   * file or is overwriting it.
   */
  failIfWritten(error: WeirError): void {
    if (this.#wrote || this.draft === "overwrite") this.lose(error);
  }

  /** Makes all later operations fail with `error`. */
  lose(error: WeirError): void {
    this.#failure ??= error;
  }

  /**
   * Switches to the newest version if another client has shrunk the file. Otherwise the caller
   * would read the old content cut off at the new size.
   */
  #followTruncation(): void {
    const { reported } = this.#file;
    const { version, size } = this.#reader.status;
    if (reported === undefined || reported.version <= version || reported.size >= size) return;
    this.#reader.adopt(reported);
  }

  /** At end of file, checks whether other clients have appended. */
  async #followAtEnd(offset: number): Promise<void> {
    if (offset < this.#reader.status.size) return;
    const fresh = await this.#host.leasedOrFetchedStatus(this.#file.inode);
    if (fresh.version > this.#reader.status.version) this.#reader.adopt(fresh);
  }

  /**
   * Completes a read that hit end of file after `got` bytes, if another client has appended since.
   * If the same bytes differ in the new version, the file was rewritten, not appended to, and the
   * handle stays on its old version.
   */
  async #readAppended(target: Uint8Array, offset: number, got: number): Promise<number> {
    const { reported } = this.#file;
    const { version, size } = this.#reader.status;
    const isLonger = reported !== undefined && reported.version > version && reported.size > size;
    if (!isLonger || reported.version === this.#foreignVersion) return got;
    const next = new FileReader(this.#host.reads, reported);
    const again = Buffer.allocUnsafeSlow(got);
    try {
      const isSame = (await next.readInto(again, offset)) === got;
      if (!isSame || !again.equals(target.subarray(0, got))) {
        this.#foreignVersion = reported.version;
        return got;
      }
    } catch {
      // The bytes already read are valid even if the new version is unreadable.
      this.#foreignVersion = reported.version;
      return got;
    } finally {
      next.close();
    }
    this.follow(next.status);
    return this.#reader.readInto(target, offset);
  }

  async #publish(options: FlushOptions): Promise<void> {
    // A read-only handle has nothing to flush, except on fsync(2), which also covers the writes
    // made through other handles.
    if (!this.#options.write && !options.sync) return;
    this.#throwFailure();
    const { writer } = this.#file;
    if (writer === undefined) return;
    await writer.flush({ ...options, mayReopen: !isWriteThrough(this.#writeType) });
    this.#throwFailure();
    if (!options.release || writer.draft.kind !== undefined) return;
    await this.#untilPersisted();
    const mayWait = !isWriteThrough(this.#writeType) && this.#options.durable !== "diskOnly";
    const isAbandoned = (options.endDraft ?? "complete") !== "complete";
    if (this.#wrote && mayWait && !isAbandoned && writer.durability.owesSync)
      await this.#syncCommitted();
  }

  get #writeType(): WriteType {
    return this.#reader.status.writeType ?? this.#host.defaultWriteType;
  }

  /** For write-through types, waits until all of this client's commits are in the UFS. */
  async #untilPersisted(): Promise<void> {
    if (!isWriteThrough(this.#writeType) || this.#options.skipsWriteThrough === true) return;
    const { unpersistedVersion } = this.#file;
    if (unpersistedVersion <= this.#awaitedVersion) return;
    // Report a write-back failure only once.
    this.#awaitedVersion = unpersistedVersion;
    try {
      await this.#host.waitPersisted(this.#file.inode, unpersistedVersion, this.#conflictIndex);
      if (this.#file.unpersistedVersion === unpersistedVersion) this.#file.unpersistedVersion = 0;
      if (this.#writeType === "THROUGH") await this.#host.free(this.#file.inode);
    } catch (error) {
      // The data is already committed, so the error must not claim that the write had no effect.
      throw error instanceof WeirError ? withOutcomeUnknown(error) : error;
    }
  }

  #writer(): InodeWriter {
    this.#file.writer ??= new InodeWriter(this.#host.writes, this.#reader.status, {
      writeReplicas: this.#options.writeReplicas,
    });
    return this.#file.writer;
  }

  /**
   * Reads a file that has uncommitted writes. Modified ranges come from the writer, and all other
   * bytes from the committed version.
   */
  async #readThrough(writer: InodeWriter, target: Uint8Array, offset: number): Promise<number> {
    // Switch to the version that the uncommitted writes apply to, which may be newer than the
    // version that this handle has been reading.
    this.follow(writer.base);
    const length = Math.max(0, Math.min(target.length, writer.size - offset));
    const range = target.subarray(0, length);
    for (const gap of writer.overlay(range, offset)) {
      const from = gap.offset - offset;
      const part = range.subarray(from, from + gap.length);
      const got = await this.#reader.readInto(part, gap.offset);
      part.fill(0, got);
    }
    return length;
  }

  #check(allowed: boolean, done: string): void {
    if (this.#closed || !allowed) {
      const reason = this.#closed
        ? "the handle is closed"
        : "the handle was not opened for that access";
      throw new WeirError(
        "InvalidArgument",
        `Inode ${this.#file.inode} cannot be ${done}: ${reason}`,
      );
    }
    this.#throwFailure();
  }

  #throwFailure(): void {
    if (this.#failure !== undefined) throw this.#failure;
  }
}
