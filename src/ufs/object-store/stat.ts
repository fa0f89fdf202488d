/**
 * Finds out whether a key is a file, a directory or neither, with few requests. If it is both an
 * object and a prefix, the directory takes precedence.
 */
import { rightsByDefault } from "../../lib/default-rights.ts";
import { failureClassOf, ignoreRefusal, isRefusal } from "../../lib/ufs-failures.ts";
import type { StartRequest, StatHint } from "../types.ts";
import { defaultDirectory, type UfsStat } from "../entries.ts";
import { clientPropertiesIn } from "./client-properties.ts";
import { below, compareKeys, fromMetadata, markerKey, timestampOf } from "./keys.ts";
import { asListed } from "./listing.ts";
import type { KeyLocation } from "./locations.ts";
import { readNote, withNotedMtime } from "./previous-fingerprints.ts";
import { fileEntry, type ListedObject, type ListedPage, statOf } from "./responses.ts";
import type { ObjectStore } from "./store.ts";

/** Leaves room for siblings such as `a-1` and `a.txt`, which sort between `a` and `a/`. */
const keysPerLookup = 8;
/**
 * The first look at a name has room for all objects of a small directory, which tell its time. A full
 * page would make `ls -l` list every subdirectory.
 */
const keysPerFirstLookup = 32;

/** Implements `UnderFileSystem.stat`. */
export async function statKey(
  store: ObjectStore,
  location: KeyLocation,
  hint: StatHint | undefined,
  operation: string,
  start?: StartRequest,
): Promise<UfsStat | undefined> {
  try {
    return await statByHint(store, location, hint, operation, start);
  } catch (thrown) {
    const { key, isObject } = location;
    if (!isRefusal(thrown) || isObject || key === store.root) throw thrown;
    // The refused request may have been a wrong guess: a policy for `home/ann/*` covers neither the
    // key nor the prefix `home/ann`. Only finding something settles the question.
    const directory = await statPrefix(store, key, operation).catch(ignoreRefusal);
    const found = directory ?? (await statObject(store, key, operation).catch(ignoreRefusal));
    if (found === undefined) throw thrown;
    return found;
  }
}

async function statByHint(
  store: ObjectStore,
  { key, isObject }: KeyLocation,
  hint: StatHint | undefined,
  operation: string,
  start?: StartRequest,
): Promise<UfsStat | undefined> {
  if (hint === "toChange" || hint === "copy") {
    let head = await store.describe(key, operation);
    if (head === undefined) return statByHint(store, { key, isObject }, undefined, operation);
    if (hint === "copy")
      head = withNotedMtime(head, await readNote(store, { key, head }, operation));
    return { ...statOf(head, store.options), head };
  }
  if (isObject) {
    const object = await statObject(store, key, operation);
    if (object === undefined) return undefined;
    // An empty object whose key ends in a slash is a directory's marker.
    const isListed = key.endsWith("/") ? object.size > 0 : await store.hasBelow(key, operation);
    return isListed ? object : { ...object, isUnlisted: true };
  }
  if (key === store.root)
    return statDirectory(store, key, key !== "" || hint !== "unmarked", operation);
  if (hint === "likelyMarked") {
    // A marker proves its directory, unless the server also answers for directories without one.
    const stat = await statDirectory(store, key, !store.mayHaveDirectories(), operation);
    return stat.hasMarker === true ? stat : lookUp(store, key, "known", operation);
  }
  if (hint === "marked" || hint === "unmarked")
    return statDirectory(store, key, hint === "marked", operation);
  if (hint === "likelyFile" || hint === "unknown" || hint === "known") {
    // Without stored attributes, a listing tells everything.
    return lookUp(store, key, store.options.attributes ? hint : "known", operation, start);
  }
  const listed =
    hint &&
    (await (hint === "directory"
      ? statPrefix(store, key, operation)
      : statObject(store, key, operation, start)));
  if (listed !== undefined) return listed;
  const [object, hasBelow] = await Promise.all([
    statObject(store, key, operation),
    store.hasBelow(key, operation),
  ]);
  return hasBelow ? statDirectory(store, key, true, operation) : object;
}

async function lookUp(
  store: ObjectStore,
  key: string,
  hint: "likelyFile" | "unknown" | "known",
  operation: string,
  start?: StartRequest,
): Promise<UfsStat | undefined> {
  if (hint === "likelyFile") {
    const object = await statObject(store, key, operation, start);
    // Some tools store an empty object beside each directory.
    if (object !== undefined && object.size > 0) return object;
    return (await statPrefix(store, key, operation)) ?? object;
  }
  const limit = hint === "known" ? keysPerLookup : keysPerFirstLookup;
  const page = await store.list({ prefix: key, limit }, operation);
  const { keys, token, lastKey } = page;
  const isPastPrefix = token === undefined || compareKeys(lastKey, below(key)) >= 0;
  const directory = isPastPrefix
    ? await directoryIn(store, key, page, operation)
    : await statPrefix(store, key, operation);
  const object = keys.find((each) => each.key === key);
  if (directory !== undefined || object === undefined) return directory;
  if (hint === "unknown")
    return statObject(store, key, operation, object.size > 0 ? start : undefined);
  return asListed(store, fileEntry("", object, store.options), object, operation);
}

async function statPrefix(
  store: ObjectStore,
  key: string,
  operation: string,
): Promise<UfsStat | undefined> {
  const page = await store.list({ prefix: below(key), limit: keysPerFirstLookup }, operation);
  return directoryIn(store, key, page, operation);
}

/**
 * Returns the attributes of the directory `key`, or undefined if there is none. The page must include
 * the first object below `key`, if one exists.
 */
async function directoryIn(
  store: ObjectStore,
  key: string,
  { keys, token, lastKey }: ListedPage,
  operation: string,
): Promise<UfsStat | undefined> {
  const inside = keys.filter((each) => each.key.startsWith(below(key)));
  if (inside.length === 0) return undefined;
  const mayHaveMarker = inside.some((each) => each.key === below(key));
  const stat = await statDirectory(store, key, mayHaveMarker, operation);
  const isComplete = token === undefined || !lastKey.startsWith(below(key));
  return datedBy(stat, isComplete ? inside.reduce(newerOf).modified : undefined);
}

export function newerOf(a: ListedObject, b: ListedObject): ListedObject {
  return (b.modified?.getTime() ?? 0) > (a.modified?.getTime() ?? 0) ? b : a;
}

/**
 * Dates a directory that stores no time. No object below it may be newer than `modified`. The newest
 * of only some would not do: the first keys of `logs/` are years old, and a clean-up by age would
 * delete today's with them.
 */
export function datedBy(directory: UfsStat, modified: Date | undefined): UfsStat {
  const { lacksMtime, ...rest } = directory;
  return lacksMtime && modified ? { ...rest, mtime: timestampOf(modified) } : directory;
}

async function statDirectory(
  store: ObjectStore,
  key: string,
  mayHaveMarker: boolean,
  operation: string,
): Promise<UfsStat> {
  const defaults = rightsByDefault(store.options.defaults, "directory");
  if (!store.options.attributes) return { ...defaultDirectory, ...defaults };
  const marker = mayHaveMarker ? await describeMarker(store, key, operation) : undefined;
  if (key === "" && marker === undefined) return { ...defaultDirectory, ...defaults };
  const attributes = fromMetadata(marker?.Metadata ?? {}, "directory");
  return {
    ...defaultDirectory,
    mode: attributes.mode ?? defaults.mode,
    uid: attributes.uid ?? defaults.uid,
    gid: attributes.gid ?? defaults.gid,
    hasDefaultRights: (attributes.mode ?? attributes.uid ?? attributes.gid) === undefined,
    mtime: attributes.mtime ?? timestampOf(marker?.LastModified),
    lacksMtime: (attributes.mtime ?? marker?.LastModified) === undefined || undefined,
    hasMarker: marker !== undefined && !marker.ContentLength,
    ...(marker?.LastModified && { markerSec: Math.max(0, timestampOf(marker.LastModified).sec) }),
    ...(marker?.lacksMetadata && { lacksMetadata: true, hasGuessedRights: true }),
  };
}

async function describeMarker(store: ObjectStore, directory: string, operation: string) {
  const key = markerKey(directory);
  try {
    return await store.describe(key, operation);
  } catch (thrown) {
    // Credentials that may read only some prefixes are refused whether or not the root has a marker.
    if (directory !== "" || !isRefusal(thrown)) throw thrown;
    if ((await store.hasPrefix(key, operation).catch(ignoreRefusal)) === true) throw thrown;
    return undefined;
  }
}

async function statObject(
  store: ObjectStore,
  key: string,
  operation: string,
  start?: StartRequest,
): Promise<UfsStat | undefined> {
  if (start !== undefined && store.describesDownloads()) {
    try {
      const stat = await statByGet(store, key, start);
      if (stat !== undefined) return stat;
    } catch (thrown) {
      const error = store.toError(thrown, operation);
      if (error.code === "NotFound") return undefined;
      // An object that cannot be read, such as an archived one, still has attributes.
      if (failureClassOf(error) === "throttled") throw error;
    }
  }
  const head = await store.describe(key, operation);
  return head && statOf(head, store.options);
}

/** The size of the object is not known yet, so such a range usually turns out to be much shorter. */
const maxBufferedStartBytes = 1024 * 1024;

/** Returns undefined if the response cannot stand for that of a HEAD request, as for an empty object. */
async function statByGet(
  store: ObjectStore,
  key: string,
  start: StartRequest,
): Promise<UfsStat | undefined> {
  const download = new AbortController();
  const cancel = () => download.abort();
  const range = {
    offset: 0,
    length: start.length,
    into: start.into,
    buffered: start.length <= maxBufferedStartBytes,
  };
  const body = await store.get(key, { signal: download.signal, ...range });
  if (body === undefined) return undefined;
  const { head, chunks, length } = body;
  const size = Number(/^bytes 0-\d+\/(\d+)$/.exec(head?.ContentRange ?? "")?.[1]);
  // A server that ignores the range or converts the encoding describes other bytes than it stores.
  if (length !== Math.min(size, start.length) || head?.ContentEncoding) {
    cancel();
    return undefined;
  }
  const stat = statOf({ ...head, ContentLength: size }, store.options);
  start.take({ stat, length, chunks, cancel });
  if (head !== undefined && !head.TagCount) {
    const properties = clientPropertiesIn({ ...head, ContentLength: size });
    start.onProperties?.({ fingerprint: stat.fingerprint, properties });
  }
  return stat;
}
