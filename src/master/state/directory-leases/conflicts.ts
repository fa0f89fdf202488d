/**
 * Works out which directories a request reads or changes (its "claims"), so that conflicting
 * directory leases of other clients can be recalled. It observes the request's metastore writes, so
 * individual commands need not know about these leases.
 */
import { type InodeId, rootInodeId } from "../../../lib/ids.ts";
import type { Schema } from "../../../lib/codec/schema.ts";
import { accessAclName } from "../../../rpc/inode-rules/acl.ts";
import type { CommandResult } from "../../../rpc/protocol/command-result.ts";
import type { Command, Request } from "../../../rpc/protocol/commands.ts";
import type { Timestamp } from "../../../rpc/protocol/namespace.ts";
import type { KeyValue, PointReader, ScanRange } from "../../metastore/types.ts";
import { addressedInodes, isHidden } from "../access/visibility.ts";
import type { TransactionalState } from "../core/context.ts";
import { firstIdOf, isInodeKey, nameOfXattr } from "../core/keys.ts";
import type { Inode } from "../core/model.ts";
import { edgeOf, inodeOf, mountOf } from "../core/queries.ts";
import { dataSetOf } from "../mounts/data-sets.ts";
import { type Claim, coveringDirectory, readClaims } from "./claims.ts";
import type { LeaseClass } from "./table.ts";
import { conditionalWritesOf } from "../writeback/reserved-entries.ts";

/**
 * A client with an exclusive directory lease may have changes that it has not committed yet. The
 * results of these commands do not depend on such changes.
 */
const independent = new Set<Command["kind"]>([
  "acquireDirectories",
  "retain",
  "release",
  "releaseLease",
  "unlock",
  "endLockWait",
]);

/**
 * Wraps the state while one request executes, and records which directories the request affects.
 */
export class ClaimTracker implements TransactionalState {
  readonly #state: TransactionalState;
  readonly #request: Request;
  readonly #claims: Claim[];
  /** The inodes that were written, as they were before the request. */
  readonly #before = new Map<InodeId, Inode | undefined>();

  constructor(state: TransactionalState, request: Request) {
    this.#state = state;
    this.#request = request;
    this.#claims = readClaims(state, inodesReadBy(state, request));
  }

  get(key: string): Uint8Array | undefined {
    return this.#state.get(key);
  }

  read<T>(schema: Schema<T>, key: string): T | undefined {
    return this.#state.read(schema, key);
  }

  scan(range: ScanRange): readonly KeyValue[] {
    return this.#state.scan(range);
  }

  savepoint(): ReturnType<TransactionalState["savepoint"]> {
    return this.#state.savepoint();
  }

  put(key: string, value: Uint8Array): void {
    this.#willChange(key);
    this.#state.put(key, value);
  }

  write<T>(schema: Schema<T>, key: string, value: T): void {
    this.#willChange(key);
    this.#state.write(schema, key, value);
  }

  add<T>(schema: Schema<T>, key: string, value: T): void {
    if (isInodeKey(key)) this.#before.set(firstIdOf(key) as InodeId, undefined);
    else this.#willChange(key);
    this.#state.add(schema, key, value);
  }

  delete(key: string): void {
    this.#willChange(key);
    this.#state.delete(key);
  }

  /** Returns the directories that the request read or changed. Call it once, after execution. */
  finish(results: readonly CommandResult[]): readonly Claim[] {
    for (const before of this.#before.values()) if (before !== undefined) this.#compare(before);
    for (const [i, command] of this.#request.commands.entries()) {
      if (results[i]!.ok) this.#succeeded(command);
    }
    return this.#claims.concat(this.#dataSetClaims());
  }

  /** Returns claims on the roots of the data sets that the request changed, whose leases cover it. */
  #dataSetClaims(): Claim[] {
    const changed = this.#claims.filter(({ against }) => against === "all");
    const roots = [...new Set(changed.map(({ directory }) => directory))].flatMap(
      (directory) => dataSetOf(this.#state, inodeOf(this.#state, directory)) ?? [],
    );
    return [...new Set(roots)].map((directory) => ({ directory, isTree: false, against: "all" }));
  }

  #willChange(key: string): void {
    if (isInodeKey(key)) {
      const id = firstIdOf(key) as InodeId;
      if (!this.#before.has(id)) this.#before.set(id, inodeOf(this.#state, id));
    } else if (key.startsWith("edge/")) {
      const directory = firstIdOf(key) as InodeId;
      // No lease says that a name is missing from a directory that is not fully loaded.
      if (inodeOf(this.#state, directory)?.loaded === false && this.get(key) === undefined) return;
      this.#claims.push({ directory, isTree: false, against: "all" });
    } else if (key.startsWith("xattr/")) {
      const inode = inodeOf(this.#state, firstIdOf(key) as InodeId);
      if (inode !== undefined && !this.#isUnseen(inode)) this.#claim(inode);
      if (nameOfXattr(key) === accessAclName) this.#claimTree(inode, "untrusted");
    } else if (key.startsWith("policy/")) {
      const inode = inodeOf(this.#state, firstIdOf(key) as InodeId);
      this.#claim(inode);
      this.#claimTree(inode, "all");
    }
  }

  /** Returns whether no client can have cached the inode's attributes before this request. */
  #isUnseen(inode: Inode): boolean {
    const before = this.#before.has(inode.id) ? this.#before.get(inode.id) : inode;
    return before === undefined || before.attributesPending === true;
  }

  #compare(before: Inode): void {
    const after = inodeOf(this.#state, before.id);
    if (after === undefined) {
      this.#claim(before);
      return;
    }
    const isMoved =
      before.link?.parent !== after.link?.parent || before.link?.name !== after.link?.name;
    if (isMoved || !hasSameContent(before, after) || !hasSameAttributes(before, after))
      this.#claim(before);
    if (isMoved || !hasSameRights(before, after)) this.#claimTree(before, "untrusted");
    if (isMoved) this.#claimTree(before, "exclusive");
  }

  /**
   * Records the subtrees that a command affects although it writes none of their rows, as when a
   * mount is reconfigured.
   */
  #succeeded(command: Command): void {
    const state = this.#state;
    if (command.kind === "startTreeOp" || command.kind === "startDataJob") {
      this.#claimTree(inodeOf(state, command.inode), "exclusive");
    } else if (command.kind === "updateMount") {
      const mount = mountOf(state, command.mount);
      this.#claimTree(mount && inodeOf(state, mount.root), "all");
    } else if (command.kind === "publish" && command.isConditional === true) {
      // The holder of an exclusive lease could take the reserved name without asking.
      const write = conditionalWritesOf(state).find(({ file }) => file === command.inode);
      if (write !== undefined) this.#claims.push(...readClaims(state, [write.parent]));
    } else if (command.kind === "markRestored") {
      this.#claimTree(inodeOf(state, rootInodeId), "all");
    }
  }

  #claim(inode: Inode | undefined): void {
    const directory = coveringDirectory(inode);
    if (directory !== undefined) this.#claims.push({ directory, isTree: false, against: "all" });
  }

  #claimTree(inode: Inode | undefined, against: LeaseClass): void {
    if (inode?.kind === "directory")
      this.#claims.push({ directory: inode.id, isTree: true, against });
  }
}

/**
 * Returns the inodes on which a client request's result depends. They can conflict with a directory
 * lease even if the request fails and writes nothing.
 */
function inodesReadBy(
  reader: PointReader,
  { session, commands, caller, isUntrusted }: Request,
): InodeId[] {
  if (session === 0) return [];
  const ids = commands.flatMap((command) =>
    independent.has(command.kind)
      ? []
      : addressedInodes(command).concat(removedBy(reader, command) ?? []),
  );
  if (isUntrusted !== true || caller === undefined) return ids;
  return ids.filter((id) => !isHidden(reader, caller, id));
}

/** Returns the inode that an rmdir, a recursive delete or an overwriting rename would remove. */
function removedBy(reader: PointReader, command: Command): InodeId | undefined {
  if (command.kind === "rename")
    return edgeOf(reader, command.targetParent, command.targetName)?.child;
  if (command.kind !== "rmdir" && command.kind !== "deleteTree") return undefined;
  return edgeOf(reader, command.parent, command.name)?.child;
}

function hasSameContent(a: Inode, b: Inode): boolean {
  // A directory's link count grows while its subdirectories are loaded.
  if (a.kind === "directory" && !a.loaded && b.nlink >= a.nlink) return true;
  return a.version === b.version && a.size === b.size && a.nlink === b.nlink;
}

function hasSameAttributes(before: Inode, after: Inode): boolean {
  // The old attributes were only placeholders for values not yet fetched from the UFS. Clients
  // never use those, so replacing them invalidates no cache.
  if (before.attributesPending === true) return true;
  return (
    hasSameRights(before, after) &&
    isSameTime(before.mtime, after.mtime) &&
    isSameTime(before.ctime, after.ctime)
  );
}

function hasSameRights(a: Inode, b: Inode): boolean {
  return a.mode === b.mode && a.uid === b.uid && a.gid === b.gid;
}

function isSameTime(a: Timestamp, b: Timestamp): boolean {
  return a.sec === b.sec && a.nsec === b.nsec;
}
