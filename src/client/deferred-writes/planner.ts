/**
 * Decides whether a user's change can be applied locally now and sent to the masters later. If so,
 * returns a plan: the command to send and its predicted effects.
 *
 * Invariants
 * 1. Planning is synchronous. If the caller queues the plan without awaiting anything, the
 *    exclusive directory leases that were checked are still held. Releasing them waits for the
 *    commit.
 * 2. A plan is returned only if the masters would accept the change. On undefined, the caller must
 *    send the change to the masters and wait for the result.
 */
import type { InodeId } from "../../lib/ids.ts";
import { isDeniedBySticky, isOwner, permission } from "../../rpc/inode-rules/access.ts";
import { namespaceOf } from "../../rpc/inode-rules/xattr.ts";
import type { DeferralTerms } from "../../rpc/protocol/directory-leases.ts";
import type { Actor, FileStatus } from "../../rpc/protocol/namespace.ts";
import type { Operation } from "../commit/operations.ts";
import type { AttributeChanges, CreateOptions, RenameOptions } from "../file-system.ts";
import type { InodeClient } from "../inode-client.ts";
import type { DirectoryLeases } from "../inodes/directory-leases.ts";
import { pageSize } from "../directory-leases/page-loader.ts";
import type { InodeUpdate } from "../inode-updates.ts";
import type { ParentAndName } from "../path-names.ts";
import type { Effects } from "./overlay.ts";
import type { PendingChanges } from "./pending-changes.ts";
import {
  asChmod,
  isPlainName,
  mayCreate,
  type NewAttributes,
  pathBytesOf,
  restatesOwner,
  statusOfNew,
  withAttributes,
  withEntries,
} from "./predictions.ts";
import { may } from "../caller.ts";

export interface Plan extends Effects {
  readonly operation: Operation;
}

export class Planner {
  readonly caller: Actor;
  readonly #client: InodeClient;
  readonly #leases: DirectoryLeases;
  readonly #pending: PendingChanges;

  /** `client` must have directory leases enabled. `caller` is the user whose permissions apply. */
  constructor(client: InodeClient, pending: PendingChanges, caller: Actor) {
    this.#client = client;
    this.#leases = client.leases!;
    this.#pending = pending;
    this.caller = caller;
  }

  /** Leases a directory that is about to change, if that is likely to pay off. */
  async prepare(directory: InodeId): Promise<void> {
    const { overlay, queue, demand } = this.#pending;
    if (queue.isFull) await queue.waitForRoom();
    if (overlay.has(directory)) return;
    if (!this.#leases.holds(directory, "exclusive")) {
      // Acquiring a lease requires listing the directory, so wait until it has seen several
      // changes. The larger the directory, the more changes are required.
      const wasExclusive = this.#leases.table.termsOf(directory) !== undefined;
      const changes = demand.get(directory) ?? (queue.isOrdered || wasExclusive ? 1 : 0);
      demand.set(directory, changes + 1);
      if (changes === 0) return;
      const status = await this.#client.getStatus(directory);
      const isListed = this.#leases.holds(directory, "shared");
      if (!status.loaded || (!isListed && status.size > changes * pageSize)) return;
      if (!may(this.caller, status, permission.read | permission.write)) return;
      demand.delete(directory);
      if (!(await this.#leases.acquire(directory, "exclusive"))) return;
    }
    if (this.#status(directory) === undefined) await this.#client.getStatus(directory);
  }

  /** Calls `prepare` on a directory that is about to be removed or to lose an entry. */
  async prepareRemoval(directory: InodeId): Promise<void> {
    if (!this.#pending.overlay.has(directory)) await this.#leases.trees.beforeRemovalIn(directory);
    await this.prepare(directory);
  }

  /**
   * Calls `prepare` on the parent directory and returns whether a deferred create or rename may use
   * the name. Only with `keepsContent` (see `CreateOptions`) is the leased listing not enough.
   */
  async prepareName(
    location: ParentAndName,
    { keepsContent }: Pick<CreateOptions, "keepsContent"> = {},
  ): Promise<boolean> {
    const { parent, name } = location;
    await this.prepare(parent);
    if (!this.#mayName(location) || this.child(location) === undefined) return false;
    const isKnown =
      this.#pending.overlay.child(location) !== undefined || this.child(location) !== "absent";
    if (isKnown || keepsContent !== true || !this.#leases.table.needsUfsCheck(parent)) return true;
    // On an error, do not defer. The masters then repeat the check and report any error.
    return this.#client.commits.isNameFree(parent, name).catch(() => false);
  }

  child(location: ParentAndName): InodeId | "absent" | undefined {
    return (
      this.#pending.overlay.child(location) ?? this.#leases.child(location.parent, location.name)
    );
  }

  /**
   * Predicts the effects of creating an inode, or returns undefined if that cannot be deferred.
   * `statuses` in the result holds the new inode, then its parent.
   */
  create(location: ParentAndName, inode: InodeId, attributes: NewAttributes): Effects | undefined {
    const parent = this.#directory(location.parent);
    if (parent === undefined || !this.#mayName(location)) return undefined;
    if (this.child(location) !== "absent" || !mayCreate(this.caller, attributes)) return undefined;
    const now = this.#pending.now(parent);
    const status = statusOfNew(parent, inode, attributes, now);
    return {
      statuses: [status, withEntries(parent, 1, status.kind, now)],
      names: [{ child: inode, ...location }],
      created: { inode, ...location },
    };
  }

  /** Plans a second name for a file whose creation is still queued. */
  link(inode: InodeId, location: ParentAndName): Plan | undefined {
    const origin = this.#pending.overlay.originOf(inode);
    const [file, parent] = [this.#status(inode), this.#directory(location.parent)];
    if (origin === undefined || !this.#shareDisk(origin.parent, location.parent)) return undefined;
    if (file === undefined || parent?.mountId !== file.mountId || this.#isInUse(inode))
      return undefined;
    if (!isSingleFile(file) || !isOwner(this.caller, file)) return undefined;
    if (this.child(location) !== "absent" || !this.#mayName(location)) return undefined;
    const now = this.#pending.now(parent, file);
    return {
      operation: { kind: "link", inode, ...location, seenAt: now },
      statuses: [{ ...file, nlink: 2, ctime: now }, withEntries(parent, 1, "file", now)],
      names: [{ child: inode, ...location }],
    };
  }

  remove(kind: "unlink" | "rmdir", location: ParentAndName): Plan | undefined {
    const child = this.#removable(location);
    if (child === undefined || (child.kind === "directory") !== (kind === "rmdir"))
      return undefined;
    const isEmpty = child.size === 0 && child.loaded && !child.mountPoint;
    if (kind === "rmdir" && (!isEmpty || this.#terms(child.inode) === undefined)) return undefined;
    const parent = this.#status(location.parent);
    if (parent === undefined) return undefined;
    const now = this.#pending.now(parent, child);
    const nlink = kind === "rmdir" ? 0 : child.nlink - 1;
    return {
      operation:
        kind === "rmdir"
          ? { kind, ...location, seenAt: now }
          : { kind, ...location, held: false, expected: versionOf(child), seenAt: now },
      statuses: [{ ...child, nlink, ctime: now }, withEntries(parent, -1, child.kind, now)],
      names: [{ child: "absent", ...location }],
    };
  }

  rename(source: ParentAndName, target: ParentAndName, options: RenameOptions): Plan | undefined {
    const [from, to] = [this.#directory(source.parent), this.#directory(target.parent)];
    const [moved, replaced] = [this.#removable(source), this.#removable(target)];
    if (from === undefined || to?.mountId !== from.mountId || options.exchange === true)
      return undefined;
    if (!this.#shareDisk(from.inode, to.inode)) return undefined;
    if (moved === undefined || !isSingleFile(moved) || !this.#mayName(target)) return undefined;
    const isAllowed =
      replaced === undefined
        ? this.child(target) === "absent"
        : options.noReplace !== true && replaced.inode !== moved.inode && isSingleFile(replaced);
    if (!isAllowed) return undefined;
    const now = this.#pending.now(from, to, moved);
    const left = withEntries(from, -1, "file", now);
    const entered = withEntries(to.inode === from.inode ? left : to, replaced ? 0 : 1, "file", now);
    const removed = replaced === undefined ? [] : [{ ...replaced, nlink: 0, ctime: now }];
    return {
      operation: {
        kind: "rename",
        sourceParent: source.parent,
        sourceName: source.name,
        targetParent: target.parent,
        targetName: target.name,
        noReplace: replaced === undefined,
        expectedSource: versionOf(moved),
        expectedTarget: replaced && versionOf(replaced),
        seenAt: now,
      },
      statuses: [{ ...moved, ctime: now }, left, entered, ...removed],
      names: [
        { ...source, child: "absent" },
        { ...target, child: moved.inode },
      ],
    };
  }

  setAttributes(inode: InodeId, changes: AttributeChanges): Plan | undefined {
    const before = this.#status(inode);
    if (before === undefined || before.nlink === 0 || this.#mayChange(inode)) return undefined;
    const directory = before.kind === "directory" ? inode : this.#parentOfUnpersisted(before);
    if (directory === undefined || this.#terms(directory) === undefined) return undefined;
    const seenAt = this.#pending.now(before);
    const status = withAttributes(this.caller, before, changes, seenAt);
    if (status === undefined) return undefined;
    const { mode, uid, gid } = changes;
    const { atime, mtime } = changes.touch === true ? status : changes;
    const operation = {
      kind: "setAttributes",
      inode,
      mode,
      uid,
      gid,
      atime,
      mtime,
      seenAt,
    } as const;
    return { operation, statuses: [status], names: [] };
  }

  update(inode: InodeId, change: InodeUpdate): Plan | undefined {
    const status = this.#status(inode);
    const chmod = status && asChmod(status, change);
    return chmod && this.setAttributes(inode, chmod);
  }

  /**
   * Returns a directory's status if the update would succeed and change nothing. `cp -a` removes the
   * default ACL of every directory, though few have one.
   */
  unchangedBy(inode: InodeId, change: InodeUpdate): FileStatus | undefined {
    if (change.kind !== "removeXattr" || namespaceOf(change.name) !== "acl") return undefined;
    const status = this.#directory(inode);
    return status && status.hasXattrs !== true && isOwner(this.caller, status) ? status : undefined;
  }

  /**
   * Returns a new directory's status if a chown would only advance a ctime that was just set. `cp
   * -a` makes that call on every directory. An older directory is excluded: another program may
   * have changed its owner in the UFS by now, and the chown would then have an effect.
   */
  unchangedByChown(inode: InodeId, changes: AttributeChanges): FileStatus | undefined {
    const status = this.#directory(inode);
    if (status === undefined || this.#leases.table.needsUfsCheck(inode)) return undefined;
    const isSame =
      isOwner(this.caller, status) && restatesOwner(status, changes, this.#pending.now());
    return isSame ? status : undefined;
  }

  #status(inode: InodeId): FileStatus | undefined {
    const predicted = this.#pending.overlay.status(inode);
    if (predicted !== undefined) return predicted;
    const leased = this.#leases.status(inode);
    return leased && this.#client.overlaid(leased);
  }

  /**
   * Returns the limits that the directory's exclusive lease puts on deferred changes, or undefined
   * if none may be deferred. A directory whose own mkdir is still queued uses its parent's lease.
   */
  #terms(directory: InodeId): DeferralTerms | undefined {
    if (!this.#pending.accepts(directory)) return undefined;
    const origin = this.#pending.overlay.originOf(directory);
    if (origin === undefined) {
      const isHeld = this.#leases.holds(directory, "exclusive");
      return isHeld ? this.#leases.table.termsOf(directory) : undefined;
    }
    const terms = this.#terms(origin.parent);
    return terms && { ...terms, roomBytes: terms.roomBytes - pathBytesOf(origin.name) };
  }

  /** Returns a directory's status if the user may write to it and changes to it can be deferred. */
  #directory(inode: InodeId): FileStatus | undefined {
    const status = this.#terms(inode) && this.#status(inode);
    if (status?.kind !== "directory" || status.nlink === 0) return undefined;
    return may(this.caller, status, permission.write | permission.execute) ? status : undefined;
  }

  /**
   * Returns whether a file can be moved or linked between two directories. The masters may have
   * found a second disk in the UFS after they granted the first lease. That lease still says that
   * there is one disk, and the queued change would fail after the program was told that it
   * succeeded. So both leases must agree.
   */
  #shareDisk(a: InodeId, b: InodeId): boolean {
    return a === b || [a, b].every((each) => this.#terms(each)?.spansDisks === false);
  }

  #mayName({ parent, name }: ParentAndName): boolean {
    return isPlainName(name, this.#terms(parent)?.roomBytes ?? 0);
  }

  #removable(location: ParentAndName): FileStatus | undefined {
    const [parent, inode] = [this.#directory(location.parent), this.child(location)];
    if (parent === undefined || inode === undefined || inode === "absent") return undefined;
    const isNew = this.#pending.overlay.originOf(inode) !== undefined;
    if (!isNew && this.#terms(parent.inode)?.mayHaveImmutables !== false) return undefined;
    const child = this.#status(inode);
    if (child === undefined || this.#isInUse(inode)) return undefined;
    if ((child.lineageId ?? child.draft) !== undefined) return undefined;
    if (child.attributesPending === true && this.caller !== "superuser") return undefined;
    // A lease covers only files with one link. Another client could change this file through its
    // other name, unseen, and the prediction would be wrong. A file whose creation is still queued
    // is safe, because no other client knows any of its names.
    if (child.kind !== "directory" && child.nlink !== 1 && !isNew) return undefined;
    return isDeniedBySticky(this.caller, parent, child) ? undefined : child;
  }

  /**
   * Returns the directory whose lease covers a file that is queued or not yet in the UFS. The masters
   * compare other files with the UFS before they change attributes, and may then refuse.
   */
  #parentOfUnpersisted({ inode, lineageId, draft }: FileStatus): InodeId | undefined {
    const origin = this.#pending.overlay.originOf(inode);
    if (origin !== undefined) return origin.parent;
    const parent = this.#leases.parentOfDirty(inode);
    if (parent === undefined || (lineageId ?? draft) !== undefined) return undefined;
    return this.#terms(parent)?.mayHaveImmutables === false ? parent : undefined;
  }

  #isInUse(inode: InodeId): boolean {
    return this.#mayChange(inode) || this.#client.isOpen(inode);
  }

  /** Returns whether a call or a handle may change the inode outside the queue. */
  #mayChange(inode: InodeId): boolean {
    const pending = this.#pending;
    return (
      !pending.accepts(inode) ||
      pending.files.get(inode)?.isOpen === true ||
      this.#client.isOpenForWriting(inode)
    );
  }
}

function isSingleFile({ kind, nlink }: FileStatus): boolean {
  return kind === "file" && nlink === 1;
}

function versionOf({ inode, version }: FileStatus) {
  return { inode, version };
}
