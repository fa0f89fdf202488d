/**
 * The operations of `InodeClient` that change names and attributes of inodes.
 *
 * Invariant (read-your-writes): a command updates the cache before the call returns.
 */
import { hasCode, WeirError, undefinedOn } from "../../lib/errors.ts";
import type { InodeId, WriteId } from "../../lib/ids.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import { type FileStatus, maxNameBytes, type WriteType } from "../../rpc/protocol/namespace.ts";
import type { AttributeChanges, RenameOptions, NodeOptions, Ownership } from "../file-system.ts";
import { InodeMetadata, type LocalState } from "./inode-metadata.ts";
import { cannotUpdate, type InodeUpdate } from "../inode-updates.ts";
import type { ResponseFreshness } from "../metadata/cache.ts";
import type { CommandOf } from "../../rpc/protocol/commands.ts";
import type { RelativePath, ParentAndName } from "../path-names.ts";
import type { Executed, Session } from "../session/session.ts";
import type { InodeClientOptions } from "../inode-client-options.ts";
import { untilRemoved } from "./until-removed.ts";
import { maxLoweredDirectories, type ClientCommand } from "../../rpc/protocol/client-commands.ts";
import type { BlockToken } from "../../security/block-tokens.ts";
import type { Observation } from "../../rpc/protocol/conflicts.ts";
import { retryWhileBusy } from "../retry-while-busy.ts";
import { untilApplied } from "../write/until-persisted.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { Done } from "../../rpc/protocol/command-result.ts";

export interface NewInode
  extends NodeOptions,
    Pick<CommandOf<"create">, "partOf" | "joins" | "keepsContent"> {
  /** Fail with `AlreadyExists` when the name is taken. */
  readonly exclusive: boolean;
  /** Also acquire the write lease. */
  readonly lease: boolean;
  readonly writeType?: WriteType | undefined;
  readonly unnamed?: boolean | undefined;
}

/**
 * Precondition for `publish`: the file that must currently be at the target name. If both fields
 * are undefined, the name must not exist.
 */
export interface ExpectedFile {
  readonly inode: InodeId | undefined;
  readonly version: number | undefined;
}

export type PublishOptions = Pick<
  CommandOf<"publish">,
  "expected" | "xattrs" | "properties" | "observed" | "isConditional" | "completes"
>;

export interface Published {
  readonly status: FileStatus;
  /** False if a file was replaced. */
  readonly isNew: boolean;
}

export type MarkerOptions = Pick<CommandOf<"putMarker">, "uid" | "exclusive" | "properties">;

export interface PruneOptions {
  /** For a file: the UFS object to delete, as returned by `masterApi.observeNames`. */
  readonly observed?: Observation | undefined;
  /**
   * For a non-empty directory: instead of failing with `NotEmpty`, mark it as implicit, so that it
   * is pruned with its last entry.
   */
  readonly whenEmpty?: boolean | undefined;
}

export abstract class InodeCommands extends InodeMetadata {
  readonly #session: Session;
  /** Write type for new files when neither the caller nor a path policy sets one. */
  readonly #ownWriteType: WriteType | undefined;

  constructor(options: InodeClientOptions, state: LocalState) {
    super(options, state);
    const { writeType } = options.config.client;
    this.#session = options.session;
    this.#ownWriteType = writeType === "ASYNC_THROUGH" ? undefined : writeType;
  }

  /** Creates an inode. Without `exclusive`, may return the existing one. */
  async createInode(
    parent: InodeId,
    name: string,
    options: NewInode,
  ): Promise<{
    readonly status: FileStatus;
    readonly writeId: WriteId | undefined;
    readonly token: BlockToken | undefined;
    /** For a part, the inode under which its block files are stored. */
    readonly blockFileInode?: InodeId | undefined;
  }> {
    const { kind: fileKind, mode, uid, gid, umask, target, rdev, lease, exclusive } = options;
    const own = fileKind === "file" ? this.#ownWriteType : undefined;
    const { writeType = own, unnamed, partOf, joins, keepsContent } = options;
    const draft = (lease && unnamed !== true) || undefined;
    const byDefault = options.writeType === undefined && own !== undefined ? true : undefined;
    const wantsLease = this.leases?.wantsNewDirectories === true;
    const created = this.#session.execute(
      {
        kind: "create",
        parent,
        name,
        fileKind,
        mode,
        uid,
        gid,
        target,
        lease,
        exclusive,
        writeType,
        rdev,
        umask,
        byDefault,
        draft,
        unnamed,
        partOf,
        joins,
        keepsContent,
        ...(fileKind === "directory" && wantsLease && { leaseDirectory: true }),
      },
      `Cannot create "${name}" in directory ${parent}`,
    );
    const { status, writeId, token, inode, ...at } = await created.catch((error: unknown) => {
      // Drop any negative cache entry now, because the caller will look the name up next.
      if (hasCode(error, "AlreadyExists")) this.cache.forgetName(parent, name);
      throw error;
    });
    if (unnamed === true) return { status, writeId, token, blockFileInode: inode };
    return { status: this.#cacheNewName(parent, name, status, at), writeId, token };
  }

  async makeNode(parent: InodeId, name: string, options: NodeOptions): Promise<FileStatus> {
    const making = { ...options, lease: false, exclusive: true };
    return (await this.createInode(parent, name, making)).status;
  }

  mkdir(parent: InodeId, name: string, options: Ownership): Promise<FileStatus> {
    return this.makeNode(parent, name, { ...options, kind: "directory" });
  }

  /**
   * Links a file that was created without a name (like O_TMPFILE) into a directory. The file must
   * be flushed and still open.
   * @throws WeirError `VersionConflict` if the file currently at that name does not match
   *   `expected`
   */
  async publish(
    inode: InodeId,
    location: RelativePath,
    options: PublishOptions,
  ): Promise<Published> {
    const { parent, name, below } = location;
    const operation = `Cannot write "${below?.at(-1) ?? name}"`;
    const { status, replaced, ...at } = await this.#execute(
      { kind: "publish", inode, parent, name, below, ...options },
      operation,
    );
    const isNew = replaced === undefined;
    if (status.nlink === 0)
      return { status: await this.#untilApplied(inode, location, operation), isNew };
    if (!isNew) this.cache.invalidateStatus(replaced, at.index);
    if (below?.[0] !== undefined) {
      this.#invalidateName(parent, name, at.index);
      this.cache.putResult(status, at);
      return { status, isNew };
    }
    return { status: this.#cacheNewName(parent, name, status, at), isNew };
  }

  /**
   * Gives the directory at `location` an S3 directory marker, creating it and any missing parents.
   * @throws WeirError `VersionConflict` if `exclusive` is set and the marker exists; `NotDirectory`
   */
  async putMarker(location: Required<RelativePath>, options: MarkerOptions): Promise<FileStatus> {
    const { parent, name, below } = location;
    const { status, ...at } = await this.#session.execute(
      { kind: "putMarker", parent, name, below, ...options },
      `Cannot write "${below.at(-1) ?? name}/"`,
    );
    this.#invalidateName(parent, name, at.index);
    this.cache.putResult(status, at);
    return status;
  }

  /** Whether the cluster has `putMarkerConditionally`. Known once the session has sent a command. */
  get putsMarkersConditionally(): boolean {
    return this.#session.clusterVersion >= 18;
  }

  /**
   * See the command `putMarkerConditionally`. Returns the directory's status from before the write.
   * @throws WeirError `VersionConflict` if the condition fails in Weir, `Conflict` if it fails in the UFS
   */
  async putMarkerConditionally(
    location: Required<RelativePath>,
    options: Omit<CommandOf<"putMarkerConditionally">, "kind" | keyof RelativePath>,
  ): Promise<FileStatus> {
    const { parent, name, below } = location;
    const operation = `Cannot write "${below.at(-1) ?? name}/"`;
    const command = { kind: "putMarkerConditionally", parent, name, below, ...options } as const;
    const { status, index } = await this.#execute(command, operation);
    this.#invalidateName(parent, name, index);
    await this.#untilApplied(options.inode, location, operation, status.inode);
    return status;
  }

  /** See the command `unlinkConditionally`. `receipt` is its unnamed file. */
  async unlinkConditionally(
    location: ParentAndName,
    { inode, version }: FileStatus,
    receipt: InodeId,
  ): Promise<void> {
    const { parent, name } = location;
    const operation = `Cannot remove "${name}"`;
    const expected = { inode, version };
    await this.#execute(
      { kind: "unlinkConditionally", inode: receipt, parent, name, expected },
      operation,
    );
    await this.#untilApplied(receipt, location, operation);
  }

  /** Executes a command that may have to wait for another client's write lease. */
  #execute<C extends ClientCommand>(command: C, operation: string): Promise<Executed<C>> {
    return retryWhileBusy(this.limits, () => this.#session.execute(command, operation));
  }

  async #untilApplied(
    inode: InodeId,
    location: ParentAndName,
    operation: string,
    changed = inode,
  ): Promise<FileStatus> {
    const poll = () => this.read(masterApi.awaitConditional, { inode });
    const { status, appliedIndex } = await untilApplied(poll, this.limits, operation);
    this.cache.invalidateStatus(changed, appliedIndex);
    this.#invalidateName(location.parent, location.name, appliedIndex);
    return status;
  }

  async link(inode: InodeId, parent: InodeId, name: string): Promise<FileStatus> {
    const { status, ...at } = await this.#session.execute(
      { kind: "link", inode, parent, name },
      `Cannot link inode ${inode} as "${name}"`,
    );
    return this.#cacheNewName(parent, name, status, at);
  }

  async unlink(parent: InodeId, name: string): Promise<void> {
    // The masters must retain the inode if this client has it open. Skip the lookup if no files are
    // open at all.
    const file =
      this.files.size === 0 ? undefined : this.files.get((await this.lookup(parent, name)).inode);
    // A program overwrites a file, closes it and removes it. close(2) returns before the mount has
    // ended the overwrite, so the unlink could reach the masters first. They would take the
    // overwrite for interrupted, and put the previous content in the trash.
    await file?.closed;
    // The unlink may take effect even if its response is lost.
    if (file !== undefined) file.mayBeHeld = true;
    const { index, status } = await this.#session.execute(
      { kind: "unlink", parent, name, held: file !== undefined },
      `Cannot remove "${name}" from directory ${parent}`,
    );
    this.#invalidateName(parent, name, index, status?.inode);
    if (file !== undefined) await this.#releaseWhenClosed(status?.inode ?? file.inode);
  }

  /**
   * Ends the hold that an unlink took: at the last close, or now if that came during the request.
   * Otherwise the file would use space and quota for as long as the session lasts.
   */
  async #releaseWhenClosed(inode: InodeId): Promise<void> {
    const file = this.files.get(inode);
    if (file !== undefined) file.unlinked = true;
    // The unlink has succeeded, so a failure here must not be reported as its result.
    else await this.#session.mutate([{ kind: "release", inode }]).catch(() => undefined);
  }

  /** See the command `restoreTrash`. */
  async restoreTrash(fields: Omit<CommandOf<"restoreTrash">, "kind">): Promise<FileStatus> {
    const { item, parent, name } = fields;
    const { status, ...at } = await retryWhileBusy(this.limits, () =>
      this.#session.execute({ kind: "restoreTrash", ...fields }, `Cannot restore "${item.path}"`),
    );
    this.#invalidateName(parent, name, at.index);
    return this.#cacheNewName(parent, name, status, at);
  }

  async rmdir(parent: InodeId, name: string): Promise<void> {
    // The response does not identify the directory, and removes its name from a leased listing.
    const former = this.cache.name(parent, name);
    const { index } = await this.#session.execute(
      { kind: "rmdir", parent, name },
      `Cannot remove directory "${name}" from directory ${parent}`,
    );
    this.#invalidateName(parent, name, index, former === "absent" ? undefined : former);
  }

  /**
   * Removes the file or empty directory at `location`, whose status is `found`. Also removes implicit
   * parent directories (S3 key prefixes) that become empty. The cache learns of those
   * removals only through the masters' change notifications.
   */
  async prune(
    location: ParentAndName,
    found: FileStatus,
    options: PruneOptions = {},
  ): Promise<void> {
    const { parent, name } = location;
    const { inode, version, kind } = found;
    const file = this.files.get(inode);
    // The masters retain an open file, which must not apply to a file that has replaced it.
    const expected = file !== undefined ? { inode, version } : undefined;
    if (file !== undefined) file.mayBeHeld = true;
    const { index, status }: Done & ResponseFreshness = await this.#session.execute(
      kind === "directory"
        ? { kind: "rmdir", parent, name, prune: true, whenEmpty: options.whenEmpty }
        : {
            kind: "unlink",
            parent,
            name,
            prune: true,
            held: file !== undefined,
            expected,
            observed: options.observed,
          },
      `Cannot remove "${name}"`,
    );
    this.#invalidateName(parent, name, index, status?.inode);
    if (file !== undefined) await this.#releaseWhenClosed(inode);
  }

  /**
   * Removes a tree. The masters may do so in steps, and continue even if this client exits.
   * @throws WeirError `NotEmpty` if the caller must remove it entry by entry; otherwise the error
   *   of the first entry that could not be removed
   */
  async deleteTree(parent: InodeId, name: string): Promise<void> {
    const operation = `Cannot remove "${name}" from directory ${parent}`;
    const command = { kind: "deleteTree", parent, name, inSteps: true } as const;
    const { index, treeOp } = await this.#session.execute(command, operation);
    this.#invalidateName(parent, name, index);
    if (treeOp === undefined) return;
    const endIndex = await untilRemoved(treeOp, operation, this, this.limits.clock);
    if (endIndex !== undefined) this.#invalidateName(parent, name, endIndex);
    else if (await this.lookup(parent, name).catch(undefinedOn("NotFound"))) {
      throw new WeirError(
        "Unavailable",
        `${operation}: it still exists, and the masters no longer have the result of the removal; try again`,
      );
    }
  }

  async rename(
    source: ParentAndName,
    target: ParentAndName,
    options: RenameOptions = {},
  ): Promise<void> {
    await this.#publishBeforeRename(source);
    let retry: Retry | undefined;
    for (let mayRetry = true; ;) {
      try {
        await this.#renameOnce(source, target, options);
        return;
      } catch (error) {
        const mayBeTooDeep = hasCode(error, "NameTooLong") && target.name.length <= maxNameBytes;
        retry ??= new Retry(policies.race);
        if (!mayBeTooDeep || !mayRetry || !(await retry.again())) throw error;
        const moved = options.exchange === true ? [source, target] : [source];
        // The rename may have hit the directory depth limit only because the masters overestimate
        // the depth of the moved tree. Recompute that estimate. Retry once even if it was right,
        // because another client may just have corrected it.
        mayRetry = await this.#wereTooHigh(moved).catch(() => false);
      }
    }
  }

  /**
   * Commits pending writes of the file being renamed. The rename may replace a file in the UFS, and
   * must not replace it with incomplete content.
   */
  async #publishBeforeRename({ parent, name }: ParentAndName): Promise<void> {
    if (this.files.size === 0) return;
    const source = await this.lookup(parent, name).catch(() => undefined);
    if (source === undefined) return;
    await this.files.get(source.inode)?.writer?.flush({ release: false, sync: false });
  }

  /** Recomputes the masters' depth estimate for each tree. Returns whether any was too high. */
  async #wereTooHigh(locations: readonly ParentAndName[]): Promise<boolean> {
    const lowered = locations.map(async ({ parent, name }) => {
      const { inode } = await this.lookup(parent, name);
      return this.#lowerHeights(await this.fetchStatus(inode));
    });
    return (await Promise.all(lowered)).includes(true);
  }

  /**
   * Recomputes, bottom-up, the masters' estimate of how many directory levels lie below `top`.
   * Renames raise that estimate but never lower it. Returns true if an estimate was lowered, or if
   * a concurrent change interrupted the work.
   */
  async #lowerHeights(top: FileStatus): Promise<boolean> {
    const { kind, nlink, inode: directory } = top;
    if (kind !== "directory" || nlink <= 2) return false;
    let isLowered = false;
    try {
      const below: InodeId[] = [];
      for await (const { status } of this.entries(directory)) {
        if (status.kind !== "directory") continue;
        if (below.push(status.inode) > maxLoweredDirectories) return isLowered;
        if (await this.#lowerHeights(status)) isLowered = true;
      }
      const operation = `Cannot measure the depth of directory ${directory}`;
      const { isLower } = await this.#session.execute(
        { kind: "lowerHeight", directory, below },
        operation,
      );
      return isLowered || isLower;
    } catch (error) {
      // Only a concurrent change makes a retry worthwhile. Other errors would recur.
      return isLowered || hasCode(error, "Stale", "NotFound");
    }
  }

  async #renameOnce(
    source: ParentAndName,
    target: ParentAndName,
    options: RenameOptions,
  ): Promise<void> {
    const { index, status, replaced } = await this.#session.execute(
      {
        kind: "rename",
        sourceParent: source.parent,
        sourceName: source.name,
        targetParent: target.parent,
        targetName: target.name,
        noReplace: options.noReplace ?? false,
        exchange: options.exchange === true ? true : undefined,
        inherits: this.#session.clusterVersion >= 18 ? options.inherits : undefined,
      },
      `Cannot rename "${source.name}" to "${target.name}"`,
    );
    this.#invalidateName(source.parent, source.name, index, status.inode);
    this.#invalidateName(target.parent, target.name, index, replaced);
  }

  /** Does nothing, because this class commits every directory change before it returns. */
  async syncDirectory(): Promise<void> {}

  async setAttributes(inode: InodeId, changes: AttributeChanges): Promise<FileStatus> {
    const { mode, uid, gid, atime, mtime, touch } = changes;
    const writer = this.files.get(inode)?.writer;
    const send = () =>
      this.#session.execute(
        { kind: "setAttributes", inode, mode, uid, gid, atime, mtime, touch },
        `Cannot change the attributes of inode ${inode}`,
      );
    const setsMtime = touch === true || mtime !== undefined;
    if (!setsMtime) await writer?.committingAhead;
    const { status, ...at } = await (setsMtime && writer ? writer.setModified(send) : send());
    if (atime !== undefined) this.atimes.forget(inode);
    return this.#refreshed(inode, status, at);
  }

  async update(inode: InodeId, change: InodeUpdate): Promise<FileStatus> {
    const command = { ...change, inode };
    const { status, ...at } = await this.#session.execute(command, cannotUpdate(command));
    return this.#refreshed(inode, status, at);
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
    return (await this.read(masterApi.free, { inode })).blockFiles;
  }

  /**
   * Updates the metadata cache with the result of a command that was sent by the `Commits` class
   * rather than by this one.
   */
  cacheResult(command: ClientCommand, status: FileStatus | undefined, at: ResponseFreshness): void {
    if (command.kind === "setAttributes" && command.atime !== undefined) {
      this.atimes.forget(command.inode);
    }
    if (command.kind === "create" || command.kind === "createFile" || command.kind === "link") {
      this.#cacheNewName(command.parent, command.name, status!, at);
    } else if (command.kind === "unlink" || command.kind === "rmdir") {
      this.#invalidateName(command.parent, command.name, at.index, status?.inode);
    } else if (command.kind === "rename") {
      this.#invalidateName(command.sourceParent, command.sourceName, at.index, status?.inode);
      const replaced = command.expectedTarget?.inode;
      this.#invalidateName(command.targetParent, command.targetName, at.index, replaced);
    } else if (status !== undefined) this.cache.putResult(status, at);
  }

  /** Updates the cache after a command created `name`. */
  #cacheNewName(
    parent: InodeId,
    name: string,
    status: FileStatus,
    at: ResponseFreshness,
  ): FileStatus {
    this.cache.invalidateStatus(parent, at.index);
    this.cache.putNameResult(parent, name, status.inode, at);
    this.cache.putResult(status, at);
    return status;
  }

  /**
   * Updates the cache after a command removed or replaced `name`. `former` is the inode that had the
   * name. Its status may be cached without the name, and is still in use if it has other links.
   */
  #invalidateName(parent: InodeId, name: string, index: number, former?: InodeId): void {
    const inode = former ?? this.cache.name(parent, name);
    if (inode !== undefined && inode !== "absent") this.cache.invalidateStatus(inode, index);
    this.cache.invalidateStatus(parent, index);
    this.cache.invalidateName(parent, name, index);
  }

  /** Updates the cache and the file's writer after an attribute change. */
  #refreshed(inode: InodeId, status: FileStatus, at: ResponseFreshness): FileStatus {
    this.cache.putResult(status, at);
    this.files.get(inode)?.writer?.refresh(status);
    return this.overlaid(status);
  }
}
