/**
 * Tells which share of the cache a file belongs to, without a request. A miss names its UFS object, and
 * the leader's table says where each share is in the UFS. A client cannot choose a share that way,
 * because its block token covers the object's mount and path (blocks/access.ts).
 *
 * Written files have no such object, and the tiers do not store shares. For those files, the worker asks
 * in the background (maintenance/pins.ts).
 */
import { isDeepStrictEqual } from "node:util";
import { lru } from "../../lib/collections/lru.ts";
import { type InodeId, isDataSetId, type MountId } from "../../lib/ids.ts";
import {
  noShare,
  type ShareId,
  type ShareRoot,
  type ShareTable,
  unknownShare,
} from "../../rpc/protocol/types/cache-shares.ts";
import { tagOfBlockFile, tagOfDataSet } from "../../security/object-ids.ts";

export interface ObjectPath {
  readonly mountId: MountId;
  readonly path: string;
}

/** Covers the files that are being fetched, and those of the seconds by which a table can lag. */
const maxRecent = 32_768;

export class ShareSources {
  #roots: readonly ShareRoot[] = [];
  #byMount = new Map<MountId, Map<string, ShareId>>();
  #byTag = new Map<number, ShareId>();
  #renaming = new Set<MountId>();
  /** `isGuess` is set if the share comes from a path that a queued rename may have outdated. */
  readonly #recent = lru<InodeId, { share: ShareId; isGuess: boolean }>(maxRecent);

  /** The files that were fetched last. */
  get recent(): Iterable<InodeId> {
    return this.#recent.keys();
  }

  /** Returns whether shares have appeared, moved or gone. */
  take({ roots, renaming }: ShareTable): boolean {
    this.#renaming = new Set(renaming);
    if (isDeepStrictEqual(roots, this.#roots)) return false;
    this.#roots = roots;
    this.#byMount = new Map();
    this.#byTag = new Map();
    for (const { mountId, path, share } of roots) {
      this.#byMount.getOrInsert(mountId, new Map()).set(path, share);
      if (path === "") this.#byTag.set(tagOfDataSet(mountId), share);
    }
    return true;
  }

  /** Returns the share of a block file that is read from this object. */
  ofSource(inode: InodeId, { mountId, path }: ObjectPath): ShareId {
    if (isDataSetId(inode)) return this.of(inode);
    const roots = this.#byMount.get(mountId);
    if (roots === undefined) return noShare;
    for (let end = path.lastIndexOf("/"); end > 0; end = path.lastIndexOf("/", end - 1)) {
      const share = roots.get(path.slice(0, end));
      if (share !== undefined) return share;
    }
    return roots.get("") ?? noShare;
  }

  /** Returns the share for a new block file, which is `unknownShare` unless the file was fetched lately. */
  of(inode: InodeId): ShareId {
    if (isDataSetId(inode)) return this.#byTag.get(tagOfBlockFile(inode)) ?? noShare;
    return this.#recent.get(inode)?.share ?? unknownShare;
  }

  isCertain(inode: InodeId): boolean {
    return isDataSetId(inode) || this.#recent.peek(inode)?.isGuess === false;
  }

  /** Call before pages of an object are admitted or stored. */
  fetching(inode: InodeId, object: ObjectPath): void {
    if (isDataSetId(inode)) return;
    const share = this.ofSource(inode, object);
    this.#recent.set(inode, { share, isGuess: this.#renaming.has(object.mountId) });
  }

  /** Records an answer of the masters. */
  told(inode: InodeId, share: ShareId): void {
    if (this.#recent.has(inode)) this.#recent.set(inode, { share, isGuess: false });
  }
}
