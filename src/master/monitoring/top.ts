/**
 * Sums samples of activity and occupancy by user and by path, for `weir top`.
 *
 * Invariants
 * 1. A path ends at the first directory that the caller may not list. The rest counts toward that directory.
 * 2. An ordinary user sees all other users as one.
 */
import type { Infer } from "../../lib/codec/schema.ts";
import { addCount } from "../../lib/collections/counts.ts";
import { type InodeId, rootInodeId } from "../../lib/ids.ts";
import type { masterApi } from "../../rpc/protocol/master-api.ts";
import { type TopCounts, topKeys } from "../../rpc/protocol/master/monitoring.ts";
import { mayList } from "../auth/read-permissions.ts";
import type { StateReader } from "../metastore/types.ts";
import { inodeKey } from "../state/core/keys.ts";
import { inodeOf, isDeleted, primaryLinkOf } from "../state/core/queries.ts";
import { type Occupied, sampledInodeOf } from "./occupancy.ts";
import type { Actor } from "../../rpc/protocol/namespace.ts";

type Request = Omit<Infer<typeof masterApi.top.request>, "caller"> & { readonly caller: Actor };
type Key = (typeof topKeys)[number];
type Sums = Record<Key, number>;

/** A sample with the place of its file. `directory` is the parent, or the root of a data set. */
interface Placed extends Occupied {
  readonly directory: InodeId | undefined;
  readonly owner?: number;
  /** Below the directory of the request. Undefined if it is elsewhere, and null if the file is gone. */
  readonly path: string | null | undefined;
}

/** The start of a path, and how many more names may follow. */
interface Prefix {
  readonly path: string;
  readonly namesLeft: number;
}

export async function topOf(
  reader: StateReader,
  request: Request,
  samples: Readonly<Record<Key, readonly Occupied[]>>,
) {
  const { caller, sortBy, limit } = request;
  const keys = Object.values(samples).flatMap((all) =>
    all.flatMap(({ inode }) => (inode === undefined ? [] : inodeKey(inode))),
  );
  await reader.readAhead(keys);
  const place = placer(reader, request);
  const placed = topKeys.map((key) => [key, samples[key].map(place)] as const);
  reader.evictReadAhead(keys);
  const blame = blamer(placed.find(([key]) => key === "readBytes")![1]);
  const [users, paths] = [new Map<number | undefined, Sums>(), new Map<string | null, Sums>()];
  const total = noSums();
  for (const [key, all] of placed) {
    const isFetch = key === "missBytes" || key === "fetchRequests";
    for (const { uid: user, owner, path, amount } of isFetch ? all.flatMap(blame) : all) {
      if (path === undefined) continue;
      // Pins and loads have no reader. Their requests go to the user who then occupies the space.
      const uid = user ?? (key === "fetchRequests" ? owner : undefined);
      const shown = caller === "superuser" || uid === caller.uid ? uid : undefined;
      users.getOrInsertComputed(shown, noSums)[key] += amount;
      paths.getOrInsertComputed(path, noSums)[key] += amount;
      total[key] += amount;
    }
  }
  // By default, the leader in each column comes early.
  const rankOf = (sums: Sums) =>
    sortBy === undefined
      ? Math.max(...topKeys.map((key) => sums[key] / (total[key] || 1)))
      : sums[sortBy];
  const first = <K>(rows: ReadonlyMap<K, Sums>) =>
    [...rows].sort(([, a], [, b]) => rankOf(b) - rankOf(a)).slice(0, limit);
  return {
    total: rounded(total),
    users: first(users).map(([uid, sums]) => ({ uid, ...rounded(sums) })),
    paths: first(paths).map(([path, sums]) => ({ path: path ?? undefined, ...rounded(sums) })),
  };
}

function placer(reader: StateReader, { directory: top, depth, caller }: Request) {
  const prefixes = new Map<InodeId, Prefix | null | undefined>();
  prefixes.set(top, { path: "", namesLeft: depth });
  const prefixOf = (id: InodeId) => {
    const trail: { id: InodeId; name: string; parent: InodeId }[] = [];
    let at = id;
    while (!prefixes.has(at)) {
      const link = primaryLinkOf(reader, at);
      if (link !== undefined) trail.push({ id: at, ...link });
      else prefixes.set(at, at === rootInodeId || top !== rootInodeId ? undefined : null);
      at = link?.parent ?? at;
    }
    let prefix = prefixes.get(at);
    for (const { id: each, name, parent } of trail.reverse()) {
      if (prefix && prefix.namesLeft > 0) {
        prefix = mayList(reader, caller, inodeOf(reader, parent)!)
          ? { path: `${prefix.path}/${name}`, namesLeft: prefix.namesLeft - 1 }
          : { ...prefix, namesLeft: 0 };
      }
      prefixes.set(each, prefix);
    }
    return prefix;
  };
  return (sample: Occupied): Placed => {
    const file = sampledInodeOf(reader, sample);
    if (file === undefined || isDeleted(file))
      return { ...sample, directory: undefined, path: top === rootInodeId ? null : undefined };
    const directory = file.kind === "file" ? primaryLinkOf(reader, file.id)?.parent : file.id;
    const prefix = prefixOf(file.id);
    return { ...sample, directory, owner: file.uid, path: prefix && prefix.path };
  };
}

/**
 * A worker does not know whom it fetches for when the leader prefetches, or when a mount reads small files
 * with one token for all users. Such a fetch goes to the file's first reader. If the sample has no reader
 * of the file, the readers of its directory share it.
 */
function blamer(reads: readonly Placed[]): (fetch: Placed) => Placed[] {
  const byFile = Map.groupBy(reads, ({ inode }) => inode);
  const byDirectory = new Map<InodeId | undefined, Map<number | undefined, number>>();
  for (const { directory, uid, amount } of reads)
    addCount(
      byDirectory.getOrInsertComputed(directory, () => new Map()),
      uid,
      amount,
    );
  return (fetch) => {
    if (fetch.uid !== undefined) return [fetch];
    const first = fetch.inode === undefined ? undefined : byFile.get(fetch.inode)?.[0];
    if (first !== undefined) return [{ ...fetch, uid: first.uid }];
    const readers = fetch.directory === undefined ? undefined : byDirectory.get(fetch.directory);
    if (readers === undefined) return [fetch];
    const all = readers.values().reduce((sum, amount) => sum + amount);
    return Array.from(readers, ([uid, own]) => ({
      ...fetch,
      uid,
      amount: (fetch.amount * own) / all,
    }));
  };
}

function noSums(): Sums {
  return { readBytes: 0, writtenBytes: 0, missBytes: 0, fetchRequests: 0, occupiedBytes: 0 };
}

function rounded(sums: Sums): TopCounts {
  return Object.fromEntries(topKeys.map((key) => [key, Math.round(sums[key])])) as Sums;
}
