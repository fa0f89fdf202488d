/**
 * The `FileSystem` implementation that talks to a Weir cluster. Each instance acts as one user. The
 * base classes read and change metadata, and this one adds open files and locks. `createInodeClient`
 * in wiring.ts builds it.
 */
import { type InodeId, isDataSetId } from "../lib/ids.ts";
import type { FileLock, LockRange, RequestedLock } from "../rpc/inode-rules/locks.ts";
import type { Actor, FileStatus } from "../rpc/protocol/namespace.ts";
import type { ChangeListener } from "./metadata/change-feed.ts";
import type {
  CreateOptions,
  EditListener,
  FileHandle,
  FileSystem,
  LockOptions,
  OpenOptions,
  ReadBytes,
} from "./file-system.ts";
import type { LockDelegations, SavedLocks } from "./locks/delegations.ts";
import type { FileLocks } from "./locks/file-locks.ts";
import { InodeCommands } from "./inodes/inode-commands.ts";
import type { LocalState } from "./inodes/inode-metadata.ts";
import type { OpenFiles } from "./inodes/open-files.ts";
import type { OwnVersions } from "./files/own-versions.ts";
import type { InodeClientOptions } from "./inode-client-options.ts";
import type { Workers } from "./workers.ts";
import { announce } from "./inodes/announce.ts";
import type { Transfers } from "./read/transfers.ts";
import type { Commits } from "./commit/commits.ts";
import type { FetchQueue } from "./prefetch/queue.ts";
import { personOf } from "./caller.ts";
import type { ClientTraffic } from "./traffic.ts";
import { isSyncedByClose } from "../rpc/protocol/durability.ts";
import { isWriteThrough } from "./write/until-persisted.ts";
import type { SmallFiles } from "./files/small-files.ts";

interface Dependencies extends LocalState {
  readonly workers: Workers;
  readonly queue: FetchQueue;
  readonly transfers: Transfers;
  readonly smallFiles: SmallFiles | undefined;
  readonly traffic: ClientTraffic;
  readonly versions: Pick<OwnVersions, "include">;
  readonly delegations: Pick<LockDelegations, "saveIn">;
  /** Builds the components that send their own requests through `inodes`. */
  connect(inodes: InodeClient): { opens: OpenFiles; commits: Commits; locks: FileLocks };
  /** Returns a client with other options that shares this one's open files and caches. */
  clientFor(options: InodeClientOptions): InodeClient;
  /** Closes all components, in an order that lets `opens` commit its pending writes. */
  close(opens: OpenFiles): Promise<void>;
}

export class InodeClient extends InodeCommands implements FileSystem {
  readonly commits: Commits;
  readonly workers: Workers;
  /** Undefined if prefetching is off. */
  readonly queue: FetchQueue;
  readonly transfers: Transfers;
  readonly traffic: ClientTraffic;
  readonly #dependencies: Dependencies;
  readonly #opens: OpenFiles;
  readonly #locks: FileLocks;
  #patient: InodeClient | undefined;

  constructor(options: InodeClientOptions, dependencies: Dependencies) {
    super(options, dependencies);
    this.#dependencies = dependencies;
    this.workers = dependencies.workers;
    this.queue = dependencies.queue;
    this.transfers = dependencies.transfers;
    this.traffic = dependencies.traffic;
    ({
      opens: this.#opens,
      commits: this.commits,
      locks: this.#locks,
    } = dependencies.connect(this));
  }

  /** Returns a view of this client that acts as `caller`. Closing it also closes the original. */
  as(caller: Actor): InodeClient {
    const masters = this.options.masters.as(caller);
    const session = this.options.session.through(masters);
    return this.#dependencies.clientFor({ ...this.options, masters, session, caller });
  }

  /**
   * A view of this client whose commands are retried for up to a day if the masters are unavailable.
   * See `Session.patient`.
   */
  get patient(): InodeClient {
    const { options } = this;
    this.#patient ??= this.#dependencies.clientFor({
      ...options,
      session: options.session.patient(),
    });
    return this.#patient;
  }

  /** Whether closing a new file waits for the UFS, unless a path policy says otherwise. */
  get isWriteThrough(): boolean {
    return isWriteThrough(this.options.config.client.writeType);
  }

  /** Whether closing a new file waits for a disk, unless a path policy says otherwise. */
  get syncsAtClose(): boolean {
    return isSyncedByClose(this.options.config.client, this.options.config.client);
  }

  isOpen(inode: InodeId): boolean {
    return this.files.get(inode) !== undefined;
  }

  isOpenForWriting(inode: InodeId): boolean {
    return this.files.get(inode)?.isWritable === true;
  }

  /** Whether this client has written to a file that is still open. */
  get isWriting(): boolean {
    return this.files.writers.length > 0;
  }

  /** Number of files that are open in this client. */
  get openFiles(): number {
    return this.files.size + (this.#dependencies.smallFiles?.handles.size ?? 0);
  }

  get openInodes(): InodeId[] {
    const small = [...(this.#dependencies.smallFiles?.handles ?? [])];
    return [...this.files.all, ...small.map(({ status }) => status)].map(({ inode }) => inode);
  }

  get readBytes(): ReadBytes {
    return this.traffic.readBytes;
  }

  create(parent: InodeId, name: string, options: CreateOptions): Promise<FileHandle> {
    return this.#opens.create(parent, name, options);
  }

  truncate(
    inode: InodeId,
    size: number,
    missedMove?: OpenOptions["missedMove"],
  ): Promise<FileStatus> {
    return this.#opens.truncate(inode, size, missedMove);
  }

  async open(inode: InodeId, options: OpenOptions): Promise<FileHandle> {
    if (options.resumed?.hasLocked === true) await this.#locks.restore(inode);
    const { smallFiles } = this.#dependencies;
    if (smallFiles === undefined || !isDataSetId(inode)) return this.#opens.open(inode, options);
    const open = (...args: [InodeId, OpenOptions]) => this.#opens.open(...args);
    const { masters, caller } = this.options;
    const user = { masters, open, uid: personOf(caller, masters.credentials).uid };
    return (await smallFiles.open(user, inode, options)) ?? open(inode, options);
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

  /**
   * Saves the locks that the masters do not know yet, for a process that resumes this session. Call it
   * after `resumeSession`, and before any file is opened.
   */
  saveLocksIn(saved: SavedLocks): Promise<void> {
    return this.#dependencies.delegations.saveIn(saved);
  }

  isOwn(inode: InodeId, from: number, to: number): boolean {
    return this.#dependencies.versions.include(inode, from, to);
  }

  onEdited(listener: EditListener): void {
    this.#dependencies.files.onEdited = listener;
  }

  onChange(change: Parameters<ChangeListener["onChange"]>[0]): void {
    const { index, inodes, recalled = [], endedWaits = [] } = change;
    this.#dependencies.waits.notify(index, endedWaits, recalled);
    this.#opens.recalled(recalled);
    this.#opens.changed(inodes);
  }

  /** Called when notifications may have been missed: after a gap, a connect or a disconnect. */
  onGap(): void {
    this.#dependencies.waits.wakeAll();
    this.#opens.missed();
  }

  /**
   * Flushes every open handle, then throws the first error, if any. This does not count as a final
   * close, so a file that is being overwritten is still treated as unfinished.
   */
  async flushAll(): Promise<void> {
    const handles = this.files.all.flatMap((file) => [...file.handles]);
    const flushes = handles.map((handle) => handle.flushUnfinished());
    await Promise.allSettled(flushes);
    await Promise.all(flushes);
  }

  /** Commits the pending writes of all open files. Failures are reported through their handles. */
  flushWriters(): Promise<void> {
    return this.#opens.flushWriters();
  }

  /**
   * Commits pending writes and releases the client's resources. A failed write is reported through
   * the file's handles, not thrown here.
   */
  close(): Promise<void> {
    return this.#dependencies.close(this.#opens);
  }
}
