/**
 * Applies this session's commands to the leased listings, since they recall no lease of its own.
 *
 * Invariants
 * 1. A command with effects that its result does not describe discards the listings concerned.
 *    So does a result that was overtaken by a later one for the same name or inode.
 * 2. Changes that arrive while a page is being fetched are applied again on top of that page.
 */
import { lru } from "../../lib/collections/lru.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { ClientCommand } from "../../rpc/protocol/client-commands.ts";
import type { CommandResult } from "../../rpc/protocol/command-result.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import type { Listings } from "./listings.ts";

type Change =
  /** Without `status`, the name was removed. */
  | { kind: "name"; directory: InodeId; name: string; status?: FileStatus | undefined }
  | { kind: "status"; inode: InodeId; status: FileStatus | undefined }
  /** Anything may have changed in the directory, or in all directories. */
  | { kind: "unknown"; directory?: InodeId };

export type ChangeLog = { readonly change: Change; readonly position: number }[];

const maxTracked = 20_000;

/** Commands that change nothing that a lease covers. */
const harmless: ReadonlySet<ClientCommand["kind"]> = new Set([
  ...(["acquireDirectories", "releaseDirectories", "reserveInodes", "releaseInodes"] as const),
  ...(["touchAtimes", "retain", "release", "persist", "lowerHeight"] as const),
  ...(["lock", "unlock", "endLockWait"] as const),
]);

export function isHarmless({ kind }: ClientCommand): boolean {
  return harmless.has(kind);
}

export class OwnChanges {
  /** One log for each page that is being fetched. */
  readonly logs = new Set<ChangeLog>();
  readonly #listings: Listings;
  readonly #capacity: number;
  /** The position of the last change of each inode and `directory/name`, or at most `#floor`. */
  readonly #latest = lru<InodeId | string, number>(maxTracked, (position) => {
    this.#floor = Math.max(this.#floor, position);
  });
  #floor = 0;

  /** A listing is discarded if a new name would bring all listings above `capacity` names. */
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
  }

  /** Returns whether a result may have arrived that changed the directory after `position`. */
  hasChangedAfter(directory: InodeId, position: number): boolean {
    return position < (this.#latest.peek(`${directory}/`) ?? this.#floor);
  }

  /** Discards all listings, including the pages that are being fetched. */
  discardAll(): void {
    this.#record({ kind: "unknown" }, Number.POSITIVE_INFINITY);
  }

  /** Applies the logged changes that a page of `directory`, read at `readAt`, may lack. */
  replay(log: ChangeLog, directory: InodeId, readAt: number): void {
    for (const { change, position } of log) {
      const isRelevant = change.kind === "status" || (change.directory ?? directory) === directory;
      if (isRelevant && position > readAt) this.#apply(change, position);
    }
  }

  /** Records a change of `key`, unless a later one is known. */
  #isLatest(key: InodeId | string, position: number): boolean {
    if (position < (this.#latest.peek(key) ?? this.#floor)) return false;
    this.#latest.set(key, position);
    return true;
  }

  #record(change: Change, position: number): void {
    for (const log of this.logs) log.push({ change, position });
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
    listing.self.update(undefined, position);
    const former = listing.entries.get(name);
    if (former !== undefined) listings.of(former.inode)?.self.update(undefined, position);
    if (status === undefined) listings.remove(listing, name);
    else if (listings.size >= this.#capacity) listings.drop(directory);
    else if (listing.decides(name)) listings.set(listing, name, status, position);
  }
}

function changesOf(command: ClientCommand, result: CommandResult): Change[] {
  if (isHarmless(command)) return [];
  if (!result.ok) {
    // Only these can fail after they have done part of their work.
    if (command.kind !== "punch" && command.kind !== "commit") return [];
    return [{ kind: "status", inode: command.inode, status: undefined }];
  }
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
    case "setXattr":
    case "removeXattr":
    case "truncate":
    case "punch":
    case "lease":
    case "commit":
    case "releaseLease":
      return [{ kind: "status", inode: command.inode, status }];
    default:
      return [{ kind: "unknown" }];
  }
}
