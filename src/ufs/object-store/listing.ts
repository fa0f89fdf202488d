/**
 * Lists a prefix as a directory, in name order. S3's order differs: it sorts the directory `a`
 * as `a/`, which comes after `a-b`. Extra requests therefore look for directories that belong in
 * the current page but that S3 would return later.
 */
import pMap from "p-map";
import { pagesOf } from "../../lib/collections/pages.ts";
import { rightsByDefault } from "../../lib/default-rights.ts";
import { rootMarkerKey, temporaryPrefix } from "../../lib/reserved-names.ts";
import { isRecordedSecond } from "../../lib/s3-limits.ts";
import { ignoreRefusal } from "../../lib/ufs-failures.ts";
import { latin1Of, textOf } from "../paths.ts";
import { requestConcurrency } from "../resilience/retries.ts";
import { defaultDirectory, type ListOptions, type UfsListEntry, type UfsPage } from "../entries.ts";
import { below, compareKeys, linkBytes, possiblyHidden, timestampOf } from "./keys.ts";
import { nameOf, objectNameOf } from "./names.ts";
import { fileEntry, type ListedObject, statOf } from "./responses.ts";
import { type KeyRange, type ObjectStore, pageLimit } from "./store.ts";

/** The objects and subdirectories directly below a prefix, by name (one character per byte). */
export interface Parts {
  readonly objects: Map<string, ListedObject>;
  readonly directories: Set<string>;
}

interface ListedParts extends Parts {
  readonly last: boolean;
  readonly marker: ListedObject | undefined;
  /** For the root of a bucket: false if the listing has passed the place of its marker. */
  readonly mayHaveRootMarker: boolean;
}

/** Returns a page for `UnderFileSystem.list`, or undefined if the prefix has no objects. */
export async function listBelow(
  store: ObjectStore,
  key: string,
  options: ListOptions,
  operation: string,
): Promise<UfsPage | undefined> {
  const { limit, signal } = options;
  if (limit === 0 && key === store.root) {
    // This checks a mount's health, for which any page will do, even an empty one.
    const page = await store.listPage({ prefix: below(key), limit: 1 }, operation, signal);
    return page.keys.length > 0 || page.token !== undefined
      ? { entries: [], last: false }
      : undefined;
  }
  if (limit === 0) {
    const isPresent = await store.hasBelow(key, operation, signal);
    return isPresent ? { entries: [], last: false } : undefined;
  }
  const after = options.after ?? "";
  const found = await partsBelow(store, below(key), { ...options, after }, operation);
  if (found === undefined) return undefined;
  const { objects, directories } = found;
  const parts = [...new Set([...objects.keys(), ...directories])].sort();
  const page = parts.slice(0, limit + (parts[0] === "" ? 1 : 0));
  const entries = await pMap(
    entriesOf(page, found, store),
    ({ entry, object }) => asListed(store, entry, object, operation, options.pace),
    requestConcurrency,
  );
  const isLast = found.last && page.length === parts.length;
  const listed = {
    entries,
    ...(after === "" && key !== store.root && { hasMarker: found.marker !== undefined }),
    ...(key === "" && options.findsRootMarker && { hasMarker: found.mayHaveRootMarker }),
    ...(isSameMarker(store, found.marker, options.markerSec) && { hasSameMarker: true as const }),
  };
  return isLast ? { ...listed, last: true } : { ...listed, last: false, after: page.at(-1) };
}

/**
 * Lists the names directly below `prefix` that sort after `after`, until it has at least `limit` or
 * reaches the end. Returns undefined if S3 lists nothing.
 */
async function partsBelow(
  store: ObjectStore,
  prefix: string,
  { after, limit, signal, onProgress, pace }: ListOptions & { readonly after: string },
  operation: string,
): Promise<ListedParts | undefined> {
  const objects = new Map<string, ListedObject>();
  const directories = new Set<string>();
  /**
   * Counts the names found so far. The empty name (from a key such as `a//b`) is excluded, because
   * it cannot be the cursor for the next page.
   */
  const seen = () => new Set([...objects.keys(), ...directories, ""]).size - 1;
  const startAfter = after === "" ? undefined : prefix + textOf(after);
  let lastKey = "";
  // Page with S3's continuation token. StartAfter would return the last directory again.
  let token: string | undefined;
  let last = false;
  let sawAnything = false;
  let marker: ListedObject | undefined;
  let sawRootMarker = false;
  while (!last && seen() < limit) {
    if (token !== undefined) await pace?.();
    const range = { prefix, delimiter: "/", startAfter, token, limit: limit - seen() + 1 };
    const page = await store.list(range, operation, signal);
    const prefixes = await nonEmpty(store, page.prefixes, { signal, onProgress, pace }, operation);
    sawAnything ||= page.keys.length + prefixes.length > 0;
    sawRootMarker ||= page.prefixes.includes(rootMarkerKey);
    for (const object of page.keys) {
      const part = latin1Of(object.key.slice(prefix.length));
      if (part === "" && object.size === 0) marker = object;
      // Skip names from earlier pages. Also skip an empty object at the prefix itself, which is the
      // directory's marker and not a file.
      if (part === "" ? after !== "" || object.size === 0 : part <= after) continue;
      if (!part.startsWith(temporaryPrefix)) objects.set(part, object);
    }
    for (const each of prefixes) {
      const part = latin1Of(each.slice(prefix.length, -1));
      // A key such as `a//b` has a directory with an empty name. That name sorts first, so include
      // it only in the first page.
      if (part === "" ? after === "" : part > after && !part.startsWith(temporaryPrefix))
        directories.add(part);
    }
    last = page.token === undefined;
    token = page.token;
    lastKey = latin1Of(page.lastKey.slice(prefix.length));
  }
  if (!sawAnything) return undefined;
  if (!last) {
    const shown = { parts: [...objects.keys(), ...directories], directories, lastKey };
    // A name beyond the end of this page is left to the next one.
    const end = [...new Set([...shown.parts, ""])].sort()[limit]!;
    const hidden = possiblyHidden(shown, after).filter((part) => part <= end);
    if (after === "" && lastKey < "/") hidden.push("");
    for (const part of hidden) {
      const wanted = `${prefix}${textOf(part)}/`;
      const isPresent =
        (await store.hasPrefix(wanted, operation, signal).catch(ignoreRefusal)) ??
        (await isListedLater(store, { prefix, startAfter, token }, wanted, operation, signal));
      if (isPresent) directories.add(part);
    }
  }
  const mayHaveRootMarker = sawRootMarker || after !== "" || (!last && lastKey < rootMarkerKey);
  return { objects, directories, last, marker, mayHaveRootMarker };
}

/** Drops the prefixes of deleted directories. That takes a request for each, on some stores. */
async function nonEmpty(
  store: ObjectStore,
  prefixes: readonly string[],
  { signal, onProgress, pace }: Pick<ListOptions, "signal" | "onProgress" | "pace">,
  operation: string,
): Promise<readonly string[]> {
  if (prefixes.length === 0 || !(await store.listsEmptyPrefixes?.(operation))) return prefixes;
  const check = async (prefix: string) => {
    await pace?.();
    const isPresent = await store.hasPrefix(prefix, operation, signal).catch(ignoreRefusal);
    onProgress?.();
    return isPresent === false ? [] : [prefix];
  };
  return (await pMap(prefixes, check, requestConcurrency)).flat();
}

/** Continues a listing up to the subdirectory `wanted`, which the store refuses to list itself. */
async function isListedLater(
  store: ObjectStore,
  range: Omit<KeyRange, "limit">,
  wanted: string,
  operation: string,
  signal: AbortSignal | undefined,
): Promise<boolean> {
  const fetch = (token = range.token) =>
    store.list({ ...range, delimiter: "/", token, limit: pageLimit }, operation, signal);
  for await (const { prefixes, lastKey } of pagesOf(fetch, ({ token }) => token)) {
    if (compareKeys(lastKey, wanted) >= 0) return prefixes.includes(wanted);
  }
  return false;
}

/** Converts key components to directory entries, pairing each file with its object. */
export function entriesOf(
  parts: readonly string[],
  { objects, directories }: Parts,
  store: ObjectStore,
): { entry: UfsListEntry; object: ListedObject | undefined }[] {
  const [unsafe, options] = [store.unsafeNames(), store.options];
  return parts.flatMap((part) => {
    const object = objects.get(part);
    const isDirectory = directories.has(part);
    const text = textOf(part);
    const shown: { entry: UfsListEntry; object: ListedObject | undefined }[] = [];
    if (isDirectory)
      shown.push({
        entry: {
          name: nameOf(text, unsafe),
          ...defaultDirectory,
          ...rightsByDefault(options.defaults, "directory"),
        },
        object: undefined,
      });
    if (object !== undefined) {
      const name = isDirectory || part === "" ? objectNameOf(text) : nameOf(text, unsafe);
      shown.push({ entry: fileEntry(name, object, options), object });
    }
    return shown;
  });
}

/**
 * Returns an entry as a listing shows it. That takes a HEAD request in two cases: the object has the
 * fixed size of a symbolic link, or it was listed with an empty ETag, as Ceph does after
 * DeleteObjectTagging.
 */
export async function asListed(
  store: ObjectStore,
  entry: UfsListEntry,
  object: ListedObject | undefined,
  operation: string,
  pace?: ListOptions["pace"],
): Promise<UfsListEntry> {
  if (object?.head !== undefined && store.options.attributes)
    return { name: entry.name, ...statOf(object.head, store.options) };
  const needsHead = object !== undefined && (object.size === linkBytes || object.etag === '""');
  if (needsHead) await pace?.();
  const head = needsHead ? await store.head(object.key, operation) : undefined;
  if (head !== undefined) return { name: entry.name, ...statOf(head, store.options) };
  // A final time must be the one that a HEAD shows, which has no fraction of a second.
  return store.options.attributes
    ? { ...entry, attributesPending: true }
    : { ...entry, mtime: { sec: entry.mtime.sec, nsec: 0 } };
}

/** Compares a marker's time. Its ETag tells nothing, because all markers are empty. */
export function isSameMarker(
  store: ObjectStore,
  marker: ListedObject | undefined,
  knownSec: number | undefined,
): boolean {
  if (marker?.modified === undefined || store.options.updatesInPlace === true) return false;
  return isRecordedSecond(knownSec, timestampOf(marker.modified).sec);
}
