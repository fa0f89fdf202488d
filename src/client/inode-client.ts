/**
 * The `FileSystem` implementation that talks to a Weir cluster. Each instance acts as one user. The
 * base classes read and change metadata, and this one adds open files and locks.
 */
import type { InodeId } from "../lib/ids.ts";
import type { FileLock, LockRange, RequestedLock } from "../rpc/inode-rules/locks.ts";
import type { Actor, FileStatus } from "../rpc/protocol/namespace.ts";
import type { ChangeListener } from "./metadata/change-feed.ts";
import type {
  CreateOptions,
  FileHandle,
  FileSystem,
  OpenOptions,
  ReadBytes,
  LockOptions,
} from "./file-system.ts";
import { FileLocks } from "./locks/file-locks.ts";
import { InodeCommands } from "./metadata/inode-commands.ts";
import { OpenFiles } from "./files/open-files.ts";
import { type InodeClientOptions, makeSharedParts, type SharedParts } from "./shared-parts.ts";
import type { Workers } from "./workers.ts";
import { announce } from "./batch/announce.ts";
import { Transfers } from "./batch/transfers.ts";
import { Commits } from "./commit/commits.ts";

export class InodeClient extends InodeCommands implements FileSystem {
  readonly commits: Commits;
  readonly workers: Workers;
  readonly #files: OpenFiles;
  readonly #locks: FileLocks;
  #patient: InodeClient | undefined;

  /** Pass `shared` to share open files and caches with another instance. */
  constructor(options: InodeClientOptions, shared: SharedParts = makeSharedParts(options)) {
    super(options, shared);
    this.workers = shared.workers;
    this.#locks = new FileLocks(options, shared, this);
    this.#files = new OpenFiles(options, shared, this);
    this.commits = new Commits(options, { shared, inodes: this, files: this.#files });
  }

  /** Returns a view of this client that acts as `caller`. Closing it also closes the original. */
  as(caller: Actor): InodeClient {
    const masters = this.options.masters.as(caller);
    const session = this.options.session.through(masters);
    return new InodeClient({ ...this.options, masters, session, caller }, this.shared);
  }

  /**
   * A view of this client whose commands are retried for up to a day if the masters are unavailable.
   * See `Session.patient`.
   */
  get patient(): InodeClient {
    const options = this.options;
    return (this.#patient ??= new InodeClient(
      { ...options, session: options.session.patient() },
      this.shared,
    ));
  }

  /** Whether closing a new file waits for the UFS, unless a path policy says otherwise. */
  get isWriteThrough(): boolean {
    const { writeType } = this.options.config.client;
    return writeType === "THROUGH" || writeType === "CACHE_THROUGH";
  }

  isOpen(inode: InodeId): boolean {
    return this.shared.files.has(inode);
  }

  isOpenForWriting(inode: InodeId): boolean {
    return this.shared.files.get(inode)?.isWritable === true;
  }

  /** Whether this client has written to a file that is still open. */
  get isWriting(): boolean {
    return [...this.shared.files.values()].some(({ writer }) => writer !== undefined);
  }

  /** Number of files that are open in this client. */
  get openFiles(): number {
    return this.shared.files.size;
  }

  get writtenBytes(): number {
    return this.shared.writtenBytes;
  }

  get prefetcher(): SharedParts["prefetcher"] {
    return this.shared.prefetcher;
  }

  get transfers(): Transfers {
    return new Transfers(this.shared, this.options.blocks);
  }

  get byMount(): SharedParts["byMount"] {
    return this.shared.byMount;
  }

  get readBytes(): ReadBytes {
    return this.shared.readBytes;
  }

  create(parent: InodeId, name: string, options: CreateOptions): Promise<FileHandle> {
    return this.#files.create(parent, name, options);
  }

  truncate(
    inode: InodeId,
    size: number,
    missedMove?: OpenOptions["missedMove"],
  ): Promise<FileStatus> {
    return this.#files.truncate(inode, size, missedMove);
  }

  async open(inode: InodeId, options: OpenOptions): Promise<FileHandle> {
    if (options.resumed?.hasLocked === true) await this.#locks.restore(inode);
    return this.#files.open(inode, options);
  }

  announce(parent: InodeId, paths: readonly string[], signal?: AbortSignal): Promise<void> {
    return announce(this, this.options, { parent, paths }, signal);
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

  isOwn(inode: InodeId, from: number, to: number): boolean {
    return this.shared.ownVersions.include(inode, from, to);
  }

  onChange(change: Parameters<ChangeListener["onChange"]>[0]): void {
    const { inodes, recalled = [], endedWaits = [] } = change;
    this.shared.lockOwners.wake(endedWaits);
    this.#files.recalled(recalled);
    this.#files.changed(inodes);
  }

  onGap(): void {
    this.shared.lockOwners.wakeAll();
    this.#files.missed();
  }

  onLive(live: boolean): void {
    this.shared.isFeedLive = live;
    this.shared.lockOwners.wakeAll();
    this.#files.missed();
  }

  /**
   * Flushes every open handle, then throws the first error, if any. This does not count as a final
   * close, so a file that is being overwritten is still treated as unfinished.
   */
  async flushAll(): Promise<void> {
    const handles = [...this.shared.files.values()].flatMap((file) => [...file.handles]);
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
    const { atimes, awakeClock, background, local } = this.shared;
    this.shared.prefetcher?.close();
    this.shared.pages.close();
    await this.#files.close();
    // The data is committed, and the rest is not worth waiting out an outage for.
    this.options.masters.endOutageWaits();
    // Send buffered access times only if a session is open. They are not worth opening one for.
    if (this.options.session.current !== undefined) await atimes.flush();
    atimes.close();
    awakeClock.close();
    await Promise.all(background);
    await local.close();
    this.workers.close();
  }
}
