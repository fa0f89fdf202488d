/**
 * Commands that change names and attributes of inodes.
 *
 * Invariant (read-your-writes): a command updates the cache before the call returns.
 */
import { hasCode, WeirError, undefinedOn } from "../../lib/errors.ts";
import type { InodeId, TreeOpId, WriteId } from "../../lib/ids.ts";
import { type FileStatus, maxNameBytes, type WriteType } from "../../rpc/protocol/namespace.ts";
import type { AttributeChanges, RenameOptions, NodeOptions, XattrMode } from "../file-system.ts";
import type { InodeMetadata } from "./inode-metadata.ts";
import type { ResponseFreshness, MetadataCache } from "./cache.ts";
import type { SharedFile } from "../files/open-file.ts";
import type { CommandOf } from "../../rpc/protocol/commands.ts";
import type { DeepPlace, PathPlace } from "../path-names.ts";
import type { Session } from "../session/session.ts";
import type { InodeClientOptions } from "../shared-parts.ts";
import { untilRemoved } from "./until-removed.ts";
import { maxLoweredDirectories, type ClientCommand } from "../../rpc/protocol/client-commands.ts";
import type { BlockToken } from "../../security/block-tokens.ts";
import type { ClientProperties } from "../../lib/object-properties.ts";
import type { Observation } from "../../rpc/protocol/conflicts.ts";
import { type RetryLimits, retryWhileBusy } from "../retry-while-busy.ts";
import { untilApplied } from "../write/until-persisted.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";

/** Maximum attempts of a rename that the masters reject for exceeding the directory depth limit. */
const maxRenames = 8;

export interface NewInode extends NodeOptions {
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

export class InodeCommands {
  readonly #session: Session;
  readonly #limits: RetryLimits;
  readonly #cache: MetadataCache;
  readonly #metadata: InodeMetadata;
  readonly #files: ReadonlyMap<InodeId, SharedFile>;
  /** Write type for new files when neither the caller nor a path policy sets one. */
  readonly #ownWriteType: WriteType | undefined;

  /** `files` are the files open in this client. */
  constructor(
    { masters, session, cache, config, clock }: InodeClientOptions,
    metadata: InodeMetadata,
    files: ReadonlyMap<InodeId, SharedFile>,
  ) {
    const { writeType, operationTimeoutMs } = config.client;
    this.#limits = { clock, operationTimeoutMs, outages: masters.outages };
    this.#session = session;
    this.#cache = cache;
    this.#metadata = metadata;
    this.#files = files;
    this.#ownWriteType = writeType === "ASYNC_THROUGH" ? undefined : writeType;
  }

  /** Creates an inode. Without `exclusive`, may return the existing one. */
  async create(
    parent: InodeId,
    name: string,
    options: NewInode,
  ): Promise<{
    readonly status: FileStatus;
    readonly writeId: WriteId | undefined;
    readonly token: BlockToken | undefined;
  }> {
    const { kind: fileKind, mode, uid, gid, umask, target, rdev, lease, exclusive } = options;
    const own = fileKind === "file" ? this.#ownWriteType : undefined;
    const { writeType = own, unnamed } = options;
    const draft = (lease && unnamed !== true) || undefined;
    const byDefault = options.writeType === undefined && own !== undefined ? true : undefined;
    const wantsLease = this.#metadata.leases?.wantsNewDirectories === true;
    const created = this.#session.execute(
      {
        ...{ kind: "create", parent, name, fileKind, mode, uid, gid, target },
        ...{ lease, exclusive, writeType, rdev, umask, byDefault, draft, unnamed },
        ...(fileKind === "directory" && wantsLease && { leaseDirectory: true }),
      },
      `Cannot create "${name}" in directory ${parent}`,
    );
    const { status, writeId, token, ...at } = await created.catch((error: unknown) => {
      // Drop any negative cache entry now, because the caller will look the name up next.
      if (hasCode(error, "AlreadyExists")) this.#cache.forgetName(parent, name);
      throw error;
    });
    if (unnamed === true) return { status: status!, writeId, token };
    return { status: this.#cacheNewName(parent, name, status, at), writeId, token };
  }

  async publish(inode: InodeId, place: DeepPlace, options: PublishOptions): Promise<Published> {
    const { parent, name, below } = place;
    const operation = `Cannot write "${below?.at(-1) ?? name}"`;
    const { status, id, ...at } = await this.#execute(
      { kind: "publish", inode, parent, name, below, ...options },
      operation,
    );
    if (status?.nlink === 0) {
      return { status: await this.#untilApplied(inode, place, operation), isNew: id === undefined };
    }
    if (id !== undefined) this.#cache.invalidateStatus(id as InodeId, at.index);
    if (below?.[0] !== undefined) {
      this.#invalidateName(parent, name, at.index);
      this.#cache.putResult(status!, at);
      return { status: status!, isNew: id === undefined };
    }
    return { status: this.#cacheNewName(parent, name, status, at), isNew: id === undefined };
  }

  async putMarker(place: Required<DeepPlace>, options: MarkerOptions): Promise<FileStatus> {
    const { parent, name, below } = place;
    const { status, ...at } = await this.#session.execute(
      { kind: "putMarker", parent, name, below, ...options },
      `Cannot write "${below.at(-1) ?? name}/"`,
    );
    this.#invalidateName(parent, name, at.index);
    this.#cache.putResult(status!, at);
    return status!;
  }

  /** See the command `unlinkConditionally`. `receipt` is its unnamed file. */
  async unlinkConditionally(
    place: PathPlace,
    { inode, version }: FileStatus,
    receipt: InodeId,
  ): Promise<void> {
    const { parent, name } = place;
    const operation = `Cannot remove "${name}"`;
    const expected = { inode, version };
    await this.#execute(
      { kind: "unlinkConditionally", inode: receipt, parent, name, expected },
      operation,
    );
    await this.#untilApplied(receipt, place, operation);
  }

  /** Executes a command that may have to wait for another client's write lease. */
  #execute(command: ClientCommand, operation: string): ReturnType<Session["execute"]> {
    return retryWhileBusy(this.#limits, () => this.#session.execute(command, operation));
  }

  async #untilApplied(inode: InodeId, place: PathPlace, operation: string): Promise<FileStatus> {
    const poll = () => this.#metadata.read(masterApi.awaitConditional, { inode });
    const { status, appliedIndex } = await untilApplied(poll, this.#limits, operation);
    this.#cache.invalidateStatus(inode, appliedIndex);
    this.#invalidateName(place.parent, place.name, appliedIndex);
    return status;
  }

  async link(inode: InodeId, parent: InodeId, name: string): Promise<FileStatus> {
    const { status, ...at } = await this.#session.execute(
      { kind: "link", inode, parent, name },
      `Cannot link inode ${inode} as "${name}"`,
    );
    if (status === undefined) this.#cache.invalidateStatus(inode, at.index);
    const linked = status ?? (await this.#metadata.freshStatus(inode));
    return this.#cacheNewName(parent, name, linked, at);
  }

  async unlink(parent: InodeId, name: string): Promise<void> {
    // The masters must retain the inode if this client has it open. Skip the lookup if no files are
    // open at all.
    const file =
      this.#files.size === 0
        ? undefined
        : this.#files.get((await this.#metadata.lookup(parent, name)).inode);
    const { index, status } = await this.#session.execute(
      { kind: "unlink", parent, name, held: file !== undefined },
      `Cannot remove "${name}" from directory ${parent}`,
    );
    if (file !== undefined) file.unlinked = true;
    this.#invalidateName(parent, name, index, status?.inode);
  }

  async rmdir(parent: InodeId, name: string): Promise<void> {
    const { index } = await this.#session.execute(
      { kind: "rmdir", parent, name },
      `Cannot remove directory "${name}" from directory ${parent}`,
    );
    this.#invalidateName(parent, name, index);
  }

  async prune(place: PathPlace, found: FileStatus, options: PruneOptions): Promise<void> {
    const { parent, name } = place;
    const { inode, version, kind } = found;
    const file = this.#files.get(inode);
    // The masters retain an open file, which must not apply to a file that has replaced it.
    const expected = file !== undefined ? { inode, version } : undefined;
    const { index, status } = await this.#session.execute(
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
    if (file !== undefined) file.unlinked = true;
    this.#invalidateName(parent, name, index, status?.inode);
  }

  /**
   * Removes a tree. The masters may do so in steps, and continue even if this client exits.
   * @throws WeirError `NotEmpty` if the caller must remove it entry by entry; otherwise the error
   *   of the first entry that could not be removed
   */
  async deleteTree(parent: InodeId, name: string): Promise<void> {
    const operation = `Cannot remove "${name}" from directory ${parent}`;
    const command = { kind: "deleteTree", parent, name, inSteps: true } as const;
    const { index, id } = await this.#session.execute(command, operation);
    this.#invalidateName(parent, name, index);
    if (id === undefined) return;
    const endIndex = await untilRemoved(id as TreeOpId, operation, this.#metadata);
    if (endIndex !== undefined) this.#invalidateName(parent, name, endIndex);
    else if (await this.#metadata.lookup(parent, name).catch(undefinedOn("NotFound"))) {
      throw new WeirError(
        "Unavailable",
        `${operation}: it still exists, and the masters no longer have the result of the removal; try again`,
      );
    }
  }

  async rename(source: PathPlace, target: PathPlace, options: RenameOptions): Promise<void> {
    await this.#publishBeforeRename(source);
    for (let attempt = 1, mayRetry = true; ; attempt++) {
      try {
        await this.#renameOnce(source, target, options);
        return;
      } catch (error) {
        const mayBeTooDeep = hasCode(error, "NameTooLong") && target.name.length <= maxNameBytes;
        if (!mayBeTooDeep || !mayRetry || attempt === maxRenames) throw error;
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
  async #publishBeforeRename({ parent, name }: PathPlace): Promise<void> {
    if (this.#files.size === 0) return;
    const source = await this.#metadata.lookup(parent, name).catch(() => undefined);
    if (source === undefined) return;
    await this.#files.get(source.inode)?.writer?.flush({ release: false, sync: false });
  }

  /** Recomputes the masters' depth estimate for each tree. Returns whether any was too high. */
  async #wereTooHigh(places: readonly PathPlace[]): Promise<boolean> {
    const lowered = places.map(async ({ parent, name }) => {
      const { inode } = await this.#metadata.lookup(parent, name);
      return this.#lowerHeights(await this.#metadata.freshStatus(inode));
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
      for await (const { status } of this.#metadata.list(directory)) {
        if (status.kind !== "directory") continue;
        if (below.push(status.inode) > maxLoweredDirectories) return isLowered;
        if (await this.#lowerHeights(status)) isLowered = true;
      }
      const operation = `Cannot measure the depth of directory ${directory}`;
      const { id } = await this.#session.execute(
        { kind: "lowerHeight", directory, below },
        operation,
      );
      return isLowered || id === 1;
    } catch (error) {
      // Only a concurrent change makes a retry worthwhile. Other errors would recur.
      return isLowered || hasCode(error, "Stale", "NotFound");
    }
  }

  async #renameOnce(source: PathPlace, target: PathPlace, options: RenameOptions): Promise<void> {
    const { index, status, id } = await this.#session.execute(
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
    this.#invalidateName(source.parent, source.name, index, status?.inode);
    this.#invalidateName(target.parent, target.name, index, id as InodeId | undefined);
  }

  async setAttributes(inode: InodeId, changes: AttributeChanges): Promise<FileStatus> {
    const { mode, uid, gid, atime, mtime, touch } = changes;
    const writer = this.#files.get(inode)?.writer;
    const send = () =>
      this.#session.execute(
        { kind: "setAttributes", inode, mode, uid, gid, atime, mtime, touch },
        `Cannot change the attributes of inode ${inode}`,
      );
    const setsMtime = touch === true || mtime !== undefined;
    if (!setsMtime) await writer?.committingAhead;
    const { status, ...at } = await (setsMtime && writer ? writer.setModified(send) : send());
    if (atime !== undefined) this.#metadata.atimes.forget(inode);
    return this.#refreshed(inode, status, at);
  }

  async setXattr(
    inode: InodeId,
    name: string,
    value: Uint8Array,
    how: XattrMode,
  ): Promise<FileStatus> {
    const { status, ...at } = await this.#session.execute(
      { kind: "setXattr", inode, name, value, how },
      `Cannot set attribute "${name}" of inode ${inode}`,
    );
    return this.#refreshed(inode, status, at);
  }

  async setProperties(inode: InodeId, properties: ClientProperties): Promise<FileStatus> {
    const { status, ...at } = await this.#session.execute(
      { kind: "setProperties", inode, properties },
      `Cannot set the properties of inode ${inode}`,
    );
    return this.#refreshed(inode, status, at);
  }

  async removeXattr(inode: InodeId, name: string): Promise<FileStatus> {
    const { status, ...at } = await this.#session.execute(
      { kind: "removeXattr", inode, name },
      `Cannot remove attribute "${name}" of inode ${inode}`,
    );
    return this.#refreshed(inode, status, at);
  }

  /**
   * Updates the metadata cache with the result of a command that was sent by the `Commits` class
   * rather than by this one.
   */
  cacheResult(command: ClientCommand, status: FileStatus | undefined, at: ResponseFreshness): void {
    if (command.kind === "setAttributes" && command.atime !== undefined) {
      this.#metadata.atimes.forget(command.inode);
    }
    if (command.kind === "create" || command.kind === "createFile") {
      this.#cacheNewName(command.parent, command.name, status, at);
    } else if (command.kind === "unlink" || command.kind === "rmdir") {
      this.#invalidateName(command.parent, command.name, at.index, status?.inode);
    } else if (command.kind === "rename") {
      this.#invalidateName(command.sourceParent, command.sourceName, at.index, status?.inode);
      this.#invalidateName(command.targetParent, command.targetName, at.index);
    } else if (status !== undefined) this.#cache.putResult(status, at);
  }

  /** Updates the cache after a command created `name`. */
  #cacheNewName(
    parent: InodeId,
    name: string,
    status: FileStatus | undefined,
    at: ResponseFreshness,
  ): FileStatus {
    if (status === undefined) {
      throw new WeirError(
        "ProtocolError",
        `Cannot use the response for "${name}": it has no status`,
      );
    }
    this.#cache.invalidateStatus(parent, at.index);
    this.#cache.putResult(status, at);
    this.#cache.putNameResult(parent, name, status.inode, at);
    return status;
  }

  /**
   * Updates the cache after a command removed or replaced `name`. `former` is the inode that had the
   * name. Its status may be cached without the name, and is still in use if it has other links.
   */
  #invalidateName(parent: InodeId, name: string, index: number, former?: InodeId): void {
    const inode = former ?? this.#cache.name(parent, name);
    if (inode !== undefined && inode !== "absent") this.#cache.invalidateStatus(inode, index);
    this.#cache.invalidateStatus(parent, index);
    this.#cache.invalidateName(parent, name, index);
  }

  /** Updates the cache and the file's writer after an attribute change. */
  async #refreshed(
    inode: InodeId,
    status: FileStatus | undefined,
    at: ResponseFreshness,
  ): Promise<FileStatus> {
    if (status === undefined) this.#cache.invalidateStatus(inode, at.index);
    else this.#cache.putResult(status, at);
    const fresh = status ?? (await this.#metadata.freshStatus(inode));
    this.#files.get(inode)?.writer?.refresh(fresh);
    return this.#metadata.overlaid(fresh);
  }
}
