/**
 * Base class for file system decorators. It forwards every call, mapping inode arguments through
 * `inward` and returned attributes through `outward`.
 */
import type {
  AttributeChanges,
  Capacity,
  CreateOptions,
  DirectoryEntry,
  EditListener,
  FileHandle,
  FileSystem,
  KeptListing,
  LockOptions,
  LookupOptions,
  NodeOptions,
  OpenOptions,
  Ownership,
  ReadBytes,
  RenameOptions,
} from "./file-system.ts";
import { type InodeId, isDataSetId } from "../lib/ids.ts";
import type { ClientProperties } from "../lib/object-properties.ts";
import type { FileLock, LockRange, RequestedLock } from "../rpc/inode-rules/locks.ts";
import type { Actor, FileStatus } from "../rpc/protocol/namespace.ts";
import type { ParentAndName } from "./path-names.ts";
import type { InodeUpdate } from "./inode-updates.ts";

export abstract class DerivedFiles implements FileSystem {
  protected readonly below: FileSystem;

  constructor(below: FileSystem) {
    this.below = below;
  }

  abstract as(caller: Actor): FileSystem;

  get readBytes(): ReadBytes {
    return this.below.readBytes;
  }

  /** Maps an inode id to the id in the wrapped file system. */
  protected inward(inode: InodeId): InodeId {
    return inode;
  }

  /** Maps attributes returned by the wrapped file system. */
  protected outward(status: FileStatus): FileStatus {
    return status;
  }

  /** Chooses the owner of a new inode. */
  protected owned<T extends { readonly uid: number; readonly gid: number }>(options: T): T {
    return options;
  }

  protected opened(handle: FileHandle): FileHandle {
    return handle;
  }

  async lookup(parent: InodeId, name: string, options?: LookupOptions): Promise<FileStatus> {
    return this.outward(await this.below.lookup(this.inward(parent), name, options));
  }

  async walk(names: readonly string[]): Promise<FileStatus> {
    return this.outward(await this.below.walk(names));
  }

  async getStatus(inode: InodeId): Promise<FileStatus> {
    return this.outward(await this.below.getStatus(this.inward(inode)));
  }

  async isWithin(inode: InodeId, directory: InodeId, options?: LookupOptions): Promise<boolean> {
    return this.below.isWithin(this.inward(inode), this.inward(directory), options);
  }

  async *list(directory: InodeId, after?: string): AsyncIterable<DirectoryEntry> {
    for await (const { name, status, isDated } of this.below.list(this.inward(directory), after)) {
      yield { name, status: this.outward(status), isDated };
    }
  }

  async create(parent: InodeId, name: string, options: CreateOptions): Promise<FileHandle> {
    return this.opened(await this.below.create(this.inward(parent), name, this.owned(options)));
  }

  async makeNode(parent: InodeId, name: string, options: NodeOptions): Promise<FileStatus> {
    return this.outward(await this.below.makeNode(this.inward(parent), name, this.owned(options)));
  }

  async mkdir(parent: InodeId, name: string, options: Ownership): Promise<FileStatus> {
    return this.outward(await this.below.mkdir(this.inward(parent), name, this.owned(options)));
  }

  async link(inode: InodeId, parent: InodeId, name: string): Promise<FileStatus> {
    return this.outward(await this.below.link(this.inward(inode), this.inward(parent), name));
  }

  async unlink(parent: InodeId, name: string): Promise<void> {
    await this.below.unlink(this.inward(parent), name);
  }

  async rmdir(parent: InodeId, name: string): Promise<void> {
    await this.below.rmdir(this.inward(parent), name);
  }

  async rename(
    source: ParentAndName,
    target: ParentAndName,
    options?: RenameOptions,
  ): Promise<void> {
    const inwardOf = ({ parent, name }: ParentAndName) => ({ parent: this.inward(parent), name });
    await this.below.rename(inwardOf(source), inwardOf(target), options);
  }

  async syncDirectory(directory: InodeId): Promise<void> {
    await this.below.syncDirectory(this.inward(directory));
  }

  async setAttributes(inode: InodeId, changes: AttributeChanges): Promise<FileStatus> {
    return this.outward(await this.below.setAttributes(this.inward(inode), changes));
  }

  async getXattr(inode: InodeId, name: string): Promise<Uint8Array> {
    return this.below.getXattr(this.inward(inode), name);
  }

  async listXattrs(inode: InodeId): Promise<readonly string[]> {
    return this.below.listXattrs(this.inward(inode));
  }

  async storedOf(shown: FileStatus): Promise<{ status: FileStatus }> {
    if (!isDataSetId(shown.inode)) return { status: shown };
    const { status } = await this.below.storedOf({ ...shown, inode: this.inward(shown.inode) });
    return { status: this.outward(status) };
  }

  async propertiesOf(inode: InodeId): Promise<ClientProperties | undefined> {
    return this.below.propertiesOf(this.inward(inode));
  }

  async update(inode: InodeId, change: InodeUpdate): Promise<FileStatus> {
    return this.outward(await this.below.update(this.inward(inode), change));
  }

  async truncate(
    inode: InodeId,
    size: number,
    missedMove?: OpenOptions["missedMove"],
  ): Promise<FileStatus> {
    return this.outward(await this.below.truncate(this.inward(inode), size, missedMove));
  }

  async open(inode: InodeId, options: OpenOptions): Promise<FileHandle> {
    return this.opened(await this.below.open(this.inward(inode), options));
  }

  async announce(parent: InodeId, paths: readonly string[], signal?: AbortSignal): Promise<void> {
    await this.below.announce(this.inward(parent), paths, signal);
  }

  async lock(inode: InodeId, lock: RequestedLock, options?: LockOptions): Promise<FileStatus> {
    return this.outward(await this.below.lock(this.inward(inode), lock, options));
  }

  async unlock(inode: InodeId, range: LockRange): Promise<void> {
    await this.below.unlock(this.inward(inode), range);
  }

  async testLock(inode: InodeId, lock: RequestedLock): Promise<FileLock | undefined> {
    return this.below.testLock(this.inward(inode), lock);
  }

  wasRead(status: FileStatus): void {
    this.below.wasRead(status);
  }

  keepUnchanged(status: FileStatus, wantedMs: number): number {
    return this.below.keepUnchanged(status, wantedMs);
  }

  keepName(parent: InodeId, name: string, status: FileStatus, wantedMs: number): number {
    return this.below.keepName(this.inward(parent), name, status, wantedMs);
  }

  keepAbsent(parent: InodeId, name: string, wantedMs: number): number {
    return this.below.keepAbsent(this.inward(parent), name, wantedMs);
  }

  keepListing(directory: InodeId, wantedMs: number): KeptListing | undefined {
    return this.below.keepListing(this.inward(directory), wantedMs);
  }

  isOwn(inode: InodeId, from: number, to: number): boolean {
    return this.below.isOwn(inode, from, to);
  }

  onEdited(listener: EditListener): void {
    this.below.onEdited(listener);
  }

  async statFs(inode?: InodeId): Promise<Capacity> {
    return this.below.statFs(inode === undefined ? undefined : this.inward(inode));
  }
}
