/**
 * Deletes many objects with few requests. A listing verifies their fingerprints, and one batch
 * request deletes those that match. All others fall back to `removeObject`.
 *
 * Invariant: only listed keys are deleted, since a versioned bucket adds a delete marker for any key.
 */
import { batchesOf } from "../../lib/collections/batches.ts";
import { ignoreRefusal } from "../../lib/ufs-failures.ts";
import { deleteConcurrently, deleteResultOf } from "../batch-delete.ts";
import type { DirectoryToRemove, FileDeleteResult, OperationControl, TimeTest } from "../types.ts";
import { below, compareKeys, noteKey, replacedKey } from "./keys.ts";
import { removeObject } from "./removal.ts";
import {
  hasTime,
  listedFingerprint,
  type ListedObject,
  objectMatchesFingerprint,
} from "./responses.ts";
import { type KeyRange, type ObjectStore, pageLimit } from "./store.ts";

/** Room in a listing for the keys between the directories of a batch. */
const directoryPageKeys = 200;

export interface ObjectToRemove {
  readonly key: string;
  readonly fingerprint: string | undefined;
  /** See `Removal`. */
  readonly isExpectedTime?: TimeTest | undefined;
  readonly unlinked: { readonly key: string; readonly must: boolean } | undefined;
  /** Prefix of error messages about this object. */
  readonly operation: string;
}

/** Deletes the objects and returns their results in order. `operation` prefixes batch errors. */
export async function removeObjects(
  store: ObjectStore,
  objects: readonly ObjectToRemove[],
  control: OperationControl,
  operation: string,
): Promise<readonly FileDeleteResult[]> {
  const plain = store.hasBatchDelete
    ? objects.filter(({ unlinked }) => unlinked?.must !== true)
    : [];
  const removed = await removeListed(store, plain, control, operation);
  const others = objects.filter((object) => !removed.has(object));
  const results = await deleteConcurrently(others, control, (object) => {
    const removal = removeObject(store, object.key, { ...object, ...control }, object.operation);
    return deleteResultOf(removal, object.operation);
  });
  let index = 0;
  return objects.map((object) =>
    removed.has(object) ? { movedToUnlinkedPath: false } : results[index++]!,
  );
}

/**
 * Deletes the objects that a listing shows in their expected versions, along with Weir's hidden
 * objects for them. Returns those that were fully deleted.
 *
 * Some servers ignore conditions on deletes, so each page is deleted right after it is listed,
 * leaving little time for another program to overwrite an object.
 */
async function removeListed(
  store: ObjectStore,
  objects: readonly ObjectToRemove[],
  control: OperationControl,
  operation: string,
): Promise<ReadonlySet<ObjectToRemove>> {
  const removed = new Set<ObjectToRemove>();
  // For a single object, listings are no cheaper than HEAD requests.
  if (objects.length < 2) return removed;
  const hiddenKeysOf = ({ key, unlinked }: ObjectToRemove) => [
    noteKey(store.root, key),
    unlinked?.key,
  ];
  const find = (keys: readonly (string | undefined)[]) =>
    findKeys(
      store,
      keys.filter((key) => key !== undefined),
      control,
      operation,
    );
  /** Listed hidden keys that have not been deleted. */
  const found = new Set<string>();
  // Notes and retained copies share a prefix that only Weir uses, so one listing usually settles it.
  for await (const page of find(objects.flatMap(hiddenKeysOf)))
    for (const { key } of page) found.add(key);
  const takeHidden = (object: ObjectToRemove) =>
    [replacedKey(object.key), ...hiddenKeysOf(object)].flatMap((key) =>
      key !== undefined && found.delete(key) ? { key } : [],
    );
  const byKey = new Map(objects.map((object) => [object.key, object]));
  // A previous version is in its object's directory, and so in the same listing.
  for await (const page of find(objects.flatMap(({ key }) => [key, replacedKey(key)]))) {
    const expected = page.flatMap((listed) => {
      const object = byKey.get(listed.key);
      if (object === undefined) found.add(listed.key);
      return object !== undefined && isExpected(listed, object) ? object : [];
    });
    // An object takes up to four keys of a request.
    for (const batch of batchesOf(expected, found.size > 0 ? pageLimit / 4 : pageLimit)) {
      const groups = batch.map((object) => [object, ...takeHidden(object)]);
      const refusals = await store.deleteMany(groups.flat(), control, operation);
      const refused = new Set(refusals.map(({ key }) => key));
      for (const [i, object] of batch.entries()) {
        if (!groups[i]!.some(({ key }) => refused.has(key))) removed.add(object);
      }
    }
  }
  // These previous versions were on a later page than their objects.
  if (found.size > 0) await store.deleteMany([...removed].flatMap(takeHidden), control, operation);
  return removed;
}

function isExpected(listed: ListedObject, { fingerprint, isExpectedTime }: ObjectToRemove) {
  return (
    fingerprint === undefined ||
    (objectMatchesFingerprint(listedFingerprint(listed), fingerprint) &&
      hasTime({ LastModified: listed.modified }, isExpectedTime))
  );
}

/**
 * Deletes the markers of the directories in which a listing shows nothing else. Returns the keys of
 * the directories that are now gone. The others need `removeEmpty`.
 */
export async function removeDirectories(
  store: ObjectStore,
  directories: readonly (Pick<DirectoryToRemove, "keepsMarker"> & { readonly key: string })[],
  control: OperationControl,
  operation: string,
): Promise<ReadonlySet<string>> {
  const gone = new Set<string>();
  let left = directories.toSorted((a, b) => compareKeys(a.key, b.key));
  while (left.length > 0 && store.hasBatchDelete && !store.mayHaveDirectories()) {
    const { key: first } = left[0]!;
    const prefix = left.map(({ key }) => below(key)).reduce(commonPrefix);
    const range = rangeFrom(first, prefix, directoryPageKeys + 2 * left.length);
    const page = await store.list(range, operation, control.signal).catch(ignoreRefusal);
    if (page === undefined) break;
    // "0" follows "/".
    const isCovered = ({ key }: { key: string }) =>
      page.token === undefined || compareKeys(page.lastKey, `${key}0`) >= 0;
    const markers: { key: string; fingerprint: string }[] = [];
    for (const { key, keepsMarker } of left.filter(isCovered)) {
      // In MinIO, an object with the directory's name hides its contents.
      const [only, other] = page.keys.filter((each) => `${each.key}/`.startsWith(below(key)));
      if (only !== undefined) {
        if (other !== undefined || only.key !== below(key) || only.size > 0 || keepsMarker)
          continue;
        markers.push({ key: only.key, fingerprint: listedFingerprint(only) });
      }
      gone.add(key);
    }
    for (const { key } of await store.deleteMany(markers, control, operation))
      gone.delete(key.slice(0, -1));
    left = left.slice(1).filter((each) => !isCovered(each));
    if (left.length > 0) await control.pace?.();
  }
  return gone;
}

/** Yields the objects at `keys`, page by page. Ends early if the store refuses the listing. */
async function* findKeys(
  store: ObjectStore,
  keys: readonly string[],
  { signal, pace }: OperationControl,
  operation: string,
): AsyncIterable<readonly ListedObject[]> {
  if (keys.length === 0) return;
  const sorted = keys.toSorted(compareKeys);
  const prefix = commonPrefix(sorted[0]!, sorted.at(-1)!);
  const wanted = new Set(keys);
  for (let next = 0; next < sorted.length;) {
    if (next > 0) await pace?.();
    const range = rangeFrom(sorted[next]!, prefix, 2 * (sorted.length - next));
    const page = await store.list(range, operation, signal).catch(ignoreRefusal);
    if (page === undefined) return;
    yield page.keys.filter(({ key }) => wanted.delete(key));
    if (page.token === undefined) return;
    // Always advance by at least one key, even if unrelated ones fill the page.
    do next++;
    while (next < sorted.length && compareKeys(sorted[next]!, page.lastKey) <= 0);
  }
}

function rangeFrom(key: string, common: string, limit: number): KeyRange {
  const [prefix, before] = [withoutFinalDots(common), withoutFinalDots(keyBefore(key))];
  // MinIO rejects a start that is outside the prefix.
  return { prefix, startAfter: before.startsWith(prefix) ? before : undefined, limit };
}

/**
 * Shortens a key that was cut off to a component `.` or `..`, as the common prefix of `.a` and `.b`
 * is. MinIO calls such a name impossible, which would pass for an empty listing.
 */
function withoutFinalDots(key: string): string {
  return key.replace(/(^|[/\\])\s*\.\.?\s*([/\\]~)?$/, "$1");
}

function commonPrefix(first: string, last: string): string {
  let length = 0;
  while (length < first.length && first[length] === last[length]) length++;
  // Do not end inside a surrogate pair.
  return first.slice(0, length).replace(/[\ud800-\udbff]$/, "");
}

/** Returns a key that sorts shortly before the given one. */
function keyBefore(key: string): string {
  // Remove a whole code point, so that no surrogate pair is split.
  const rest = key.replace(/.$/su, "");
  const last = key.slice(rest.length);
  const isPlain = last > "!" && last <= "~";
  return isPlain ? `${rest}${String.fromCharCode(last.charCodeAt(0) - 1)}~` : rest;
}
