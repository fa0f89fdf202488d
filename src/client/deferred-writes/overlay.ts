/**
 * Holds the directory entries and attributes that result from this client's uncommitted changes.
 * They take precedence over the committed state.
 *
 * Invariant: an inode or name stays here until every change to it has been committed or has failed.
 */
import type { InodeId } from "../../lib/ids.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import type { ParentAndName } from "../path-names.ts";

export interface Effects {
  /** The new status of every inode that the change touches, including directories. */
  readonly statuses: readonly FileStatus[];
  readonly names: readonly (ParentAndName & { readonly child: InodeId | "absent" })[];
  /** The inode that the change creates. */
  readonly created?: ParentAndName & { readonly inode: InodeId };
}

export class Overlay {
  readonly #statuses = new CountedMap<InodeId, FileStatus>();
  readonly #names = new CountedMap<string, InodeId | "absent">();
  readonly #created = new Map<InodeId, ParentAndName>();

  status(inode: InodeId): FileStatus | undefined {
    return this.#statuses.get(inode);
  }

  has(inode: InodeId): boolean {
    return this.status(inode) !== undefined;
  }

  child(location: ParentAndName): InodeId | "absent" | undefined {
    if (!this.has(location.parent)) return undefined;
    const child = this.#names.get(keyOf(location));
    return child ?? (this.#created.has(location.parent) ? "absent" : undefined);
  }

  /** Returns the parent and name of a new inode, or undefined once its creation is committed. */
  originOf(inode: InodeId): ParentAndName | undefined {
    return this.#created.get(inode);
  }

  /** Returns the entries of a directory's new inodes. */
  createdIn(directory: InodeId): ParentAndName[] {
    return [...this.#created.values()].filter(({ parent }) => parent === directory);
  }

  add({ statuses, names, created }: Effects): void {
    for (const status of statuses) this.#statuses.add(status.inode, status);
    for (const location of names) this.#names.add(keyOf(location), location.child);
    if (created !== undefined) this.#created.set(created.inode, created);
  }

  /** Replaces the status of an inode that is already in the overlay. */
  update(status: FileStatus): void {
    this.#statuses.add(status.inode, status);
    this.#statuses.remove(status.inode);
  }

  remove({ statuses, names, created }: Effects): void {
    for (const { inode } of statuses) this.#statuses.remove(inode);
    for (const location of names) this.#names.remove(keyOf(location));
    if (created !== undefined) this.#created.delete(created.inode);
  }
}

function keyOf({ parent, name }: ParentAndName): string {
  return `${parent}/${name}`;
}

/** A map with reference-counted keys. A key stays until each `add` has had a matching `remove`. */
export class CountedMap<K, V> {
  readonly #entries = new Map<K, { readonly value: V; count: number }>();

  get(key: K): V | undefined {
    return this.#entries.get(key)?.value;
  }

  add(key: K, value: V): void {
    this.#entries.set(key, { value, count: (this.#entries.get(key)?.count ?? 0) + 1 });
  }

  remove(key: K): void {
    if (--this.#entries.get(key)!.count === 0) this.#entries.delete(key);
  }
}
