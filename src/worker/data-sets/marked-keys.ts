/**
 * Finds the symbolic links and the private directories among the keys of a bucket. That takes a request
 * for each directory marker and each object of a link's size. The rights of files cannot be found this
 * cheaply, and are checked when they are read (security/public-copies.ts).
 */
import pMap from "p-map";
import { isPublic } from "../../data-sets/rights.ts";
import { describeKey } from "../../ufs/object-store/key-listing.ts";
import { linkBytes } from "../../ufs/object-store/keys.ts";
import { requestConcurrency } from "../../ufs/resilience/retries.ts";
import type { UfsStat } from "../../ufs/entries.ts";
import { directoryOf, type Key, type KeySource, type Listing } from "./keys.ts";
import { statOfListed } from "../ufs-load/stored-objects.ts";

/** @param origin Where the keys come from. Only a list lacks the markers, and an inventory must not list. */
export function withMarks(
  source: KeySource,
  listing: Listing,
  origin: "listing" | "list" | "inventory",
): KeySource {
  const { ufs, hasMarkers, omitsPrivate, signal } = listing;
  /** Whether each directory that was asked about is private. */
  const known = new Map<string, boolean>();
  let hasPrivate = false;
  const note = (directory: string, marker: UfsStat | undefined) => {
    const isPrivate = marker?.hasDefaultRights === false && !isPublic(marker);
    known.set(directory, isPrivate);
    hasPrivate ||= isPrivate;
  };

  /** Asks about directories whose markers this task does not come across. */
  const learnAbove = async (keys: readonly string[]) => {
    const unknown = new Set(keys.flatMap(directoriesOf).filter((each) => !known.has(each)));
    const find = (key: string) =>
      origin === "inventory" ? describeKey(ufs, { key }, signal) : statOfListed(listing, key);
    await pMap(unknown, async (key) => note(key, await find(key)), requestConcurrency);
  };

  const describe = async (listed: Key): Promise<Key> => {
    const { key, fingerprint } = listed;
    const isMarker = key.endsWith("/");
    // The runs of an inventory keep no fingerprint for a marker.
    const stat = await describeKey(ufs, { key, fingerprint: fingerprint || undefined }, signal);
    if (isMarker) note(key, stat);
    const target = isMarker ? undefined : stat?.target;
    if (target === undefined) return listed;
    return { ...listed, kind: "symlink", size: target.length, fingerprint: target };
  };

  /** Returns the outermost private directory on the way to a key. */
  const privateAbove = (key: string) =>
    hasPrivate ? directoriesOf(key).find((each) => known.get(each)) : undefined;

  const marked = (listed: Key): Key => {
    const closed = privateAbove(listed.key);
    if (closed === undefined) return listed;
    if (!omitsPrivate) return { ...listed, isPrivate: true };
    const shown = directoryOf(closed.slice(0, -1));
    return shown.length < listed.shown.length ? { ...listed, shown } : listed;
  };

  return {
    ...source,
    async *pagesAfter(after) {
      if (hasMarkers && omitsPrivate) await learnAbove([after]);
      for await (const page of source.pagesAfter(after)) {
        const keys = [...page.keys];
        const suspects = [...keys.keys()].filter((i) => {
          const { key, shown, size } = keys[i]!;
          return key === shown && (key.endsWith("/") ? hasMarkers : size === linkBytes);
        });
        await pMap(suspects, async (i) => (keys[i] = await describe(keys[i]!)), requestConcurrency);
        if (hasMarkers && origin === "list") await learnAbove(keys.map(({ key }) => key));
        yield { ...page, keys: keys.map(marked) };
      }
    },
    async shownOf(key) {
      if (!hasMarkers || !omitsPrivate) return key;
      await learnAbove([key]);
      const closed = privateAbove(key);
      return closed === undefined ? key : directoryOf(closed.slice(0, -1));
    },
  };
}

/** Returns the keys of the directories on the way to a key, outermost first. */
function directoriesOf(key: string): string[] {
  return Array.from(key.matchAll(/\//g), ({ index }) => key.slice(0, index + 1));
}
