/**
 * Open files of one client: the state that all handles of an inode share, and the handle itself.
 *
 * Invariants
 * 1. All writes of this client to one inode go through one `InodeWriter`.
 * 2. Handles of this client follow its own commits at once, those of others at the end of the bytes that they know, and all
 *    before this client writes: bytes that are not committed lie over the version that they will be committed to. Some also
 *    follow those that make the file shorter (`followsCuts`).
 */
import { hasCode, toWeirError, WeirError, withOutcomeUnknown } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { FileStatus, WriteType } from "../../rpc/protocol/namespace.ts";
import { laterOf } from "../../rpc/posix/relatime.ts";
import type { DraftKind, DraftOutcome } from "../write/draft.ts";
import { FileReader, type ReadSources } from "../read/file-reader.ts";
import type {
  BytesTaker,
  FileHandle,
  HandleState,
  Loan,
  LocalFile,
  OpenOptions,
  ReadRange,
} from "../file-system.ts";
import { type FlushOptions, InodeWriter } from "../write/inode-writer.ts";
import { layoutWindowBytes } from "../read/layouts.ts";
import type { WriteTargets } from "../write/targets.ts";

/** What handles need of the client that opened them. */
export interface FileHost {
  readonly reads: ReadSources;
  readonly writes: WriteTargets;
  readonly defaultWriteType: WriteType;
  /** The masters' word on the inode, now. */
  freshStatus(inode: InodeId): Promise<FileStatus>;
  truncate(inode: InodeId, size: number, holder: object): Promise<FileStatus>;
  /** Waits until the under storage holds a version, or a later one. */
  waitPersisted(inode: InodeId, version: number): Promise<void>;
  /** Has all of the file on disk that was written before and is kept; answers which version that was. */
  syncKept(inode: InodeId): Promise<number>;
  /** Drops cached copies of what is persisted. */
  free(inode: InodeId): Promise<void>;
  isSessionResumed(): boolean;
  onClosed(file: SharedFile): void;
  /** Bytes of the file were read, as of this status. */
  onRead(status: FileStatus): void;
}

/** An inode that is open in this client, or being opened or truncated. */
export class SharedFile {
  readonly inode: InodeId;
  readonly handles = new Set<OpenFile>();
  /** Calls that wait with this object in hand: it must not be replaced by another one meanwhile. */
  pins = 0;
  writer: InodeWriter | undefined;
  /** Its last name is gone; the masters keep it until we release it. */
  unlinked = false;
  /** An earlier process of this session had it open, and may have had versions held. */
  mayBeHeld = false;
  /** Versions that the masters hold for us. */
  readonly held = new Set<number>();
  /** The latest version made here, if its store may not have it; else 0. */
  unstoredVersion = 0;
  /** The latest version of which anybody here was told the size: he will read up to that. */
  #shown: FileStatus | undefined;

  constructor(inode: InodeId) {
    this.inode = inode;
  }

  get shown(): FileStatus | undefined {
    return this.#shown;
  }

  /** A status as it is shown: with what this client knows better than the masters, since it has written and not committed it. */
  overlay(status: FileStatus): FileStatus {
    if (this.#shown === undefined || this.#shown.version < status.version) this.#shown = status;
    const { writer } = this;
    if (writer === undefined || !writer.dirty) return status;
    const { size, holes, mtime, ctime } = writer.show();
    return { ...status, size, holes, mtime, ctime: laterOf(status.ctime, ctime) };
  }

  /** Versions that its handles read and can go on reading when they are others' past; `latest`: the one that the masters have. */
  versionsRead(latest: number): ReadonlySet<number> {
    const versions = new Set<number>();
    for (const handle of this.handles) {
      const version = handle.versionRead(latest);
      if (version !== undefined) versions.add(version);
    }
    return versions;
  }

  committed(status: FileStatus): void {
    this.unstoredVersion = status.persistence === "persisted" ? 0 : status.version;
    this.follow(status);
  }

  /** All handles go on with this version, unless they have a later one. */
  follow(status: FileStatus): void {
    for (const handle of this.handles) handle.follow(status);
  }

  failed(error: WeirError): void {
    for (const handle of this.handles) handle.stick(error);
    this.writer = undefined;
  }

  /** Whoever has the file open must not go on with it. */
  lose(error: WeirError): void {
    for (const handle of this.handles) handle.lose(error);
    this.writer?.lose(error);
  }
}

export class OpenFile implements FileHandle {
  readonly #host: FileHost;
  readonly #file: SharedFile;
  /** Not shared with other handles: also the token by which this one holds a draft. */
  readonly #options: OpenOptions;
  readonly #reader: FileReader;
  #failure: WeirError | undefined;
  #closed = false;
  #wrote = false;
  /** The latest version of which this handle waited until its store had it, in vain or not. */
  #awaitedVersion = 0;
  /** A longer version that does not go on where this handle's ends. */
  #foreignVersion = 0;
  /** The version whose reading the host knows of. */
  #toldRead = 0;

  constructor(host: FileHost, file: SharedFile, status: FileStatus, options: OpenOptions) {
    this.#host = host;
    this.#file = file;
    this.#options = options;
    this.#reader = new FileReader(host.reads, status);
    file.handles.add(this);
    const session = options.draft && host.writes.session.current;
    if (options.draft !== undefined && session !== undefined) {
      this.#writer().draft.begin(session, options.draft, options);
    }
    const holders = file.writer?.draft.holders;
    const joins = options.write && options.resumed === undefined;
    if (joins && holders !== undefined && holders.size > 0) holders.add(options);
    if (options.resumed !== undefined) this.#resume(options.resumed);
    // Of a small file the layout comes with the open.
    if (options.read && status.size > layoutWindowBytes) {
      this.#reader.locateAll().catch((error: unknown) => {
        const { logger } = host.writes;
        logger.debug({ inode: file.inode, error: String(error) }, "file not located ahead");
      });
    }
  }

  /** The version that it reads, if it reads at all. One that does not know where all of its own is moves on to the `latest`. */
  versionRead(latest: number): number | undefined {
    if (!this.#options.read) return undefined;
    const { status, isLocated } = this.#reader;
    return isLocated ? status.version : latest;
  }

  get status(): FileStatus {
    return this.#file.overlay(this.#reader.status);
  }

  get draft(): DraftKind | undefined {
    const draft = this.#file.writer?.draft;
    return draft?.holders.has(this.#options) === true ? draft.kind : undefined;
  }

  get size(): number {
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
    const operation = `Cannot use inode ${String(file.inode)} through this descriptor`;
    const isResumed = this.#host.isSessionResumed();
    const current = isResumed ? this.#reader.status.draft : undefined;
    // An abandoned overwrite has its old content back: further writes would land in that.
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
      // With a write-through type, closing must still wait for the UFS.
      file.committed(this.#writer().base);
    }
  }

  async read(offset: number, length: number): Promise<Uint8Array> {
    // Never more than there is: callers may ask for far more.
    const known = Math.max(this.status.size - offset, 0);
    const target = Buffer.allocUnsafeSlow(Math.min(length, Math.max(known, 4096)));
    return target.subarray(0, await this.readInto(target, offset));
  }

  async readInto(target: Uint8Array, offset: number): Promise<number> {
    this.#check(this.#options.read, "read");
    const { status } = this.#reader;
    if (status.version !== this.#toldRead) {
      this.#toldRead = status.version;
      this.#host.onRead(status);
    }
    const { writer } = this.#file;
    if (writer !== undefined && writer.dirty) return this.#readThrough(writer, target, offset);
    if (this.#options.followsCuts === true) this.#followCut();
    if (target.length > 0) await this.#followAtEnd(offset);
    const got = await this.#reader.readInto(target, offset);
    return got > 0 && got < target.length ? this.#readOn(target, offset, got) : got;
  }

  readInPlace(range: ReadRange, take: BytesTaker): boolean {
    const mayRead = this.#options.read && !this.#closed && this.#failure === undefined;
    if (!mayRead || this.#file.writer?.dirty === true) return false;
    if (this.#options.followsCuts === true) this.#followCut();
    // The first read of a version is told to the host.
    return this.#reader.status.version === this.#toldRead && this.#reader.readInPlace(range, take);
  }

  async write(offset: number | undefined, data: Uint8Array, loan?: Loan): Promise<void> {
    this.#check(this.#options.write, "written");
    this.#wrote = true;
    const writer = this.#writer();
    try {
      await writer.write(this.#options.append === true ? undefined : offset, data, loan);
    } catch (error) {
      // Whatever the cause, the new content has a gap now and must not replace the old.
      if (this.draft === "overwrite") writer.lose(toWeirError(error, "Cannot write"));
      throw this.#failure ?? error;
    }
  }

  async truncate(size: number): Promise<void> {
    this.#check(this.#options.write, "truncated");
    await this.#host.truncate(this.#file.inode, size, this.#options);
  }

  async extend(size: number): Promise<void> {
    this.#check(this.#options.write, "made longer");
    await this.#writer().extend(size);
  }

  async localFile(): Promise<LocalFile | undefined> {
    this.#check(this.#options.read, "read");
    if (this.#file.writer?.busy === true) return undefined;
    const local = await this.#reader.localFile();
    if (local !== undefined) this.#host.onRead(this.#reader.status);
    return local;
  }

  async prepareRead(): Promise<void> {
    if (this.#options.read && !this.#closed) await this.#reader.prepareRead();
  }

  async punch(from: number, to: number): Promise<void> {
    this.#check(this.#options.write, "written");
    this.#wrote = true;
    const writer = this.#writer();
    try {
      await writer.punch(from, to);
    } catch (error) {
      throw this.#failure ?? error;
    }
  }

  async seek(offset: number, wanted: "data" | "hole"): Promise<number | undefined> {
    this.#check(this.#options.read, "read");
    const { writer } = this.#file;
    if (writer?.dirty === true) await writer.flush({ release: false, sync: false });
    await this.#followAtEnd(offset);
    return this.#reader.seek(offset, wanted);
  }

  async flush(isLastClose?: () => Promise<boolean>): Promise<void> {
    // A write-through file must be in the UFS when close(2) returns, which is before `close`.
    const mayComplete =
      this.draft === "overwrite" &&
      this.#wrote &&
      this.#isWriteThrough &&
      this.#file.writer?.draft.holders.size === 1;
    const completes = mayComplete && (await isLastClose?.()) !== false;
    const endDraft = completes ? "complete" : undefined;
    await this.#publish({ release: true, sync: false, endDraft });
  }

  async sync(): Promise<void> {
    await this.#publish({ release: false, sync: true, endDraft: "complete" });
    const { writer, inode } = this.#file;
    const { synced } = this.#host.writes;
    // Without the lease others may have written since.
    const isOurs = writer?.busy === true;
    if (isOurs && writer.isSynced) return;
    const { size, persistence, version } = isOurs ? this.#reader.status : await this.#latest();
    if (size === 0) return;
    if (persistence === "persisted") {
      synced.note(inode, version);
      return;
    }
    if (!isOurs && synced.has(inode, version)) return;
    const syncedVersion = await this.#host.syncKept(inode);
    synced.note(inode, syncedVersion);
    writer?.synced(syncedVersion);
  }

  async #latest(): Promise<FileStatus> {
    try {
      return await this.#host.freshStatus(this.#file.inode);
    } catch (error) {
      // Without a name it is seen by those alone who have it open.
      if (hasCode(error, "NotFound")) return this.#reader.status;
      throw error;
    }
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
    // Other holders go on writing, so their content must not be discarded under them.
    const otherwise = wasHolder && outcome !== "complete" ? "interrupted" : undefined;
    try {
      await this.#publish({ release: true, sync: false, endDraft: isLast ? outcome : otherwise });
    } finally {
      this.#closed = true;
      this.#reader.close();
      this.#file.handles.delete(this);
      this.#host.onClosed(this.#file);
    }
  }

  /** This client made a new version, or may make the next one. */
  follow(status: FileStatus): void {
    if (status.version >= this.#reader.status.version) this.#reader.adopt(status);
  }

  /** As `FileReader.relocate`. */
  relocate(now: FileStatus): Promise<void> {
    return this.#reader.relocate(now);
  }

  /** What was written through this handle is lost: says so from now on. */
  stick(error: WeirError): void {
    if (this.#wrote || this.draft === "overwrite") this.lose(error);
  }

  /** All that is done with it fails from now on. */
  lose(error: WeirError): void {
    this.#failure ??= error;
  }

  /** Bytes of a version that are cut to the size of another one are of neither. */
  #followCut(): void {
    const { shown } = this.#file;
    const { version, size } = this.#reader.status;
    if (shown === undefined || shown.version <= version || shown.size >= size) return;
    this.#reader.adopt(shown);
  }

  /** At the end of what is known others may have appended. */
  async #followAtEnd(offset: number): Promise<void> {
    if (offset < this.#reader.status.size) return;
    const fresh = await this.#host.freshStatus(this.#file.inode);
    if (fresh.version > this.#reader.status.version) this.#reader.adopt(fresh);
  }

  /**
   * Gives what others have appended to the last `got` bytes that are known, which are in `target`: the kernel asks for whole pages,
   * also when a program has read all but the end of one. Where these bytes are others by now, the file was written anew, and the
   * handle stays with its version.
   */
  async #readOn(target: Uint8Array, offset: number, got: number): Promise<number> {
    const { shown } = this.#file;
    const { version, size } = this.#reader.status;
    const isLonger = shown !== undefined && shown.version > version && shown.size > size;
    if (!isLonger || shown.version === this.#foreignVersion) return got;
    const next = new FileReader(this.#host.reads, shown);
    const again = Buffer.allocUnsafeSlow(got);
    try {
      const isSame = (await next.readInto(again, offset)) === got;
      if (!isSame || !again.equals(target.subarray(0, got))) {
        this.#foreignVersion = shown.version;
        return got;
      }
    } catch {
      // That one cannot be read does not spoil what was.
      this.#foreignVersion = shown.version;
      return got;
    } finally {
      next.close();
    }
    this.follow(next.status);
    return this.#reader.readInto(target, offset);
  }

  async #publish(options: FlushOptions): Promise<void> {
    // fsync(2) is about the file, by whatever handle it was written.
    if (!this.#options.write && !options.sync) return;
    this.#throwFailure();
    const { writer } = this.#file;
    if (writer === undefined) return;
    await writer.flush(options);
    this.#throwFailure();
    if (options.release && writer.draft.kind === undefined) await this.#untilStored();
  }

  get #writeType(): WriteType {
    return this.#reader.status.writeType ?? this.#host.defaultWriteType;
  }

  get #isWriteThrough(): boolean {
    return this.#writeType === "CACHE_THROUGH" || this.#writeType === "THROUGH";
  }

  /** Waits for the store where the write type says so, whoever asked for the commit and however long ago. */
  async #untilStored(): Promise<void> {
    if (!this.#isWriteThrough) return;
    const { unstoredVersion } = this.#file;
    if (unstoredVersion <= this.#awaitedVersion) return;
    // What comes of it is told once, like what comes of writing.
    this.#awaitedVersion = unstoredVersion;
    try {
      await this.#host.waitPersisted(this.#file.inode, unstoredVersion);
      if (this.#file.unstoredVersion === unstoredVersion) this.#file.unstoredVersion = 0;
      if (this.#writeType === "THROUGH") await this.#host.free(this.#file.inode);
    } catch (error) {
      // It is published all the same.
      throw error instanceof WeirError ? withOutcomeUnknown(error) : error;
    }
  }

  #writer(): InodeWriter {
    this.#file.writer ??= new InodeWriter(this.#host.writes, this.#reader.status, {
      writeReplicas: this.#options.writeReplicas,
    });
    return this.#file.writer;
  }

  /** Bytes that are not committed come from the writer, the rest from the version below. */
  async #readThrough(writer: InodeWriter, target: Uint8Array, offset: number): Promise<number> {
    // It goes on from a version that may have come after this handle was opened.
    this.follow(writer.base);
    const length = Math.max(0, Math.min(target.length, writer.size - offset));
    const wanted = target.subarray(0, length);
    for (const gap of writer.overlay(wanted, offset)) {
      const from = gap.offset - offset;
      const part = wanted.subarray(from, from + gap.length);
      const got = await this.#reader.readInto(part, gap.offset);
      part.fill(0, got);
    }
    return length;
  }

  #check(allowed: boolean, done: string): void {
    if (this.#closed || !allowed) {
      const why = this.#closed ? "it is closed" : "it was not opened for that";
      throw new WeirError(
        "InvalidArgument",
        `Cannot use inode ${String(this.#file.inode)}: it was to be ${done}, and ${why}`,
      );
    }
    this.#throwFailure();
  }

  #throwFailure(): void {
    if (this.#failure !== undefined) throw this.#failure;
  }
}
