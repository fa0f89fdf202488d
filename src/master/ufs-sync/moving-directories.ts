/**
 * Looks for outside changes in a directory whose rename is waiting for write-back.
 *
 * Such a directory cannot be synced, because its entries are spread over two paths. Nor can all its
 * readers wait, because a rename in a bucket may take hours. So expired metadata is compared with the
 * old path, where other programs still find the files, and with the new one, which may have only copies of
 * them. Nothing is proposed: a reader goes on if there is no difference, and otherwise waits for the rename
 * and an ordinary sync.
 */
import { lru } from "../../lib/collections/lru.ts";
import type { InodeId } from "../../lib/ids.ts";
import { temporaryPrefix } from "../../lib/reserved-names.ts";
import type { UfsEntry } from "../../rpc/protocol/commands/leader-ufs.ts";
import type { StateReader } from "../metastore/types.ts";
import { namesBelow } from "../reads/listings.ts";
import { sourceOf } from "../state/core/file-states.ts";
import { arrivalKey, tombstoneKey } from "../state/core/keys.ts";
import type { Link, Mount } from "../state/core/model.ts";
import { edgeOf, inodeOf, isPrimaryLink, isRefreshable, mountOf } from "../state/core/queries.ts";
import { layerOf } from "../state/mounts/fingerprints.ts";
import { bucketObjectOf } from "../state/mounts/object-stores.ts";
import { ufsPathOf } from "../state/mounts/ufs-paths.ts";
import { isValidName } from "../state/namespace/links.ts";
import { isReserved } from "../state/writeback/reserved-entries.ts";
import { showsOtherRights } from "../state/writeback/ufs-rights.ts";
import { possiblePaths } from "./cached-tree.ts";
import { compareEntry } from "./comparison.ts";
import { pageLength } from "./prices.ts";
import type { MovesOf, UfsLister } from "./ufs-lister.ts";

const maxChecks = 100_000;

interface MovingDirectoriesOptions {
  readonly reader: StateReader;
  readonly lister: UfsLister;
  readonly movesOf: MovesOf;
  readonly clusterTimeMs: () => number;
  readonly leaderTerm: { readonly signal: AbortSignal };
}

interface Move {
  readonly directory: InodeId;
  readonly mount: Mount;
  readonly from: string;
  /** The target of the first queued rename. */
  readonly to: string;
}

export class MovingDirectories {
  readonly #options: MovingDirectoriesOptions;
  /** The latest check of each directory and name, with the cluster time at which it began. */
  readonly #checks = lru<string, { atMs: number; isChanged: Promise<boolean> }>(maxChecks);

  constructor(options: MovingDirectoriesOptions) {
    this.#options = options;
  }

  /**
   * Returns whether a check since `sinceMs` has found the directory, or its entry `name`, changed.
   * @throws WeirError the UFS's error
   */
  async isChanged(directory: InodeId, name: string | undefined, sinceMs: number): Promise<boolean> {
    const whole = this.#checks.get(`${directory}/`);
    if (name !== undefined && whole && whole.atMs >= sinceMs && !(await whole.isChanged))
      return false;
    const key = `${directory}/${name ?? ""}`;
    const earlier = this.#checks.get(key);
    if (earlier !== undefined && earlier.atMs >= sinceMs) return earlier.isChanged;
    const atMs = this.#options.clusterTimeMs();
    const isChanged = this.#check(directory, name);
    this.#checks.set(key, { atMs, isChanged });
    isChanged.catch(() => this.#checks.delete(key));
    return isChanged;
  }

  async #check(directory: InodeId, only: string | undefined): Promise<boolean> {
    const move = this.#moveOf(directory);
    if (move === undefined) return false;
    const seen = new Set<string>();
    // The rename copies an entry before it deletes it, so in this order, each shows at one of the paths.
    const newPath = this.#newPathOf(directory);
    for (const path of newPath === undefined ? [move.from] : [move.from, newPath]) {
      for await (const entry of this.#entriesAt(move.mount, path, only)) {
        seen.add(entry.name);
        if (await this.#differs(move, path, entry)) return true;
      }
    }
    const missing = new Set<string>();
    for await (const name of only === undefined ? this.#namesIn(directory) : [only])
      if (!seen.has(name) && this.#isExpected({ parent: directory, name })) missing.add(name);
    if (missing.size > 0 && move.to !== newPath)
      for await (const { name } of this.#entriesAt(move.mount, move.to, only)) missing.delete(name);
    return missing.size > 0;
  }

  #moveOf(directory: InodeId): Move | undefined {
    const { reader, movesOf } = this.#options;
    const inode = inodeOf(reader, directory);
    const mount = inode && mountOf(reader, inode.mountId);
    if (inode === undefined || mount === undefined) return undefined;
    const [from, to] = possiblePaths(reader, inode, movesOf(mount.id));
    return from === undefined || to === undefined ? undefined : { directory, mount, from, to };
  }

  /**
   * Returns the path that the directory will have in the UFS. After `rm -r out; mv tmp out`, that has the
   * files of the removed directory for a while, and then the result is undefined.
   */
  #newPathOf(directory: InodeId): string | undefined {
    const { reader } = this.#options;
    let inode = inodeOf(reader, directory);
    const path = inode && ufsPathOf(reader, inode);
    while (inode?.link !== undefined && !inode.mountPoint) {
      const { parent, name } = inode.link;
      const [leaves, arrives] = [tombstoneKey, arrivalKey].map((key) =>
        reader.get(key(parent, name)),
      );
      if (leaves !== undefined && arrives !== undefined) return undefined;
      inode = inodeOf(reader, parent);
    }
    return path;
  }

  async #differs({ directory, mount }: Move, path: string, entry: UfsEntry): Promise<boolean> {
    const { reader, lister, leaderTerm } = this.#options;
    const link = { parent: directory, name: entry.name };
    if (this.#isQueued(link) || entry.name.startsWith(temporaryPrefix)) return false;
    const edge = edgeOf(reader, directory, entry.name);
    const inode = edge && inodeOf(reader, edge.child);
    if (inode === undefined) return isValidName(entry.name);
    if (inode.mountPoint || inode.attributesOp !== undefined) return false;
    if (compareEntry(reader, inode, link, entry) === "gone") return true;
    if (showsOtherRights(reader, inode, link, entry)) return true;
    if (!isRefreshable(inode) || !isPrimaryLink(reader, inode, link)) return false;
    const fingerprint = sourceOf(inode)?.fingerprint;
    if (entry.fingerprint === fingerprint) return false;
    // An earlier copy of Weir's may have changed the ETag, and a union copies the tree to its write
    // layer before it renames it. Both copies keep the mtime, which a bucket's listing omits.
    const layer = layerOf(entry.fingerprint);
    const isCopiedUp = layer === mount.writeLayer && layer !== layerOf(fingerprint ?? "");
    const original = isCopiedUp ? sourceOf(inode) : bucketObjectOf(reader, inode);
    if (original?.size !== entry.size) return true;
    const request = { only: entry.name };
    const { entries } = await lister.listAt({ mount, path }, request, leaderTerm.signal);
    return entries.some(({ mtime }) => mtime.sec !== inode.mtime.sec);
  }

  /** Returns whether a sync would remove the entry if the UFS lacked it. */
  #isExpected(link: Link): boolean {
    const { reader } = this.#options;
    const edge = edgeOf(reader, link.parent, link.name);
    const inode = edge && inodeOf(reader, edge.child);
    if (inode === undefined || this.#isQueued(link)) return false;
    return compareEntry(reader, inode, link, undefined) === "gone";
  }

  #isQueued(link: Link): boolean {
    const { reader } = this.#options;
    const keys = [tombstoneKey(link.parent, link.name), arrivalKey(link.parent, link.name)];
    return keys.some((key) => reader.get(key) !== undefined) || isReserved(reader, link);
  }

  async *#entriesAt(mount: Mount, path: string, only: string | undefined): AsyncIterable<UfsEntry> {
    const { lister, leaderTerm } = this.#options;
    for (let after: string | undefined; ;) {
      const page = await lister.listAt({ mount, path }, { after, only }, leaderTerm.signal);
      yield* page.entries;
      after = page.after ?? page.entries.at(-1)?.name;
      if (page.last || only !== undefined || after === undefined) return;
    }
  }

  async *#namesIn(directory: InodeId): AsyncIterable<string> {
    for (let after: string | undefined; ;) {
      const page = await namesBelow(this.#options.reader, directory, pageLength, after);
      yield* page.map(({ name }) => name);
      if (page.length < pageLength) return;
      after = page.at(-1)!.name;
    }
  }
}
