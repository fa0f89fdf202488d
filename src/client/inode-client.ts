/** The `FileSystem` implementation that talks to a Weir cluster. Each instance acts as one user. */
import { undefinedOn } from "../lib/errors.ts";
import type { InodeId } from "../lib/ids.ts";
import type { FileLock, LockRange, RequestedLock } from "../rpc/inode-rules/locks.ts";
import { masterApi } from "../rpc/protocol/master-api.ts";
import type { Caller, FileStatus } from "../rpc/protocol/namespace.ts";
import type { ChangeListener } from "./metadata/change-feed.ts";
import type {
  AttributeChanges,
  CreateOptions,
  DirectoryEntry,
  FileHandle,
  FileSystem,
  OpenOptions,
  Ownership,
  ReadBytes,
  RenameOptions,
  Capacity,
  LockOptions,
  NodeOptions,
  SymlinkOptions,
  XattrMode,
} from "./file-system.ts";
import { FileLocks } from "./locks/file-locks.ts";
import {
  type PublishOptions,
  InodeCommands,
  type MarkerOptions,
  type PruneOptions,
  type Published,
} from "./metadata/inode-commands.ts";
import { InodeMetadata } from "./metadata/inode-metadata.ts";
import type { DirectoryLeases } from "./directory-leases/directory-leases.ts";
import type { Layouts } from "./read/layouts.ts";
import { OpenFiles } from "./files/open-files.ts";
import type { DeepPlace, PathPlace } from "./path-names.ts";
import { type InodeClientOptions, makeSharedParts, type SharedParts } from "./shared-parts.ts";
import { untilPersisted, untilTagged } from "./write/until-persisted.ts";
import type { Workers } from "./workers.ts";
import { Commits } from "./commit/commits.ts";
import type { ClientProperties } from "../lib/object-properties.ts";

export class InodeClient implements FileSystem {
  readonly layouts: Layouts;
  readonly commits: Commits;
  readonly workers: Workers;
  readonly #options: InodeClientOptions;
  readonly #shared: SharedParts;
  readonly #metadata: InodeMetadata;
  readonly #commands: InodeCommands;
  readonly #files: OpenFiles;
  readonly #locks: FileLocks;
  #patient: InodeClient | undefined;

  /** Pass `shared` to share open files and caches with another instance. */
  constructor(options: InodeClientOptions, shared: SharedParts = makeSharedParts(options)) {
    this.#options = options;
    this.#shared = shared;
    this.workers = shared.workers;
    this.layouts = shared.layouts.through(options.masters);
    const metadata = new InodeMetadata(options, shared);
    const commands = new InodeCommands(options, metadata, shared.files);
    this.#metadata = metadata;
    this.#commands = commands;
    this.#locks = new FileLocks(options, shared, metadata);
    this.#files = new OpenFiles(options, {
      ...{ shared, metadata, commands, layouts: this.layouts },
      waitPersisted: (...args) => this.waitPersisted(...args),
      free: async (inode) => {
        await this.freeIfPersisted(inode);
      },
      onRead: (status) => this.wasRead(status),
    });
    this.commits = new Commits(options, { shared, metadata, commands, files: this.#files });
  }

  /** Returns a view of this client that acts as `caller`. Closing it also closes the original. */
  as(caller: Caller | undefined): InodeClient {
    const masters = this.#options.masters.as(caller);
    const session = this.#options.session.through(masters);
    return new InodeClient({ ...this.#options, masters, session, caller }, this.#shared);
  }

  /** This client's directory leases, or undefined if it does not use them. */
  get leases(): DirectoryLeases | undefined {
    return this.#metadata.leases;
  }

  /**
   * A view of this client whose commands are retried for up to a day if the masters are unavailable.
   * See `Session.patient`.
   */
  get patient(): InodeClient {
    const options = this.#options;
    return (this.#patient ??= new InodeClient(
      { ...options, session: options.session.patient() },
      this.#shared,
    ));
  }

  /** The user whose permissions the masters will check; see `callerToMasters`. */
  get identity(): Caller | undefined | "unknown" {
    return this.#metadata.caller;
  }

  /** Whether closing a new file waits for the UFS, unless a path policy says otherwise. */
  get isWriteThrough(): boolean {
    const { writeType } = this.#options.config.client;
    return writeType === "THROUGH" || writeType === "CACHE_THROUGH";
  }

  isOpen(inode: InodeId): boolean {
    return this.#shared.files.has(inode);
  }

  /** Number of files that are open in this client. */
  get openFiles(): number {
    return this.#shared.files.size;
  }

  get writtenBytes(): number {
    return this.#shared.writtenBytes;
  }

  get prefetcher(): SharedParts["prefetcher"] {
    return this.#shared.prefetcher;
  }

  get readBytes(): ReadBytes {
    return this.#shared.readBytes;
  }

  lookup(parent: InodeId, name: string): Promise<FileStatus> {
    return this.#metadata.lookup(parent, name);
  }

  walk(names: readonly string[]): Promise<FileStatus> {
    return this.#metadata.walk(names);
  }

  getStatus(inode: InodeId): Promise<FileStatus> {
    return this.#metadata.getStatus(inode);
  }

  async *list(
    directory: InodeId,
    after?: string,
    namesOnly = true,
  ): AsyncGenerator<DirectoryEntry> {
    const listed = this.#metadata.cachedStatus(directory);
    if (listed !== undefined) this.wasRead(listed);
    yield* this.#metadata.list(directory, after, namesOnly);
  }

  create(parent: InodeId, name: string, options: CreateOptions): Promise<FileHandle> {
    return this.#files.create(parent, name, options);
  }

  async makeNode(parent: InodeId, name: string, options: NodeOptions): Promise<FileStatus> {
    const making = { ...options, lease: false, exclusive: true };
    return (await this.#commands.create(parent, name, making)).status;
  }

  mkdir(parent: InodeId, name: string, options: Ownership): Promise<FileStatus> {
    return this.makeNode(parent, name, { ...options, kind: "directory" });
  }

  symlink(parent: InodeId, name: string, options: SymlinkOptions): Promise<FileStatus> {
    return this.makeNode(parent, name, { ...options, mode: 0o777, kind: "symlink" });
  }

  /**
   * Links a file that was created without a name (like O_TMPFILE) into a directory. The file must
   * be flushed and still open.
   * @throws WeirError `VersionConflict` if the file currently at that name does not match
   *   `expected`
   */
  publish(inode: InodeId, place: DeepPlace, options: PublishOptions): Promise<Published> {
    return this.#commands.publish(inode, place, options);
  }

  link(inode: InodeId, parent: InodeId, name: string): Promise<FileStatus> {
    return this.#commands.link(inode, parent, name);
  }

  unlink(parent: InodeId, name: string): Promise<void> {
    return this.#commands.unlink(parent, name);
  }

  rmdir(parent: InodeId, name: string): Promise<void> {
    return this.#commands.rmdir(parent, name);
  }

  /**
   * Removes the file or empty directory at `place`, whose status is `found`. Also removes implicit
   * parent directories (S3 key prefixes) that become empty. The cache learns of those
   * removals only through the masters' change notifications.
   */
  prune(place: PathPlace, found: FileStatus, options: PruneOptions = {}): Promise<void> {
    return this.#commands.prune(place, found, options);
  }

  /**
   * Gives the directory at `place` an S3 directory marker, creating it and its parents if necessary.
   * @throws WeirError `VersionConflict` if `exclusive` is set and the marker exists; `NotDirectory`
   */
  putMarker(place: Required<DeepPlace>, options: MarkerOptions): Promise<FileStatus> {
    return this.#commands.putMarker(place, options);
  }

  unlinkConditionally(place: PathPlace, found: FileStatus, receipt: InodeId): Promise<void> {
    return this.#commands.unlinkConditionally(place, found, receipt);
  }

  /** Removes a tree. @throws WeirError `NotEmpty` if the caller must remove it entry by entry */
  deleteTree(parent: InodeId, name: string): Promise<void> {
    return this.#commands.deleteTree(parent, name);
  }

  rename(source: PathPlace, target: PathPlace, options: RenameOptions = {}): Promise<void> {
    return this.#commands.rename(source, target, options);
  }

  /** Does nothing, because this class commits every directory change before it returns. */
  async syncDirectory(): Promise<void> {}

  setAttributes(inode: InodeId, changes: AttributeChanges): Promise<FileStatus> {
    return this.#commands.setAttributes(inode, changes);
  }

  getXattr(inode: InodeId, name: string): Promise<Uint8Array> {
    return this.#metadata.getXattr(inode, name);
  }

  listXattrs(inode: InodeId): Promise<readonly string[]> {
    return this.#metadata.listXattrs(inode);
  }

  setXattr(
    inode: InodeId,
    name: string,
    value: Uint8Array,
    how: XattrMode = "set",
  ): Promise<FileStatus> {
    return this.#commands.setXattr(inode, name, value, how);
  }

  /**
   * Replaces the S3 tags of a file, or the headers and tags of a directory marker.
   * @throws WeirError `InvalidArgument` if the UFS cannot store them
   */
  setProperties(inode: InodeId, properties: ClientProperties): Promise<FileStatus> {
    return this.#commands.setProperties(inode, properties);
  }

  removeXattr(inode: InodeId, name: string): Promise<FileStatus> {
    return this.#commands.removeXattr(inode, name);
  }

  truncate(inode: InodeId, size: number): Promise<FileStatus> {
    return this.#files.truncate(inode, size);
  }

  async open(inode: InodeId, options: OpenOptions): Promise<FileHandle> {
    if (options.resumed?.hasLocked === true) await this.#locks.restore(inode);
    return this.#files.open(inode, options);
  }

  lock(inode: InodeId, lock: RequestedLock, options?: LockOptions): Promise<FileStatus> {
    return this.#locks.lock(inode, lock, options);
  }

  unlock(inode: InodeId, range: LockRange): Promise<void> {
    return this.#locks.unlock(inode, range);
  }

  testLock(inode: InodeId, lock: RequestedLock): Promise<FileLock | undefined> {
    return this.#locks.test(inode, lock);
  }

  wasRead(status: FileStatus): void {
    const { atime } = this.#options.config.client;
    if (atime !== "relatime") return;
    // A handle's status dates from its open, so prefer the cached one.
    this.#shared.atimes.read(this.#metadata.cachedStatus(status.inode) ?? status);
  }

  keepUnchanged(status: FileStatus, wantedMs: number): number {
    if (this.#shared.files.get(status.inode)?.writer !== undefined) return 0;
    return this.leases?.keepUnchanged(status, wantedMs) ?? 0;
  }

  keepAbsent(parent: InodeId, name: string, wantedMs: number): number {
    return this.leases?.keepAbsent(parent, name, wantedMs) ?? 0;
  }

  isOwn(inode: InodeId, from: number, to: number): boolean {
    return this.#shared.ownVersions.include(inode, from, to);
  }

  statFs(inode?: InodeId): Promise<Capacity> {
    const { writeType } = this.#options.config.client;
    return this.#metadata.read(masterApi.statFs, { inode, writeType });
  }

  /**
   * Evicts a file from the cache. Unlike `free`, returns 0 instead of failing if the file has been
   * modified or deleted since it was persisted.
   */
  async freeIfPersisted(inode: InodeId): Promise<number> {
    return (await this.free(inode).catch(undefinedOn("InvalidArgument", "NotFound"))) ?? 0;
  }

  /** Evicts a persisted file. Returns the number of block files to be freed. */
  async free(inode: InodeId): Promise<number> {
    return (await this.#metadata.read(masterApi.free, { inode })).blockFiles;
  }

  /** Waits until the UFS has at least `version` (default: current). See `untilPersisted`. */
  waitPersisted(inode: InodeId, version?: number, conflictIndex?: number): Promise<void> {
    const { clock, config, masters } = this.#options;
    const { outages } = masters;
    const { operationTimeoutMs: attemptTimeoutMs } = config.client;
    const progress = (inode: InodeId) => this.#metadata.persistProgress(inode);
    return untilPersisted(inode, {
      clock,
      version,
      conflictIndex,
      attemptTimeoutMs,
      outages,
      progress,
    });
  }

  /** Returns whether a directory's path policy, or else this client's default, is write-through. */
  async writesThrough(directory: InodeId): Promise<boolean> {
    const { policyWriteType } = await this.#metadata.persistProgress(directory);
    const type = policyWriteType ?? this.#options.config.client.writeType;
    return type === "CACHE_THROUGH" || type === "THROUGH";
  }

  /** See `untilTagged`. */
  waitTagged(status: FileStatus): Promise<void> {
    const { clock, config, masters } = this.#options;
    const { outages } = masters;
    const { operationTimeoutMs: timeoutMs, writeType: defaultWriteType } = config.client;
    const progress = (inode: InodeId) => this.#metadata.persistProgress(inode);
    return untilTagged(status, { clock, defaultWriteType, timeoutMs, outages, progress });
  }

  /** Returns `status` adjusted for this client's uncommitted writes and access times. */
  overlaid(status: FileStatus): FileStatus {
    return this.#metadata.overlaid(status);
  }

  onChange(change: Parameters<ChangeListener["onChange"]>[0]): void {
    const { inodes, recalled = [], endedWaits = [] } = change;
    this.#shared.lockOwners.wake(endedWaits);
    this.#files.recalled(recalled);
    this.#files.changed(inodes);
  }

  onGap(): void {
    this.#shared.lockOwners.wakeAll();
    this.#files.missed();
  }

  onLive(live: boolean): void {
    this.#shared.isFeedLive = live;
    this.#shared.lockOwners.wakeAll();
    this.#files.missed();
  }

  /**
   * Flushes every open handle, then throws the first error, if any. This does not count as a final
   * close, so a file that is being overwritten is still treated as unfinished.
   */
  async flushAll(): Promise<void> {
    const handles = [...this.#shared.files.values()].flatMap((file) => [...file.handles]);
    const flushes = handles.map((handle) => handle.flush(async () => false));
    await Promise.allSettled(flushes);
    await Promise.all(flushes);
  }

  /** Commits the pending writes of all open files. Failures are reported through their handles. */
  flushWriters(): Promise<void> {
    return this.#files.flushWriters();
  }

  /**
   * Commits pending writes and releases the client's resources. A failed write is reported through
   * the file's handles, not thrown here.
   */
  async close(): Promise<void> {
    const { atimes, awakeClock, background, local } = this.#shared;
    this.#shared.prefetcher?.close();
    this.#shared.pages.close();
    await this.#files.close();
    // The data is committed, and the rest is not worth waiting out an outage for.
    this.#options.masters.endOutageWaits();
    // Send buffered access times only if a session is open. They are not worth opening one for.
    if (this.#options.session.current !== undefined) await atimes.flush();
    atimes.close();
    awakeClock.close();
    await Promise.all(background);
    await local.close();
    this.workers.close();
  }
}
