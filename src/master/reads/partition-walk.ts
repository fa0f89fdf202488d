/**
 * Given a few files of a partitioned data set that a client has read, finds the remaining
 * partitions. These are taken to be all files at the same depth below the common ancestor of the
 * files read. A zarr array may have a directory for each chunk, so looking only in a file's own
 * directory would miss partitions.
 */
import type { InodeId } from "../../lib/ids.ts";
import { permission } from "../../rpc/inode-rules/access.ts";
import { nearNames } from "../../rpc/protocol/bulk-reads.ts";
import type { Actor } from "../../rpc/protocol/namespace.ts";
import type { StateReader } from "../metastore/types.ts";
import type { Inode } from "../state/core/model.ts";
import { inodeOf, may, primaryLinkOf } from "../state/core/queries.ts";
import { namePages, namesBelow } from "./listings.ts";

const maxDepth = 5;
/** Maximum number of directory entries that one walk visits. */
const maxNames = 256;
/**
 * Directory entries read per page. The subdirectories in a page are loaded from the UFS
 * concurrently.
 */
const pageNames = 16;

export interface PartitionWalk {
  readonly reader: StateReader;
  /** Directories that this user may not list are skipped. */
  readonly caller: Actor;
  /** Loads a directory's attributes and first entries from the UFS. */
  readonly load: (directory: InodeId) => Promise<unknown>;
  /** Loads the directories below one at once, if that is cheap. */
  readonly loadTree: (top: InodeId) => Promise<void>;
}

/**
 * Estimates the number of files in the part of the data set that `samples` span, and tells whether
 * they are neighbours in one directory. Returns undefined if there are more than about `limit`. A
 * directory that is too large to have been listed exceeds any limit.
 */
export async function spanOf(
  { reader, caller, load }: PartitionWalk,
  samples: readonly InodeId[],
  limit: number,
): Promise<{ files: number; isInOrder: boolean } | undefined> {
  const { path = [], root, names = [] } = commonAncestorOf(reader, samples) ?? {};
  let [files, nearFiles, isInOrder] = [1, 1, false];
  for (const { parent } of path.toReversed()) {
    const before = inodeOf(reader, parent);
    if (before && may(reader, caller, before, permission.read)) await load(parent);
    const directory = inodeOf(reader, parent);
    if (directory?.loaded !== true) return undefined;
    const near = parent === root ? await namesBelow(reader, root, nearNames, names[0]) : [];
    const isNear = near.some(({ name }) => name === names.at(-1));
    isInOrder = isNear;
    files *= directory.childCount;
    nearFiles *= Math.min(directory.childCount, isNear ? nearNames : Infinity);
    if (nearFiles > limit) return undefined;
  }
  return root === undefined ? undefined : { files, isInOrder };
}

/**
 * Yields the partitions that follow the file `after` in path order, then wraps around to those
 * before it, because Dask does not read in order. Yields nothing unless `after` and `samples` are
 * at the same depth below a common ancestor. The walk never crosses a mount point.
 */
export async function* partitionsAfter(
  { reader, caller, load, loadTree }: PartitionWalk,
  after: InodeId,
  samples: readonly InodeId[],
): AsyncGenerator<Inode> {
  const start = commonAncestorOf(reader, [after, ...samples]);
  if (start === undefined) return;
  const { root, path } = start;
  let namesLeft = maxNames;

  const mayList = (directory: InodeId) => {
    const node = inodeOf(reader, directory);
    return node !== undefined && may(reader, caller, node, permission.read | permission.execute);
  };

  async function* below(directory: InodeId, depth: number, from?: string): AsyncGenerator<Inode> {
    if (namesLeft <= 0 || !mayList(directory)) return;
    if (depth > 0) await loadTree(directory);
    for await (const page of namePages(reader, directory, pageNames, from)) {
      namesLeft -= page.length;
      const nodes = page
        .flatMap(({ child }) => inodeOf(reader, child) ?? [])
        .filter(({ kind, mountPoint }) => !mountPoint && kind === (depth ? "directory" : "file"));
      if (depth === 0) yield* nodes;
      else {
        await Promise.all(nodes.map(({ id }) => load(id)));
        for (const { id } of nodes) yield* below(id, depth - 1);
      }
      if (namesLeft <= 0 || !mayList(directory)) return;
    }
  }

  // Opening the samples has not listed their directories.
  if (path.length > 1 && mayList(root)) await loadTree(root);
  await Promise.all(path.flatMap(({ parent }) => (mayList(parent) ? load(parent) : [])));
  for (const [depth, { parent, name }] of path.entries()) yield* below(parent, depth, name);
  for await (const file of below(root, path.length - 1)) {
    if (file.id === after) return;
    yield file;
  }
}

/**
 * Finds the nearest directory (`root`) that is the same number of levels above all the files.
 * `path` lists the directory entries from the first file up to `root`, and `names` the entries of
 * `root` that lead to the files. Returns undefined if their mount has no such directory.
 */
function commonAncestorOf(reader: StateReader, files: readonly InodeId[]) {
  const path = [];
  for (let level = files; path.length < maxDepth;) {
    if (level.some((id) => inodeOf(reader, id)?.mountPoint)) break;
    const links = level.flatMap((id) => primaryLinkOf(reader, id) ?? []);
    if (links.length < level.length) break;
    path.push(links[0]!);
    level = links.map(({ parent }) => parent);
    if (new Set(level).size === 1)
      return { root: level[0]!, path, names: links.map(({ name }) => name).sort() };
  }
  return undefined;
}
