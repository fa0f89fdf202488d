/**
 * Applies this client's own changes to the directory listings that it caches under leases. The
 * masters recall a lease only when another client changes the directory.
 *
 * Invariants
 * 1. The affected listings are discarded if a command's result does not describe all of its
 *    effects, or if results for the same name or inode arrive out of order.
 * 2. Changes that arrive while a page of a listing is being fetched are reapplied to that page.
 */
import { lru } from "../../lib/collections/lru.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { ClientCommand } from "../../rpc/protocol/client-commands.ts";
import type { CommandResult } from "../../rpc/protocol/command-result.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import type { Listings } from "../metadata/listings.ts";
import { isUpdate } from "../inode-updates.ts";

type Change =
  /** A directory entry was added or replaced, or removed if `status` is undefined. */
  | { kind: "name"; directory: InodeId; name: string; status?: FileStatus | undefined }
  | { kind: "status"; inode: InodeId; status: FileStatus | undefined }
  /** A file has lost its other names, so the lease of `directory` covers it if `name` is left. */
  | { kind: "lastName"; directory: InodeId; name: string; status: FileStatus }
  /** Anything may have changed in the directory, or in all directories. */
  | { kind: "unknown"; directory?: InodeId };

export type ChangeLog = { readonly change: Change; readonly position: number }[];

const maxTracked = 20_000;
const maxLinks = 256;

/** Commands that do not invalidate anything cached under a directory lease. */
const harmless: ReadonlySet<ClientCommand["kind"]> = new Set([
  ...(["acquireDirectories", "releaseDirectories", "reserveInodes", "releaseInodes"] as const),
  ...(["touchAtimes", "retain", "release", "persist", "lowerHeight", "emptyTrash"] as const),
  ...(["lock", "unlock", "endLockWait", "endLeaseWait"] as const),
  ...(["delegateLocks", "recallLocks", "returnLocks"] as const),
  ...(["startUpload", "putPart", "joinParts", "abortUpload"] as const),
]);

export function isHarmless({ kind }: ClientCommand): boolean {
  return harmless.has(kind);
}

export class OwnChanges {
  /** For each listing or lookup in flight, the changes that have arrived since it was sent. */
  readonly logs = new Set<ChangeLog>();
  readonly #listings: Listings;
  readonly #capacity: number;
  /**
   * The log position of the latest change to each inode and each `directory/name`. For keys that
   * were evicted from this cache, `#floor` is an upper bound.
   */
  readonly #latest = lru<InodeId | string, number>(maxTracked, (position) => {
    this.#floor = Math.max(this.#floor, position);
  });
  #floor = 0;
  /** The newest name of recently linked files. Git publishes a file by a link and an unlink. */
  readonly #links = lru<InodeId, { directory: InodeId; name: string }>(maxLinks);

  /**
   * `capacity` limits the total number of cached names. A listing that would exceed it is dropped.
   */
  constructor(listings: Listings, capacity: number) {
    this.#listings = listings;
    this.#capacity = capacity;
  }

  onResult(command: ClientCommand, result: CommandResult, position: number): void {
    for (const change of changesOf(command, result)) {
      if (change.kind === "status") this.#isLatest(change.inode, position);
      if (change.kind === "name") {
        const { directory, name, status } = change;
        this.#isLatest(`${directory}/`, position);
        const isInOrder = this.#isLatest(`${directory}/${name}`, position);
        if ((status && !this.#isLatest(status.inode, position)) || !isInOrder) {
          this.#record({ kind: "unknown", directory }, position);
        }
      }
      this.#record(change, position);
    }
    if (result.ok && result.status !== undefined)
      this.#trackLinks(command, result.status, position);
  }

  #trackLinks(command: ClientCommand, status: FileStatus, position: number): void {
    if (command.kind === "link")
      this.#links.set(status.inode, { directory: command.parent, name: command.name });
    const link = command.kind === "unlink" ? this.#links.get(status.inode) : undefined;
    if (link !== undefined && status.nlink === 1 && this.#isLatest(status.inode, position))
      this.#record({ kind: "lastName", ...link, status }, position);
  }

  /** Returns whether this client may have changed the directory after log position `position`. */
  hasChangedAfter(directory: InodeId, position: number): boolean {
    return position < (this.#latest.peek(`${directory}/`) ?? this.#floor);
  }

  /** Discards all listings, including the pages that are being fetched. */
  discardAll(): void {
    this.#record({ kind: "unknown" }, Number.POSITIVE_INFINITY);
  }

  /**
   * Updates a newly fetched listing page with the changes made after its log position, `readAt`.
   */
  replay(log: ChangeLog, directory: InodeId, readAt: number): void {
    for (const { change, position } of log) {
      const isRelevant = change.kind === "status" || (change.directory ?? directory) === directory;
      if (isRelevant && position > readAt) this.#apply(change, position);
    }
  }

  /** Like `replay`, for the result of a lookup. */
  replayOnLookups(log: ChangeLog, readAt: number): void {
    for (const { change, position } of log)
      if (position > readAt) this.#applyToLookups(change, position);
  }

  /** Drops what has changed, since its write-back would go unnoticed without a watch. */
  #applyToLookups(change: Change, position: number): void {
    const { lookups } = this.#listings;
    if (change.kind === "status") lookups.drop(change.inode);
    else if (change.directory === undefined) lookups.clear();
    else if (change.kind === "unknown") lookups.drop(change.directory);
    else {
      lookups.drop(lookups.at(change.directory, change.name)?.inode);
      lookups.of(change.directory)?.update(undefined, position);
    }
  }

  /**
   * Records that `key` changed at `position`. Returns false instead if it may have changed later.
   */
  #isLatest(key: InodeId | string, position: number): boolean {
    if (position < (this.#latest.peek(key) ?? this.#floor)) return false;
    this.#latest.set(key, position);
    return true;
  }

  #record(change: Change, position: number): void {
    for (const log of this.logs) log.push({ change, position });
    this.#applyToLookups(change, position);
    this.#apply(change, position);
  }

  #apply(change: Change, position: number): void {
    const listings = this.#listings;
    if (change.kind === "status") {
      listings.update(change.inode, change.status, position);
      return;
    }
    if (change.directory === undefined) {
      listings.clear();
      return;
    }
    const listing = listings.of(change.directory);
    if (listing === undefined || position < listing.since) return;
    if (change.kind === "unknown") {
      listings.drop(change.directory);
      return;
    }
    const { directory, name, status } = change;
    const former = listing.entries.get(name);
    if (change.kind === "lastName") {
      if (former?.inode === change.status.inode)
        listings.set(listing, name, change.status, position);
      return;
    }
    listing.self.update(undefined, position);
    if (former !== undefined) listings.of(former.inode)?.self.update(undefined, position);
    if (status === undefined) listings.remove(listing, name);
    else if (listings.size >= this.#capacity) listings.drop(directory);
    else if (listing.decides(name)) listings.set(listing, name, status, position);
  }
}

function changesOf(command: ClientCommand, result: CommandResult): Change[] {
  if (isHarmless(command)) return [];
  if (!result.ok) {
    // A failed command changes nothing, except that `punch` and `commit` may be partly applied.
    if (command.kind !== "punch" && command.kind !== "commit") return [];
    return [{ kind: "status", inode: command.inode, status: undefined }];
  }
  // Pruning empty parents or creating missing ones changes directories that the command does not
  // name, so any cached listing may be outdated.
  if ("prune" in command && command.prune === true) return [{ kind: "unknown" }];
  if (command.kind === "publish" && command.below?.[0] !== undefined) return [{ kind: "unknown" }];
  const { status } = result;
  const changed: Change[] = status ? [{ kind: "status", inode: status.inode, status }] : [];
  const named = (directory: InodeId, name: string): Change =>
    status ? { kind: "name", directory, name, status } : { kind: "unknown" };
  // oxlint-disable-next-line typescript/switch-exhaustiveness-check -- the default is always safe
  switch (command.kind) {
    case "create":
      return command.unnamed === true ? [] : [named(command.parent, command.name)];
    case "createFile":
    case "publish":
      return [named(command.parent, command.name)];
    case "link":
      return [named(command.parent, command.name), ...changed];
    case "unlink":
    case "rmdir":
      return [{ kind: "name", directory: command.parent, name: command.name }];
    case "rename": {
      const { sourceParent, sourceName, targetParent, targetName, exchange } = command;
      if (exchange === true) return [{ kind: "unknown" }];
      // A rename between two links of one file leaves both in place.
      if (status !== undefined && status.kind !== "directory" && status.nlink > 1) {
        return [sourceParent, targetParent].map((directory) => ({ kind: "unknown", directory }));
      }
      const removed: Change = { kind: "name", directory: sourceParent, name: sourceName };
      return [removed, named(targetParent, targetName), ...changed];
    }
    case "endDraft":
      return command.outcome === "complete" ? changed : [{ kind: "unknown" }];
    case "setAttributes":
    case "truncate":
    case "punch":
    case "lease":
    case "commit":
    case "releaseLease":
      return [{ kind: "status", inode: command.inode, status }];
    default:
      return [
        isUpdate(command) ? { kind: "status", inode: command.inode, status } : { kind: "unknown" },
      ];
  }
}
