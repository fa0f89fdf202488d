/**
 * Commands that change names and attributes of inodes.
 *
 * Invariant: what this client did is seen by its own later calls: results and invalidations of its commands enter the
 * cache before the call returns.
 */
import { hasCode, WeirError } from "../../lib/errors.ts";
import type { InodeId, TreeOpId, WriteId } from "../../lib/ids.ts";
import {
  type FileKind,
  type FileStatus,
  maxNameBytes,
  type WriteType,
} from "../../rpc/protocol/namespace.ts";
import type { AttributeChanges, Ownership, RenameOptions } from "../file-system.ts";
import { lowerHeights } from "./heights.ts";
import type { InodeMetadata } from "./inode-metadata.ts";
import type { AnswerTime, MetadataCache } from "./cache.ts";
import type { SharedFile } from "../files/open-file.ts";
import type { PathPlace } from "../path-names.ts";
import type { Session } from "../session.ts";
import type { InodeClientOptions } from "../shared-parts.ts";
import { untilRemoved } from "./until-removed.ts";

/** Tries of a move whose tree is taken for too deep: others may change it while it is measured. */
const maxRenames = 8;

export interface NewInode extends Ownership {
  readonly kind: FileKind;
  /** Of a symbolic link. */
  readonly target?: string | undefined;
  readonly rdev?: number | undefined;
  /** Fail with `AlreadyExists` when the name is taken. */
  readonly exclusive: boolean;
  /** With the write lease on it. */
  readonly lease: boolean;
  readonly writeType?: WriteType | undefined;
}

export class InodeCommands {
  readonly #session: Session;
  readonly #cache: MetadataCache;
  readonly #metadata: InodeMetadata;
  readonly #files: ReadonlyMap<InodeId, SharedFile>;
  /** What files are made with that are made without a write type, where no policy of their path has one. */
  readonly #ownWriteType: WriteType | undefined;

  /** `files`: those that are open in this client. */
  constructor(
    { session, cache, config }: InodeClientOptions,
    metadata: InodeMetadata,
    files: ReadonlyMap<InodeId, SharedFile>,
  ) {
    const { writeType } = config.client;
    this.#session = session;
    this.#cache = cache;
    this.#metadata = metadata;
    this.#files = files;
    this.#ownWriteType = writeType === "ASYNC_THROUGH" ? undefined : writeType;
  }

  /** Makes an inode, or answers that which has the name, unless that is refused. */
  async create(
    parent: InodeId,
    name: string,
    options: NewInode,
  ): Promise<{ readonly status: FileStatus; readonly writeId: WriteId | undefined }> {
    const { kind: fileKind, mode, uid, gid, umask, target, rdev, lease, exclusive } = options;
    const own = fileKind === "file" ? this.#ownWriteType : undefined;
    const { writeType = own } = options;
    const byDefault = options.writeType === undefined && own !== undefined ? true : undefined;
    const created = this.#session.execute(
      {
        ...{ kind: "create", parent, name, fileKind, mode, uid, gid, target },
        ...{ lease, exclusive, writeType, rdev, umask, byDefault, draft: lease || undefined },
      },
      `Cannot create "${name}" in directory ${String(parent)}`,
    );
    const { status, writeId, ...at } = await created.catch((error: unknown) => {
      // The caller looks the name up next, possibly before the change feed reports it.
      if (hasCode(error, "AlreadyExists")) this.#cache.forgetName(parent, name);
      throw error;
    });
    return { status: this.#entered(parent, name, status, at), writeId };
  }

  async link(inode: InodeId, parent: InodeId, name: string): Promise<FileStatus> {
    const { status, ...at } = await this.#session.execute(
      { kind: "link", inode, parent, name },
      `Cannot link inode ${String(inode)} as "${name}"`,
    );
    if (status === undefined) this.#cache.invalidateStatus(inode, at.index);
    const linked = status ?? (await this.#metadata.freshStatus(inode));
    return this.#entered(parent, name, linked, at);
  }

  async unlink(parent: InodeId, name: string): Promise<void> {
    // Only a file that is open here is held, and only then is its inode worth a question.
    const file =
      this.#files.size === 0
        ? undefined
        : this.#files.get((await this.#metadata.lookup(parent, name)).inode);
    const { index } = await this.#session.execute(
      { kind: "unlink", parent, name, held: file !== undefined },
      `Cannot remove "${name}" from directory ${String(parent)}`,
    );
    if (file !== undefined) file.unlinked = true;
    this.#left(parent, name, index);
  }

  async rmdir(parent: InodeId, name: string): Promise<void> {
    const { index } = await this.#session.execute(
      { kind: "rmdir", parent, name },
      `Cannot remove directory "${name}" from directory ${String(parent)}`,
    );
    this.#left(parent, name, index);
  }

  /**
   * Removes a name and everything below it, at once or in steps of the masters, which go on should this client end.
   * @throws WeirError `NotEmpty` where the names below are to be removed one by one; what the first one that stays is refused with
   */
  async deleteTree(parent: InodeId, name: string): Promise<void> {
    const operation = `Cannot remove "${name}" from directory ${String(parent)}`;
    const command = { kind: "deleteTree", parent, name, inSteps: true } as const;
    const { index, id } = await this.#session.execute(command, operation);
    this.#left(parent, name, index);
    if (id === undefined) return;
    const endIndex = await untilRemoved(id as TreeOpId, operation, this.#metadata);
    if (endIndex !== undefined) this.#left(parent, name, endIndex);
    else if (await this.#isThere(parent, name)) {
      throw new WeirError("Unavailable", `${operation}: what became of it is not known any more`);
    }
  }

  async #isThere(parent: InodeId, name: string): Promise<boolean> {
    try {
      await this.#metadata.lookup(parent, name);
      return true;
    } catch (error) {
      if (hasCode(error, "NotFound")) return false;
      throw error;
    }
  }

  async rename(source: PathPlace, target: PathPlace, options: RenameOptions): Promise<void> {
    await this.#publishBeforeRename(source);
    for (let attempt = 1, isHopeful = true; ; attempt++) {
      try {
        await this.#renameOnce(source, target, options);
        return;
      } catch (error) {
        const mayBeTooDeep = hasCode(error, "NameTooLong") && target.name.length <= maxNameBytes;
        if (!mayBeTooDeep || !isHopeful || attempt === maxRenames) throw error;
        const moved = options.exchange === true ? [source, target] : [source];
        // It is tried once more in any case: another client may have had them lowered meanwhile.
        isHopeful = await this.#wereTooHigh(moved).catch(() => false);
      }
    }
  }

  /** The file may replace another in the UFS, so its writes and a pending close come first. */
  async #publishBeforeRename({ parent, name }: PathPlace): Promise<void> {
    if (this.#files.size === 0) return;
    const source = await this.#metadata.lookup(parent, name).catch(() => undefined);
    if (source === undefined) return;
    await this.#files.get(source.inode)?.writer?.flush({ release: false, sync: false });
  }

  /** Has the masters learn how deep some trees really are; answers whether they took any for deeper. */
  async #wereTooHigh(places: readonly PathPlace[]): Promise<boolean> {
    const parts = { metadata: this.#metadata, session: this.#session };
    const lowered = places.map(async ({ parent, name }) => {
      const { inode } = await this.#metadata.lookup(parent, name);
      return lowerHeights(parts, await this.#metadata.freshStatus(inode));
    });
    return (await Promise.all(lowered)).includes(true);
  }

  async #renameOnce(source: PathPlace, target: PathPlace, options: RenameOptions): Promise<void> {
    const { index } = await this.#session.execute(
      {
        kind: "rename",
        sourceParent: source.parent,
        sourceName: source.name,
        targetParent: target.parent,
        targetName: target.name,
        noReplace: options.noReplace ?? false,
        exchange: options.exchange === true ? true : undefined,
      },
      `Cannot rename "${source.name}" to "${target.name}"`,
    );
    this.#left(source.parent, source.name, index);
    this.#left(target.parent, target.name, index);
  }

  async setAttributes(inode: InodeId, changes: AttributeChanges): Promise<FileStatus> {
    const { mode, uid, gid, atime, mtime, touch } = changes;
    const writer = this.#files.get(inode)?.writer;
    await writer?.committingAhead;
    const isBehindWrites = writer?.dirty === true;
    const { status, ...at } = await this.#session.execute(
      { kind: "setAttributes", inode, mode, uid, gid, atime, mtime, touch },
      `Cannot change the attributes of inode ${String(inode)}`,
    );
    const modified = touch === true ? status?.mtime : mtime;
    if (modified !== undefined && isBehindWrites) writer.setModified(modified);
    return this.#refreshed(inode, status, at);
  }

  async setXattr(
    inode: InodeId,
    name: string,
    value: Uint8Array,
    how: "set" | "create" | "replace",
  ): Promise<FileStatus> {
    const { status, ...at } = await this.#session.execute(
      { kind: "setXattr", inode, name, value, how },
      `Cannot set attribute "${name}" of inode ${String(inode)}`,
    );
    return this.#refreshed(inode, status, at);
  }

  async removeXattr(inode: InodeId, name: string): Promise<FileStatus> {
    const { status, ...at } = await this.#session.execute(
      { kind: "removeXattr", inode, name },
      `Cannot remove attribute "${name}" of inode ${String(inode)}`,
    );
    return this.#refreshed(inode, status, at);
  }

  /** A command made `name`: its answer enters the cache. */
  #entered(
    parent: InodeId,
    name: string,
    status: FileStatus | undefined,
    at: AnswerTime,
  ): FileStatus {
    if (status === undefined) {
      throw new WeirError("ProtocolError", `Cannot use the answer for "${name}": it has no status`);
    }
    this.#cache.invalidateStatus(parent, at.index);
    this.#cache.putResult(status, at);
    this.#cache.putNameResult(parent, name, status.inode, at);
    return status;
  }

  /** A command took `name` away, or gave it to another inode. */
  #left(parent: InodeId, name: string, index: number): void {
    const inode = this.#cache.name(parent, name);
    if (inode !== undefined && inode !== "absent") this.#cache.invalidateStatus(inode, index);
    this.#cache.invalidateStatus(parent, index);
    this.#cache.invalidateName(parent, name, index);
  }

  /** The status after a command that changed attributes, for the cache and for who writes the file. */
  async #refreshed(
    inode: InodeId,
    status: FileStatus | undefined,
    at: AnswerTime,
  ): Promise<FileStatus> {
    if (status === undefined) this.#cache.invalidateStatus(inode, at.index);
    else this.#cache.putResult(status, at);
    const fresh = status ?? (await this.#metadata.freshStatus(inode));
    this.#files.get(inode)?.writer?.refresh(fresh);
    return this.#metadata.overlaid(fresh);
  }
}
