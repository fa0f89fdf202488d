/**
 * The read operations of `DeferredFiles`, which queues changes locally before committing them to
 * the masters. Reads must see those changes, so they either consult the in-memory view of them (the
 * overlay) or commit them first.
 */
import { hasCode, WeirError } from "../../lib/errors.ts";
import { type InodeId, isDataSetId, rootInodeId } from "../../lib/ids.ts";
import { permission } from "../../rpc/inode-rules/access.ts";
import type { FileLock, RequestedLock } from "../../rpc/inode-rules/locks.ts";
import { type FileStatus, maxNameBytes } from "../../rpc/protocol/namespace.ts";
import { needsNameLease } from "../directory-leases/path-leases.ts";
import { DerivedFiles } from "../derived-files.ts";
import type { Capacity, DirectoryEntry, KeptListing, LookupOptions } from "../file-system.ts";
import type { InodeClient } from "../inode-client.ts";
import { noSuchName } from "../metadata/no-such-name.ts";
import type { PendingChanges } from "./pending-changes.ts";
import { may } from "../caller.ts";

export abstract class OverlaidFiles extends DerivedFiles {
  protected readonly client: InodeClient;
  protected readonly pending: PendingChanges;

  constructor(client: InodeClient, pending: PendingChanges) {
    super(client);
    this.client = client;
    this.pending = pending;
  }

  override async lookup(
    parent: InodeId,
    name: string,
    options?: LookupOptions,
  ): Promise<FileStatus> {
    const { overlay } = this.pending;
    const directory = overlay.status(parent);
    if (directory === undefined) return super.lookup(parent, name, options);
    const isPlain = name !== "." && name !== ".." && name.length <= maxNameBytes;
    if (
      isPlain &&
      directory.kind === "directory" &&
      may(this.client.identity, directory, permission.execute)
    ) {
      const child = overlay.child({ parent, name });
      if (child === "absent") throw noSuchName(parent, name);
      try {
        if (child === undefined) return await super.lookup(parent, name, options);
        const status = await this.getStatus(child);
        // This mount queues `mkdir d`, and the masters commit it, but the response is delayed. The
        // lease is revoked meanwhile, and another client renames `d`. The overlay still has the old
        // name. For a directory, a link or a fresh lookup, it therefore counts only under the
        // lease.
        const needsLease = needsNameLease(status) || options?.fresh === true;
        if (!needsLease || this.#isLeased(parent)) return status;
      } catch (error) {
        // A chmod that is still queued may grant the permission, so commit it and retry below.
        if (!hasCode(error, "PermissionDenied")) throw error;
      }
    }
    await this.pending.settle(parent);
    return super.lookup(parent, name, options);
  }

  override async walk(names: readonly string[]): Promise<FileStatus> {
    if (this.pending.files.size === 0 && this.pending.queue.isEmpty) return super.walk(names);
    let status = await this.getStatus(rootInodeId);
    for (const name of names) status = await this.lookup(status.inode, name);
    return status;
  }

  override async getStatus(inode: InodeId): Promise<FileStatus> {
    return this.pending.overlay.status(inode) ?? super.getStatus(inode);
  }

  override async isWithin(
    inode: InodeId,
    directory: InodeId,
    options?: LookupOptions,
  ): Promise<boolean> {
    const { overlay } = this.pending;
    // The masters do not know a queued inode yet, but they know the directory that will have it.
    const origin = overlay.originOf(inode);
    if (overlay.status(inode)?.nlink === 0) return false;
    if (origin === undefined) return super.isWithin(inode, directory, options);
    return inode === directory || this.isWithin(origin.parent, directory, options);
  }

  override list(directory: InodeId, after?: string): AsyncIterable<DirectoryEntry> {
    // A data set has no pending changes, and each generator adds a tenth to the time of its walk.
    return isDataSetId(directory)
      ? this.below.list(directory, after)
      : this.#list(directory, after);
  }

  async *#list(directory: InodeId, after?: string): AsyncGenerator<DirectoryEntry> {
    await this.pending.settle(directory);
    for await (const entry of super.list(directory, after)) {
      // This client may have removed or replaced the entry since the listing began.
      const child = this.pending.overlay.child({ parent: directory, name: entry.name });
      if (child === undefined) yield entry;
      else if (child !== "absent") yield { name: entry.name, status: await this.getStatus(child) };
    }
  }

  override async getXattr(inode: InodeId, name: string): Promise<Uint8Array> {
    const xattrs = this.#xattrsOf(inode);
    if (xattrs?.has(name) === false) {
      throw new WeirError(
        "NoData",
        `Cannot read attribute "${name}" of inode ${inode}: it has no such attribute`,
      );
    }
    if (
      xattrs !== undefined &&
      may(this.client.identity, this.pending.overlay.status(inode)!, permission.read)
    ) {
      return Uint8Array.from(xattrs.get(name)!);
    }
    await this.pending.settle(inode);
    return this.below.getXattr(inode, name);
  }

  override async listXattrs(inode: InodeId): Promise<readonly string[]> {
    const xattrs = this.#xattrsOf(inode);
    return xattrs === undefined ? this.below.listXattrs(inode) : [...xattrs.keys()].sort();
  }

  override async testLock(inode: InodeId, lock: RequestedLock): Promise<FileLock | undefined> {
    await this.pending.settle(inode);
    return this.below.testLock(inode, lock);
  }

  override statFs(inode?: InodeId): Promise<Capacity> {
    const origin = inode && this.pending.overlay.originOf(inode);
    return origin ? this.statFs(origin.parent) : this.below.statFs(inode);
  }

  override keepUnchanged(status: FileStatus, wantedMs: number): number {
    const { overlay, files } = this.pending;
    if (!overlay.has(status.inode)) return this.below.keepUnchanged(status, wantedMs);
    // Most programs call fstat(2) right after they create a file, so the kernel may cache the
    // attributes of an empty one. That is safe, because the kernel drops the size and times by
    // itself at the first write.
    const file = files.get(status.inode);
    if (file?.isBuffering !== true || file.status.size > 0) return 0;
    return this.#promise(file.creation.effects.created!.parent, wantedMs);
  }

  override keepName(parent: InodeId, name: string, status: FileStatus, wantedMs: number): number {
    const isQueued = this.pending.overlay.originOf(status.inode) !== undefined;
    return isQueued
      ? this.#promise(status.inode, wantedMs)
      : super.keepName(parent, name, status, wantedMs);
  }

  override keepListing(directory: InodeId, wantedMs: number): KeptListing | undefined {
    if (this.pending.overlay.has(directory)) return undefined;
    return this.below.keepListing(directory, wantedMs);
  }

  protected override outward(status: FileStatus): FileStatus {
    return this.pending.overlay.status(status.inode) ?? status;
  }

  /**
   * Returns the extended attributes of an inode that has uncommitted changes, or undefined if they
   * must be fetched from the masters.
   */
  #xattrsOf(inode: InodeId): ReadonlyMap<string, Uint8Array> | undefined {
    const status = this.pending.overlay.status(inode);
    if (status === undefined) return undefined;
    return status.hasXattrs === true ? this.pending.files.get(inode)?.xattrs : new Map();
  }

  #isLeased(directory: InodeId): boolean {
    return (
      (this.client.leases?.table.remainingMs(this.#committed(directory), "exclusive") ?? 0) > 0
    );
  }

  #promise(directory: InodeId, wantedMs: number): number {
    return this.client.leases!.table.promiseBelow(this.#committed(directory), {
      directory,
      wantedMs,
    });
  }

  /** Returns the directory or, while its creation is queued, the ancestor whose lease covers it. */
  #committed(directory: InodeId): InodeId {
    const origin = this.pending.overlay.originOf(directory);
    return origin === undefined ? directory : this.#committed(origin.parent);
  }
}
