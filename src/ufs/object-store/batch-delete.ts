/**
 * Deletes many objects with few requests. A listing verifies their fingerprints, and one batch
 * request deletes those that match. All others fall back to `removeObject`.
 *
 * Invariant: only listed keys are deleted, since a versioned bucket adds a delete marker for any key.
 */
import pMap from "p-map";
import { batchesOf } from "../../lib/collections/batches.ts";
import { ignoreRefusal } from "../../lib/ufs-failures.ts";
import { deleteResultOf, requireNoBatchError } from "../batch-delete.ts";
import { requestConcurrency } from "../resilience/retries.ts";
import type { FileDeleteResult, OperationControl, TimeTest } from "../types.ts";
import { compareKeys, noteKey, replacedKey } from "./keys.ts";
import { removeObject } from "./removal.ts";
import {
  hasTime,
  listedFingerprint,
  type ListedObject,
  objectMatchesFingerprint,
} from "./responses.ts";
import { type ObjectStore, pageLimit } from "./store.ts";

export interface ObjectToRemove {
  readonly key: string;
  readonly fingerprint: string | undefined;
  /** See `Removal`. */
  readonly isExpectedTime?: TimeTest | undefined;
  readonly aside: { readonly key: string; readonly must: boolean } | undefined;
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
  const plain = store.hasBatchDelete ? objects.filter(({ aside }) => aside?.must !== true) : [];
  const removed = await removeListed(store, plain, control, operation);
  const results = await pMap(
    objects,
    (object): Promise<FileDeleteResult> => {
      if (removed.has(object)) return Promise.resolve({ aside: false });
      const removal = removeObject(store, object.key, { ...object, ...control }, object.operation);
      return deleteResultOf(removal, object.operation);
    },
    requestConcurrency,
  );
  return requireNoBatchError(results);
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
  const hidden = await findHidden(store, objects, control, operation);
  const hiddenOf = ({ key, aside }: ObjectToRemove) =>
    [replacedKey(key), noteKey(store.root, key), aside?.key].flatMap((each) =>
      each !== undefined && hidden.has(each) ? { key: each } : [],
    );
  const byKey = new Map(objects.map((object) => [object.key, object]));
  for await (const page of findKeys(store, [...byKey.keys()], control, operation)) {
    const expected = page.flatMap((listed) => {
      const object = byKey.get(listed.key)!;
      return isExpected(listed, object) ? object : [];
    });
    // An object takes up to four keys of a request.
    for (const batch of batchesOf(expected, pageLimit / 4)) {
      const keys = batch.flatMap((object) => [object, ...hiddenOf(object)]);
      const refusals = await store.deleteMany(keys, control, operation);
      const refused = new Set(refusals.map(({ key }) => key));
      for (const object of batch) {
        if (![object, ...hiddenOf(object)].some(({ key }) => refused.has(key))) removed.add(object);
      }
    }
  }
  return removed;
}

function isExpected(listed: ListedObject, { fingerprint, isExpectedTime }: ObjectToRemove) {
  return (
    fingerprint === undefined ||
    (objectMatchesFingerprint(listedFingerprint(listed), fingerprint) &&
      hasTime({ LastModified: listed.modified }, isExpectedTime))
  );
}

/** Returns the keys of the previous versions, notes and retained copies that the objects have. */
async function findHidden(
  store: ObjectStore,
  objects: readonly ObjectToRemove[],
  control: OperationControl,
  operation: string,
): Promise<ReadonlySet<string>> {
  // Each group shares a prefix that only Weir uses, so one empty listing usually settles it.
  const groups = new Map<string, string[]>();
  const add = (group: string, key: string | undefined) => {
    if (key === undefined) return;
    if (!groups.has(group)) groups.set(group, []);
    groups.get(group)!.push(key);
  };
  for (const { key, aside } of objects) {
    add(key.slice(0, key.lastIndexOf("/") + 1), replacedKey(key));
    add("notes", noteKey(store.root, key));
    add("retained", aside?.key);
  }
  const found = new Set<string>();
  const find = async (keys: readonly string[]) => {
    for await (const page of findKeys(store, keys, control, operation))
      for (const { key } of page) found.add(key);
  };
  await pMap(groups.values(), find, requestConcurrency);
  return found;
}

/** Yields the objects at `keys`, page by page. Ends early if the store refuses the listing. */
async function* findKeys(
  store: ObjectStore,
  keys: readonly string[],
  { signal }: OperationControl,
  operation: string,
): AsyncIterable<readonly ListedObject[]> {
  const sorted = keys.toSorted(compareKeys);
  const prefix = commonPrefix(sorted[0]!, sorted.at(-1)!);
  const wanted = new Set(keys);
  for (let next = 0; next < sorted.length; ) {
    const before = keyBefore(sorted[next]!);
    // MinIO rejects a start that is outside the prefix.
    const startAfter = before.startsWith(prefix) ? before : undefined;
    const range = { prefix, startAfter, limit: 2 * (sorted.length - next) };
    const page = await store.list(range, operation, signal).catch(ignoreRefusal);
    if (page === undefined) return;
    yield page.keys.filter(({ key }) => wanted.delete(key));
    if (page.token === undefined) return;
    // Always advance by at least one key, even if unrelated ones fill the page.
    do next++;
    while (next < sorted.length && compareKeys(sorted[next]!, page.lastKey) <= 0);
  }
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
