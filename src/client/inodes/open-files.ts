/**
 * Creates, opens and truncates files for one caller, and passes remote changes to open files.
 *
 * A mount's lookup cannot stand in for its open, because the kernel may have made it before another
 * client's close.
 *
 * Invariant: an open contacts the masters, for close-to-open consistency and the permission check,
 * unless its caller has just done so (`resolved`), or a directory lease covers the file and the open
 * only reads it, or only writes it under a spare write lease.
 */
import { hasCode, WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import { permission } from "../../rpc/inode-rules/access.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import { finishCreate, needsEmptying } from "../write/draft.ts";
import type { CreateOptions, FileHandle, OpenOptions } from "../file-system.ts";
import { HeldVersions } from "../files/held-versions.ts";
import type { InodeCommands } from "./inode-commands.ts";
import { InodeWriter } from "../write/inode-writer.ts";
import { type FileHost, OpenFile } from "../files/open-file.ts";
import type { SharedFile } from "../files/shared-file.ts";
import type { Session } from "../session/session.ts";
import type { SharedFiles } from "../files/shared-files.ts";
import type { InodeClientOptions } from "../inode-client-options.ts";
import { retryWhileBusy } from "../retry-while-busy.ts";
import type { TruncateOptions } from "../write/size-changes.ts";

interface Dependencies {
  readonly inodes: InodeCommands;
  readonly files: SharedFiles;
  readonly host: Omit<FileHost, "truncate" | "onClosed">;
}

export class OpenFiles {
  readonly #session: Session;
  readonly #cache: InodeClientOptions["cache"];
  readonly #inodes: InodeCommands;
  readonly #files: SharedFiles;
  readonly #held: HeldVersions;
  readonly #host: FileHost;
  /** Number of failed creates that may have left a draft. */
  #uncertainCreates = 0;

  constructor(options: InodeClientOptions, { inodes, files, host }: Dependencies) {
    const { session, clock, logger } = options;
    this.#session = session;
    this.#cache = options.cache;
    this.#inodes = inodes;
    this.#files = files;
    const fetchStatus = (inode: InodeId) => inodes.fetchStatus(inode);
    const onStatus = (file: SharedFile, status: FileStatus) =>
      file.followEdits(status, files.onEdited);
    this.#held = new HeldVersions({ session, clock, logger, files, fetchStatus, onStatus });
    this.#host = {
      ...host,
      // ftruncate(2) must work on a file opened for writing, even if a chmod has since made it
      // read-only. The masters skip the permission check for the holder of the write lease, so
      // take that lease unless the caller is root.
      truncate: (inode, size, holder, opened) =>
        this.#truncate(inode, size, { lease: inodes.identity !== "superuser", holder, opened }),
      onClosed: (file) => this.#onClosed(file),
    };
  }

  async create(parent: InodeId, name: string, options: CreateOptions): Promise<FileHandle> {
    const created = await retryWhileBusy(this.#host.writes, async () => {
      const leasing = { ...options, kind: "file", lease: true } as const;
      const leased = await this.#inodes.createInode(parent, name, leasing);
      this.#host.writes.cleanup.requireNoRollback(leased.status.inode);
      return leased;
    }).catch((error: unknown) => {
      if (options.unnamed !== true) this.createFailed(parent, name, error);
      throw error;
    });
    const handle = this.openCreated(created, options);
    const isJobOutput = created.status.lineageId !== undefined;
    if (options.append === true && isJobOutput) await this.#releaseLeaseForJob(handle);
    return handle;
  }

  /** Ends, in the background, the draft that a failed create may have begun. */
  createFailed(parent: InodeId, name: string, error: unknown): void {
    if (!(error instanceof WeirError && error.outcome === "unknown")) return;
    this.#uncertainCreates++;
    const find = () => this.#unclaimed(parent, name);
    void finishCreate(parent, find, this.#host.writes).then(() => this.#uncertainCreates--);
  }

  /** Looks up a file, unless one of this client's handles will end its draft. */
  async #unclaimed(parent: InodeId, name: string): Promise<FileStatus | undefined> {
    this.#cache.forgetName(parent, name);
    const found = await this.#inodes.lookup(parent, name);
    return found && this.#files.get(found.inode)?.writer?.draft.kind === undefined
      ? found
      : undefined;
  }

  /** Returns a handle for a file whose create command also acquired the write lease. */
  openCreated(
    { status, writeId, token, blockFileInode }: Awaited<ReturnType<InodeCommands["createInode"]>>,
    { writeReplicas, append, followsEdits, unnamed, durable }: Partial<CreateOptions>,
  ): FileHandle {
    const file = this.#files.ensure(status.inode);
    this.#cache.watchOpened(status, this.#cache.mark().index);
    if (unnamed === true) file.unlinked = true;
    const session = this.#session.current;
    // A create that has found an existing file is answered with that file's spare lease, if it has one.
    if (writeId !== undefined) this.#host.writes.spares?.claim(status.inode, session);
    const usable = writeId !== undefined && !this.#host.writes.cleanup.isSpent(writeId);
    if (usable && session !== undefined && file.writer === undefined) {
      const lease = { session, writeId, token };
      file.writer = new InodeWriter(this.#host.writes, status, {
        writeReplicas,
        lease,
        blockFileInode,
      });
    } else if (usable) file.writer?.learnLease();
    const draft = status.draft === "new" ? status.draft : undefined;
    const openOptions = {
      read: unnamed !== true,
      write: true,
      append,
      writeReplicas,
      followsEdits,
      draft,
      skipsWriteThrough: unnamed,
      unnamed,
      durable,
    };
    return new OpenFile(this.#host, file, status, openOptions);
  }

  async open(inode: InodeId, requested: OpenOptions): Promise<FileHandle> {
    const options = { ...requested };
    // The masters let only sessions that are older than a deletion write to a file in the trash. If
    // the session began with the first write, a program could open the file, another client delete
    // it, and that write fail. So the session must exist before the open.
    if (options.write && this.#session.current === undefined) await this.#session.ensure();
    const index = options.resolved?.appliedIndex ?? this.#cache.mark().index;
    const status = await this.#opened(inode, options).catch((error: unknown) => {
      if (hasCode(error, "NotFound")) this.#inodes.forget(inode);
      throw error;
    });
    if (options.named === true && status.nlink === 0) {
      throw new WeirError("NotFound", `Cannot open inode ${inode}: it has been unlinked`);
    }
    if (options.write || options.truncate === true)
      this.#requireCurrentName(status, options.missedMove);
    if (status.kind === "directory") {
      throw new WeirError("IsDirectory", `Cannot open inode ${inode}: it is a directory`);
    }
    if (status.kind !== "file") {
      throw new WeirError(
        "InvalidArgument",
        `Cannot open inode ${inode}: it is a ${status.kind}, expected a file`,
      );
    }
    this.#cache.watchOpened(status, index);
    // Take over the draft of a failed create, which `createFailed` would not find after a rename.
    if (this.#uncertainCreates > 0 && options.write && status.draft === "new")
      options.draft ??= "new";
    if (options.truncate === true) {
      return this.#pinned(inode, async (file) => {
        const { writeReplicas } = options;
        // Truncating for a write starts a draft: an overwrite that is rolled back if the writer
        // dies. An empty file has no content to restore, so it needs no draft and only gets a new
        // mtime.
        const isDraft = options.write && needsEmptying(status);
        const writer = (file.writer ??= new InodeWriter(this.#host.writes, status, {
          writeReplicas,
        }));
        try {
          const holder = isDraft ? options : undefined;
          await writer.sizes.truncate(0, { lease: isDraft, holder, opened: status });
        } catch (error) {
          if (hasCode(error, "Stale")) this.#inodes.forget(inode);
          // Another handle's close may have left it to this one to complete the draft.
          const { draft } = writer;
          if (
            draft.holders.delete(options) &&
            draft.holders.size === 0 &&
            draft.kind !== undefined
          ) {
            await writer
              .flush({ release: true, sync: false, endDraft: "complete" })
              .catch(() => undefined);
          }
          throw error;
        }
        return new OpenFile(this.#host, file, writer.pendingStatus(), options);
      });
    }
    const file = this.#files.ensure(inode);
    const handle = new OpenFile(this.#host, file, status, options);
    // The masters keep an unlinked file's data only if a client asks them to. We normally ask when
    // notified of the unlink, but this file was unlinked before the open, so ask now.
    if (status.nlink === 0) this.#held.changed(file);
    return handle;
  }

  async truncate(
    inode: InodeId,
    size: number,
    missedMove?: OpenOptions["missedMove"],
  ): Promise<FileStatus> {
    // Check this caller's permission, since an existing writer may belong to another user.
    // Requesting write access also revalidates the file against the UFS.
    this.#requireCurrentName(await this.#inodes.fetchStatus(inode, permission.write), missedMove);
    return this.#truncate(inode, size, { lease: false });
  }

  /** Handles inode changes reported by the change feed. */
  changed(inodes: readonly InodeId[]): void {
    if (this.#files.size === 0) return;
    for (const inode of inodes) {
      const file = this.#files.get(inode);
      if (file !== undefined) this.#held.changed(file);
    }
  }

  /** Releases write leases that other clients are waiting for. */
  recalled(inodes: readonly InodeId[]): void {
    for (const inode of inodes) this.#files.get(inode)?.writer?.onRecalled();
  }

  /**
   * Called when change notifications were missed. Assumes the worst: that every open file has
   * changed and that other clients are waiting for all of our write leases.
   */
  missed(): void {
    for (const file of this.#files.all) {
      file.writer?.missedRecall();
      this.#held.changed(file);
    }
  }

  /** Commits pending writes. A failure is reported through the file's handles. */
  async flushWriters(): Promise<void> {
    const { writers } = this.#files;
    await Promise.allSettled(writers.map((each) => each.flush({ release: true, sync: false })));
  }

  /** Commits pending writes, and accepts no more. */
  async close(): Promise<void> {
    this.#held.close();
    await Promise.all(
      this.#files.writers.map(async (writer) => {
        await writer.flush({ release: true, sync: false }).catch(() => undefined);
        writer.abandon();
      }),
    );
  }

  /**
   * Releases the write lease before an append to a job's output. The append may wait for the job to
   * run, and the job needs the lease, so keeping it would deadlock.
   */
  async #releaseLeaseForJob(handle: FileHandle): Promise<void> {
    try {
      await handle.flush();
    } catch (error) {
      await handle.close().catch(() => undefined);
      throw error;
    }
  }

  #requireCurrentName(
    { inode, movedIndex }: FileStatus,
    missedMove: OpenOptions["missedMove"],
  ): void {
    if (movedIndex === undefined || missedMove?.(movedIndex) !== true) return;
    this.#cache.forgetNames(inode, movedIndex);
    throw new WeirError("NotFound", `Cannot write inode ${inode}: it has been moved`);
  }

  /** Checks the permissions for an open and returns the current status. */
  async #opened(inode: InodeId, options: OpenOptions): Promise<FileStatus> {
    const writer = this.#files.get(inode)?.writer;
    const hasOwnWrites = writer !== undefined && writer.busy && options.snapshot !== true;
    if (options.resolved !== undefined && !hasOwnWrites) {
      const { status, layout, lazy = false } = options.resolved;
      // The status may describe the version before an overwrite, which only the handle can locate.
      if (options.snapshot === true && status.draft !== undefined) return status;
      if (layout !== undefined) this.#inodes.layouts.adopt(layout);
      // A job's output may have to be computed first. Fetch its layout even for a lazy open,
      // because that request waits for the job.
      const mayBeMissing = status.lineageId !== undefined;
      if ((lazy && !mayBeMissing) || this.#inodes.layouts.cached(status, 0) !== undefined)
        return status;
    }
    const needed = options.access ?? accessOf(options);
    const isSuperuser = this.#inodes.identity === "superuser";
    // The superuser needs no permission check. Still check write access, so that the open fails on
    // a read-only mount.
    const asks = isSuperuser && (needed & permission.write) === 0 ? undefined : needed;
    if (hasOwnWrites) {
      const fresh = await this.#inodes.fetchStatus(inode, asks);
      const own = writer.pendingStatus();
      // Prefer the masters' status if it is newer. The local writer may not know yet that its lease
      // was revoked and that another client has changed the file.
      const { nlink, movedIndex } = fresh;
      return fresh.version > own.version ? fresh : { ...own, nlink, movedIndex };
    }
    const { leases } = this.#inodes;
    if (leases !== undefined && needed === permission.read && !options.write) {
      const leased = await leases.open(inode, this.#inodes.layouts);
      if (leased !== undefined) return leased;
    }
    const spare = this.#host.writes.spares?.statusOf(inode);
    if (spare !== undefined && needed === permission.write && options.truncate !== true) {
      const leased = leases?.openToWrite(spare);
      if (leased !== undefined) return leased;
    }
    if (!options.read || options.truncate === true) return this.#inodes.fetchStatus(inode, asks);
    try {
      return await this.#locate(inode, asks);
    } catch (error) {
      if (!options.write || !hasCode(error, "Lost")) throw error;
      // A file whose data is lost may still be opened for writing, unless it is a job's output: a
      // write would prevent recomputing it.
      const status = await this.#inodes.fetchStatus(inode, asks);
      if (status.lineageId !== undefined) throw error;
      return status;
    }
  }

  /**
   * Fetches the file's status. When opening for reading, the same request fetches the locations of
   * the first blocks, unless they are cached.
   */
  async #locate(inode: InodeId, access: number | undefined): Promise<FileStatus> {
    const reads = access === undefined || (access & permission.read) !== 0;
    if (!reads || this.#isLocated(inode)) {
      const status = await this.#inodes.fetchStatus(inode, access);
      // A job's output is empty until the job has run, and only a layout request waits for that.
      const mayBeMissing = status.lineageId !== undefined && status.size === 0;
      if (!reads || !mayBeMissing) return status;
    }
    if (this.#inodes.identity === "superuser") {
      return (await this.#inodes.layouts.fetch(inode, 0, { access, opening: true })).status;
    }
    // A layout request checks only read permission; other permissions need a separate call.
    const asksMore = access !== undefined && access !== permission.read;
    const checked = asksMore ? await this.#inodes.fetchStatus(inode, access) : undefined;
    const { status } = await this.#inodes.layouts.fetch(inode, 0, { opening: !asksMore });
    return checked ? { ...status, movedIndex: checked.movedIndex } : status;
  }

  #isLocated(inode: InodeId): boolean {
    const cached = this.#cache.status(inode);
    return cached !== undefined && this.#inodes.layouts.cached(cached, 0) !== undefined;
  }

  #truncate(inode: InodeId, size: number, options: TruncateOptions): Promise<FileStatus> {
    return this.#pinned(inode, async (file) => {
      const known = await this.#inodes.committedStatus(inode);
      // Always go through the writer, which serializes size changes and commits.
      const writer = (file.writer ??= new InodeWriter(this.#host.writes, known));
      await writer.sizes.truncate(size, options);
      return writer.pendingStatus();
    });
  }

  /**
   * Runs `use` with the inode's `SharedFile`, which is kept during the call even if no handle is
   * open.
   */
  async #pinned<T>(inode: InodeId, use: (file: SharedFile) => Promise<T>): Promise<T> {
    const file = this.#files.ensure(inode);
    file.pins++;
    try {
      return await use(file);
    } finally {
      file.pins--;
      this.#onClosed(file);
    }
  }

  #onClosed(file: SharedFile): void {
    if (!this.#files.removeIfUnused(file)) return;
    file.writer?.abandon();
    this.#held.closed(file);
  }
}

/** Returns the permission bits that an open requires. */
function accessOf({ read, write, truncate }: OpenOptions): number {
  const writes = write || truncate === true;
  return (read ? permission.read : 0) | (writes ? permission.write : 0);
}
