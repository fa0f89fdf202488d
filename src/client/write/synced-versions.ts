/**
 * Remembers the file versions that this client recently synced in full, to skip repeated fsyncs.
 */
import { lru } from "../../lib/collections/lru.ts";
import type { InodeId } from "../../lib/ids.ts";

const maxFiles = 10_000;

export class SyncedVersions {
  readonly #versions = lru<InodeId, number>(maxFiles);

  has(inode: InodeId, version: number): boolean {
    return this.#versions.get(inode) === version;
  }

  /** Whether any version of the file was synced. */
  hasAny(inode: InodeId): boolean {
    return this.#versions.has(inode);
  }

  note(inode: InodeId, version: number): void {
    this.#versions.set(inode, version);
  }
}
