/** The ways to find the keys of a data set in its UFS. All yield them in byte order. */
import pMap from "p-map";
import { sharedLength } from "../../data-sets/page.ts";
import { isPublic } from "../../data-sets/rights.ts";
import { pagesOf } from "../../lib/collections/pages.ts";
import { hasCode } from "../../lib/errors.ts";
import type { UnderFileSystem } from "../../ufs/types.ts";
import type { ListedKey, UfsListEntry, UfsStat } from "../../ufs/entries.ts";
import { bisect } from "../../lib/collections/sorted-ids.ts";
import { requestConcurrency } from "../../ufs/resilience/retries.ts";
import { lastCharacter } from "../ufs-load/stored-objects.ts";

export interface Key extends ListedKey {
  /** Default: "file". The fingerprint of a symbolic link is its target. */
  readonly kind?: "file" | "executable" | "symlink";
  /** Not everyone may read it in the UFS. */
  readonly isPrivate?: boolean;
}

export interface KeySource {
  /** Yields the keys after `after`, in pages that are not empty. `more` is false if the end is near. */
  pagesAfter(after: string): AsyncIterable<{ keys: readonly Key[]; more: boolean }>;
  /** Returns existing keys that divide what follows a page, up to `upTo`, if there is much of it. */
  splitPoints(page: readonly Key[], upTo: string | undefined): Promise<string[]>;
  /** Returns a key, or its directories up to the first that is left out. Default: the key. */
  shownOf?(key: string): Promise<string>;
}

export interface Listing {
  readonly ufs: UnderFileSystem;
  /** Whether the modes that the UFS lists are real, and whether to leave out what they make private. */
  readonly hasModes: boolean;
  readonly omitsPrivate: boolean;
  /** Whether directories have their rights in markers, which a listing does not show. */
  readonly hasMarkers: boolean;
  readonly untilMs: number | undefined;
  readonly signal: AbortSignal;
}

export const pageSize = 1000;
const maxProbes = 16;

/** Lists a bucket whose listings can start at any key. */
export function bucketKeys({ ufs, untilMs, signal }: Listing): KeySource {
  const list = (after: string, limit: number) =>
    ufs.listKeys!("", { after, limit, untilMs, signal });
  return {
    async *pagesAfter(after) {
      for (let from = after; ;) {
        const { keys, last } = await list(from, pageSize);
        if (keys.length > 0) yield { keys, more: !last };
        if (last) return;
        from = keys.at(-1)!.key;
      }
    },
    // Nothing tells where the keys are dense, so a midpoint would mostly fall into a gap. Instead, ask for
    // the first key after ever shorter prefixes of the page's last one. With numbered files, those lie 1,
    // 10, 100, … pages ahead. The nearest is not worth a task.
    async splitPoints(page, upTo) {
      const last = page.at(-1)!.key;
      const [shortest, found] = [sharedLength(last, upTo ?? "") + 1, [] as ListedKey[]];
      for (let length = sharedLength(page[0]!.key, last); length >= shortest; length--) {
        const isWithinCharacter = (last.charCodeAt(length) & 0xc0) === 0x80;
        if (isWithinCharacter) continue;
        const [next] = (await list(last.slice(0, length) + lastCharacter, 1)).keys;
        if (next === undefined || (upTo !== undefined && next.key >= upTo)) break;
        if (found.push(next) === maxProbes) break;
        // The prefixes that are longer than the one it shares would find the same key.
        length = Math.min(length, sharedLength(last, next.key) + 1);
      }
      const isBound = ({ key, shown }: ListedKey) => key === shown && key > last;
      return [...new Set(found.slice(1).flatMap((each) => (isBound(each) ? each.key : [])))].sort();
    },
  };
}

/**
 * Leaves out each object `a` that the directory of a key `a/…` hides. Keys such as `a.txt` may lie between
 * the two. Only a page that ends among those costs another request.
 */
export function withoutHidden(source: KeySource): KeySource {
  const firstBelow = async (key: string) => {
    for await (const { keys } of source.pagesAfter(`${key}.${lastCharacter}`)) {
      const found = keys.find((each) => each.key >= `${key}/`);
      if (found !== undefined) return found;
    }
    return undefined;
  };
  return {
    ...source,
    async *pagesAfter(after) {
      // The last key of a page waits for the next page, which tells whether it is hidden.
      let pending: Key[] = [];
      for await (const page of source.pagesAfter(after)) {
        const keys = [...pending, ...page.keys];
        for (let i = 0; i < keys.length - 1; i++) {
          const { key } = keys[i]!;
          if (key.endsWith("/") || !keys[i + 1]!.key.startsWith(key)) continue;
          const at = bisect(keys.length, (j) => keys[j]!.key < `${key}/`);
          const next = keys[at] ?? (await firstBelow(key));
          if (next?.key.startsWith(`${key}/`) === true) keys[i] = { ...keys[i]!, shown: "" };
        }
        pending = keys.splice(-1);
        if (keys.length > 0) yield { keys, more: page.more };
      }
      if (pending.length > 0) yield { keys: pending, more: false };
    },
  };
}

/** Walks a UFS that lists only single directories. */
export function walkedKeys(listing: Listing): KeySource {
  return {
    async *pagesAfter(after) {
      const top = await keysIn(listing, "");
      for await (const key of walk(listing, top, after)) yield { keys: [key], more: false };
    },
    splitPoints: () => Promise.resolve([]),
  };
}

async function* walk(listing: Listing, keys: readonly Key[], after: string): AsyncGenerator<Key> {
  for (const each of keys) {
    const { key, shown, isPrivate } = each;
    const isEntered = key.endsWith("/") && shown === key && (key > after || after.startsWith(key));
    const below = !isEntered
      ? []
      : await keysIn(listing, key).catch((error: unknown) => {
          // Such as `lost+found` without root. If no mode explains a denial, the credentials may be at fault.
          if (isPrivate === true && hasCode(error, "PermissionDenied")) return undefined;
          throw error;
        });
    if (key > after)
      yield below === undefined ? { ...each, shown: directoryOf(key.slice(0, -1)) } : each;
    if (below?.length) yield* walk(listing, below, after);
  }
}

/** Returns the entries of a directory in the order of their keys. */
async function keysIn(listing: Listing, directory: string): Promise<Key[]> {
  const { ufs, signal } = listing;
  const keys: Key[] = [];
  const pages = pagesOf(
    (name?: string) => ufs.list(directory.slice(0, -1), { after: name, limit: pageSize, signal }),
    (page) => (page.last ? undefined : (page.after ?? page.entries.at(-1)?.name)),
  );
  const describe = async (entry: UfsListEntry) => {
    const path = directory + entry.name;
    const isMarked = listing.hasMarkers && entry.kind === "directory" && entry.attributesPending;
    return keyOf(listing, path, (isMarked && (await ufs.stat(path, "directory"))) || entry);
  };
  for await (const { entries } of pages)
    keys.push(...(await pMap(entries, describe, requestConcurrency)));
  return keys.sort((a, b) => (a.key < b.key ? -1 : 1));
}

export function directoryOf(path: string): string {
  return path.slice(0, path.lastIndexOf("/") + 1);
}

/** Describes a path for an index. Devices, pipes and omitted private entries are not shown. */
export function keyOf(listing: Listing, path: string, stat: UfsStat): Key {
  const { hasModes, hasMarkers, omitsPrivate } = listing;
  const { kind, size, mode, mtime, target } = stat;
  const key = kind === "directory" ? `${path}/` : path;
  const hasRights = hasModes || (hasMarkers && kind === "directory" && !stat.hasDefaultRights);
  const isPrivate = hasRights && kind !== "symlink" && !isPublic(stat);
  const isShown = ["file", "directory", "symlink"].includes(kind) && !(isPrivate && omitsPrivate);
  return {
    key,
    shown: isShown ? key : directoryOf(path),
    size: target?.length ?? size,
    // The time of a public copy must change with a chmod (security/public-copies.ts).
    mtimeSec: (hasMarkers ? stat.writtenSec : undefined) ?? mtime.sec,
    fingerprint: target ?? stat.fingerprint,
    kind: kind === "symlink" ? kind : hasModes && (mode & 0o111) !== 0 ? "executable" : "file",
    isPrivate,
  };
}
