/**
 * Works out which directories a request reads or changes (its "claims"), so that conflicting
 * directory leases of other clients can be recalled. It observes the request's metastore writes, so
 * most commands need not know about these leases.
 *
 *   An operation of another session, or of the leader, that          makes the holder
 *   changes something that is covered, or a policy or mount above    release
 *   moves an ancestor or changes its permissions                     release, if an ordinary user
 *   reads the directory or a file in it                              downgrade to shared
 *   moves or removes an ancestor, or starts a tree operation above   downgrade
 *   flushes the cluster, awaits a tree's write-back, or backs up     downgrade
 */
import type { InodeId } from "../../lib/ids.ts";
import type { Schema } from "../../lib/codec/schema.ts";
import { accessAclName } from "../../rpc/inode-rules/acl.ts";
import type { CommandResult } from "../../rpc/protocol/command-result.ts";
import type { Request } from "../../rpc/protocol/commands.ts";
import { isSameTime } from "../../rpc/protocol/namespace.ts";
import type { KeyValue, PointReader, ScanRange } from "../metastore/types.ts";
import { isHidden } from "./access/visibility.ts";
import type { TransactionalState } from "./context/context.ts";
import { firstIdOf, isInodeKey, nameOfXattr } from "./core/keys.ts";
import type { Inode } from "./core/model.ts";
import { edgeOf, inodeOf, shownLinkOf } from "./core/queries.ts";
import { bannedInTree } from "./directory-leases/bans.ts";
import {
  type Claim,
  coveringDirectory,
  readClaims,
  treeClaims,
} from "./directory-leases/claims.ts";
import { countsOn, hasLeasesIn, type LeaseClass } from "./directory-leases/tree.ts";
import { changedDirectories, wideParentOf } from "./directory-leases/wide-leases.ts";
import { descriptorOf, targetsOf } from "./command-table.ts";
import { inodeOfTarget } from "./core/targets.ts";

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

  add<T>(schema: Schema<T>, key: string, value: T, isReadSoon?: boolean): void {
    if (isInodeKey(key)) this.#before.set(firstIdOf(key) as InodeId, undefined);
    else this.#willChange(key);
    this.#state.add(schema, key, value, isReadSoon);
  }

  delete(key: string): void {
    this.#willChange(key);
    this.#state.delete(key);
  }

  /** Returns the directories that the request read or changed. Call it once, after execution. */
  finish(results: readonly CommandResult[]): readonly Claim[] {
    for (const before of this.#before.values()) if (before !== undefined) this.#compare(before);
    for (const [i, command] of this.#request.commands.entries()) {
      const [result, { claims }] = [results[i]!, descriptorOf(command)];
      if (result.ok && claims) this.#claims.push(...claims(this.#state, command, result));
    }
    return this.#claims.concat(this.#claimsAbove());
  }

  /**
   * Returns claims on the leases that the request has moved into a tree where they are banned. They
   * conflict even if they are its own, or it could keep another request waiting for ever.
   */
  intrusions(nowMs: number): Claim[] {
    return [...this.#before].flatMap(([directory, before]) => {
      const after = inodeOf(this.#state, directory);
      const parent = after?.kind === "directory" ? after.link?.parent : undefined;
      if (parent === undefined || parent === before?.link?.parent) return [];
      if (!hasLeasesIn(this.#state, directory)) return [];
      const banned = bannedInTree(this.#state, parent, nowMs);
      return banned.map((against) => ({ directory, isTree: true, against }));
    });
  }

  /** Returns claims on the leases that cover changed directories from above. */
  #claimsAbove(): Claim[] {
    const above = new Map<InodeId, LeaseClass>();
    for (const id of changedDirectories(this.#claims)) {
      const directory = inodeOf(this.#state, id);
      const parent = wideParentOf(this.#state, directory);
      if (parent !== undefined && countsOn(this.#state, parent).wide > 0) above.set(parent, "wide");
    }
    return Array.from(above, ([directory, against]) => ({ directory, isTree: false, against }));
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
    const [from, to] = [shownLinkOf(before), shownLinkOf(after)];
    const isMoved = from?.parent !== to?.parent || from?.name !== to?.name;
    if (isMoved || !hasSameContent(before, after) || !hasSameAttributes(before, after))
      this.#claim(before);
    if (isMoved || !hasSameRights(before, after)) this.#claimTree(before, "untrusted");
    if (isMoved) this.#claimTree(before, "exclusive");
  }

  #claim(inode: Inode | undefined): void {
    const directory = coveringDirectory(inode);
    if (directory !== undefined) this.#claims.push({ directory, isTree: false, against: "all" });
  }

  #claimTree(inode: Inode | undefined, against: LeaseClass): void {
    this.#claims.push(...treeClaims(inode, against));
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
  const targets = commands.flatMap((command) => targetsOf(command, "leases"));
  const ids = [...new Set(targets.map(inodeOfTarget))];
  for (const target of targets) {
    if (typeof target === "number" || (target.contents ?? "moved") === "moved") continue;
    const child = edgeOf(reader, target.parent, target.name)?.child;
    if (child !== undefined) ids.push(child);
  }
  if (isUntrusted !== true || caller === "superuser") return ids;
  return ids.filter((id) => !isHidden(reader, caller, id));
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
