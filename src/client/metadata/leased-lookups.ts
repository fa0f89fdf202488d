/**
 * The names that were looked up singly under a directory lease, with their attributes and layouts.
 * Unlike a listing, each name has its own expiry, and none needs a topic on the change feed.
 *
 * Invariant: an entry's lease has been held without interruption since the entry was read. An expired
 * entry is therefore still what the masters have, and needs only a new expiry.
 */
import type { InodeId } from "../../lib/ids.ts";
import type { Cover } from "../../rpc/protocol/directory-leases.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import type { ParentAndName } from "../path-names.ts";
import { LeasedInode } from "./leased-inode.ts";
import { addToSet, deleteFromSet } from "../../lib/collections/groups.ts";

export class LeasedLookup extends LeasedInode {
  readonly parent: InodeId;
  readonly name: string;
  /** The leased directory. */
  readonly lease: InodeId;
  /** The name is due for a sync with the UFS `freshForMs` after this monotonic time. */
  requestedAtMs = 0;
  freshForMs = 0;
  /** Whether a program has used the entry since the last sweep of unused ones. */
  isUsed = true;

  constructor(
    { parent, name }: ParentAndName,
    lease: InodeId,
    status: FileStatus,
    position: number,
  ) {
    super(status, position);
    this.parent = parent;
    this.name = name;
    this.lease = lease;
  }

  renew({ freshForMs = Infinity }: Cover, requestedAtMs: number): void {
    this.requestedAtMs = requestedAtMs;
    this.freshForMs = freshForMs;
  }
}

export class LeasedLookups {
  readonly #byInode = new Map<InodeId, LeasedLookup>();
  readonly #byParent = new Map<InodeId, Map<string, LeasedLookup>>();
  readonly #byLease = new Map<InodeId, Set<LeasedLookup>>();

  /** The memory in use, in entries. A directory's index counts as one. */
  get size(): number {
    return this.#byInode.size + this.#byParent.size;
  }

  of(inode: InodeId): LeasedLookup | undefined {
    return this.#byInode.get(inode);
  }

  at(parent: InodeId, name: string): LeasedLookup | undefined {
    return this.#byParent.get(parent)?.get(name);
  }

  in(parent: InodeId): ReadonlyMap<string, LeasedLookup> | undefined {
    return this.#byParent.get(parent);
  }

  /** Adds or updates an entry. A new one is expired until it is renewed. */
  put(location: ParentAndName, lease: InodeId, status: FileStatus, position: number): LeasedLookup {
    const { parent, name } = location;
    const known = this.at(parent, name);
    if (known?.inode === status.inode && known.lease === lease) {
      known.update(status, position);
      return known;
    }
    this.#remove(known);
    this.#remove(this.of(status.inode));
    const entry = new LeasedLookup(location, lease, status, position);
    this.#byInode.set(status.inode, entry);
    this.#byParent.getOrInsertComputed(parent, () => new Map()).set(name, entry);
    addToSet(this.#byLease, lease, entry);
    return entry;
  }

  /** Drops an inode and the names in it, since a directory that moves may leave their lease. */
  drop(inode: InodeId | undefined): void {
    if (inode === undefined) return;
    this.#remove(this.of(inode));
    for (const entry of this.in(inode)?.values() ?? []) this.#remove(entry);
  }

  dropLeased(directory: InodeId): void {
    for (const entry of this.#byLease.get(directory) ?? []) this.#remove(entry);
  }

  dropExpired(nowMs: number): void {
    for (const entry of this.#byInode.values())
      if (entry.requestedAtMs + entry.freshForMs <= nowMs) this.#remove(entry);
  }

  /** Drops the entries that have not been used since the previous call. */
  dropUnused(): void {
    for (const entry of this.#byInode.values()) {
      if (!entry.isUsed) this.#remove(entry);
      entry.isUsed = false;
    }
  }

  clear(): void {
    for (const index of [this.#byInode, this.#byParent, this.#byLease]) index.clear();
  }

  #remove(entry: LeasedLookup | undefined): void {
    if (entry === undefined) return;
    const { inode, parent, name, lease } = entry;
    const siblings = this.#byParent.get(parent)!;
    this.#byInode.delete(inode);
    siblings.delete(name);
    if (siblings.size === 0) this.#byParent.delete(parent);
    deleteFromSet(this.#byLease, lease, entry);
  }
}
