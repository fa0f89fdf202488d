/**
 * Decides which of a writer's commits must sync their data, and tracks what is known to be on disk.
 *
 * The kernel does not pass sync(2) or syncfs(2) to a FUSE mount, so a close must be as durable as
 * an fsync.
 *
 * Invariant: data is synced before the commit that refers to it, so a power loss at any moment leaves a
 * committed version whole. `staysDurable` and `mustSpill` have the exceptions.
 */
import type { InodeId } from "../../lib/ids.ts";
import { isMemoryOnly, isSyncedByClose } from "../../rpc/protocol/durability.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import type { BlockFileUpload } from "./block-file-upload.ts";
import type { Draft } from "./draft.ts";
import type { PendingExtents } from "./pending-extents.ts";
import type { PendingFile } from "./pending-file.ts";
import type { WriteTargets } from "./targets.ts";

interface DurabilityParts {
  readonly targets: WriteTargets;
  readonly file: PendingFile;
  readonly upload: BlockFileUpload;
  readonly draft: Draft;
  /** Whether the file is a part of a multipart upload. */
  readonly isPart: boolean;
}

export class Durability {
  readonly #inode: InodeId;
  readonly #targets: WriteTargets;
  readonly #file: PendingFile;
  readonly #upload: BlockFileUpload;
  readonly #draft: Draft;
  readonly #isPart: boolean;
  #syncsEveryCommit = false;
  #spills = false;
  /**
   * Set if the content that the file had before this writer started may not be on disk yet. An
   * fsync must then sync that content too.
   */
  #isBaseUnsynced: boolean;
  /** Set if the file has had content that a close or an fsync may have promised to keep. */
  #hasPromisedData: boolean;

  constructor({ targets, file, upload, draft, isPart }: DurabilityParts) {
    this.#inode = file.status.inode;
    this.#targets = targets;
    this.#file = file;
    this.#upload = upload;
    this.#draft = draft;
    this.#isPart = isPart;
    this.#isBaseUnsynced = this.#mayBeUnsynced(file.status);
    this.#hasPromisedData = file.status.size > 0;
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
    if (version !== this.#file.status.version) return;
    this.#isBaseUnsynced = false;
    this.#upload.markSealedSynced();
  }

  /**
   * If the file's version has changed, rechecks whether its committed data is known to be on disk.
   */
  checkBase(status: FileStatus): void {
    if (status.version === this.#file.status.version) return;
    this.#isBaseUnsynced = this.#mayBeUnsynced(status);
    this.#hasPromisedData ||= status.size > 0;
  }

  /** Records that a close or an fsync has promised to keep the file's content. */
  notePromise(): void {
    this.#hasPromisedData ||= this.#file.size > 0;
  }

  /** Records whether `version`, just committed on top of `before`, is entirely on disk. */
  noteSynced(version: number, before: number, options: { sync: boolean; nothing: boolean }): void {
    const { synced } = this.#targets;
    const wasSynced = options.nothing && synced.get(this.#inode) === before;
    if (this.isSynced && (options.sync || wasSynced)) synced.set(this.#inode, version);
  }

  /** Returns whether an fsync may store these writes in a block file of their own. */
  mayBeWhole(extents: PendingExtents): boolean {
    return !this.#syncsEveryCommit && !this.#isLogging(extents);
  }

  /**
   * Returns whether a commit must sync its data unasked, as it must if a close promises that, or once
   * the file has been fsynced. Otherwise a power loss could leave metadata that points to lost data.
   */
  staysDurable({ release }: { readonly release: boolean }): boolean {
    if (isMemoryOnly(this.#file.status)) return false;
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
  get mustSpill(): boolean {
    if (this.#syncsEveryCommit) return this.#spills && !this.#syncsLater;
    return this.#isSyncedByClose && (this.#hasPromisedData || this.#draft.kind === "overwrite");
  }

  /**
   * Returns whether the writes only append to a file that has been synced before. Otherwise a small
   * fsync gets a block file of its own, which a worker stores in a pack much faster than it can sync a
   * growing one. A database overwrites the same pages again, and its journal is soon removed. But a log
   * would keep an extent and a block file for every record.
   */
  #isLogging({ pieces }: PendingExtents): boolean {
    const isAppend = pieces.every(({ fileOffset }) => fileOffset >= this.#file.status.size);
    return isAppend && this.#targets.synced.has(this.#inode);
  }

  #mayBeUnsynced({ size, persistence, version }: FileStatus): boolean {
    return (
      size > 0 && persistence !== "persisted" && this.#targets.synced.get(this.#inode) !== version
    );
  }

  /** Nobody could open a file without a name after a power loss. */
  get #isSyncedByClose(): boolean {
    return this.#file.status.nlink > 0 && isSyncedByClose(this.#file.status, this.#targets);
  }

  /** Whether the file will be synced or spilled as a whole. A part has no layout for that. */
  get #syncsLater(): boolean {
    return this.#file.status.nlink === 0 && !this.#isPart;
  }
}
