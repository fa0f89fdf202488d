/**
 * Deletes many objects with few requests. A listing verifies their fingerprints, and one batch
 * request deletes those that match. All others fall back to `removeObject`.
 */
import pMap from "p-map";
import { deleteResultOf, requireNoBatchError } from "../batch-delete.ts";
import { requestConcurrency } from "../resilience/retries.ts";
import type { FileDeleteResult, OperationControl, TimeTest } from "../types.ts";
import { compareKeys, noteKey, replacedKey } from "./keys.ts";
import { removeObject } from "./removal.ts";
import { hasTime, listedFingerprint, objectMatchesFingerprint } from "./responses.ts";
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
  const unconditional = plain.filter(({ fingerprint }) => fingerprint === undefined);
  const removed = new Set([
    ...(await removeExpected(store, unconditional, control, operation)),
    ...(await removeKnown(store, plain, control, operation)),
  ]);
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

/** Deletes objects and Weir's related hidden objects. Returns those that were fully deleted. */
async function removeExpected(
  store: ObjectStore,
  objects: readonly ObjectToRemove[],
  control: OperationControl,
  operation: string,
): Promise<ReadonlySet<ObjectToRemove>> {
  const removed = new Set<ObjectToRemove>();
  // Each object needs up to four keys in the request: its own, and those of up to three hidden
  // objects that Weir keeps for it, such as its previous version.
  const atOnce = Math.floor(pageLimit / 4);
  for (let from = 0; from < objects.length; from += atOnce) {
    const page = objects.slice(from, from + atOnce);
    const keys = page.flatMap(({ key, fingerprint, aside }) => {
      const others = [replacedKey(key), noteKey(store.root, key), aside?.key].filter(
        (each) => each !== undefined,
      );
      return [{ key, fingerprint }, ...others.map((each) => ({ key: each }))];
    });
    const refusals = await store.deleteMany(keys, control, operation);
    const refused = new Set(refusals.map(({ key }) => key));
    for (const object of page) {
      const { key, aside } = object;
      const all = [key, replacedKey(key), aside?.key];
      if (!all.some((each) => each !== undefined && refused.has(each))) removed.add(object);
    }
  }
  return removed;
}

/**
 * Lists the bucket to check the objects' fingerprints, then deletes and returns those that match.
 * Some servers ignore conditions on deletes, so each page is deleted right after it is listed,
 * leaving little time for another program to overwrite an object.
 */
async function removeKnown(
  store: ObjectStore,
  objects: readonly ObjectToRemove[],
  control: OperationControl,
  operation: string,
): Promise<ReadonlySet<ObjectToRemove>> {
  const removed = new Set<ObjectToRemove>();
  const known = objects
    .filter(({ fingerprint }) => fingerprint !== undefined)
    .sort((a, b) => compareKeys(a.key, b.key));
  // For a single object, checking its fingerprint with a listing is no cheaper than with a HEAD
  // request, so leave it to `removeObject`.
  if (known.length < 2) return removed;
  const prefix = directoryOf(known[0]!.key, known.at(-1)!.key);
  for (let next = 0; next < known.length; ) {
    const limit = 2 * (known.length - next);
    const range = { prefix, startAfter: keyBefore(known[next]!.key), limit };
    const page = await store.list(range, operation, control.signal);
    const listed = new Map(page.keys.map((object) => [object.key, object]));
    // Always advance by at least one object, even if unrelated keys fill the page.
    const from = next++;
    while (next < known.length && compareKeys(known[next]!.key, page.lastKey) <= 0) next++;
    const expected = known.slice(from, next).filter(({ key, fingerprint, isExpectedTime }) => {
      const object = listed.get(key);
      return (
        object !== undefined &&
        objectMatchesFingerprint(listedFingerprint(object), fingerprint!) &&
        hasTime({ LastModified: object.modified }, isExpectedTime)
      );
    });
    for (const each of await removeExpected(store, expected, control, operation)) removed.add(each);
  }
  return removed;
}

/** Returns the deepest directory prefix that two keys share. */
function directoryOf(first: string, last: string): string {
  let length = 0;
  while (length < first.length && first[length] === last[length]) length++;
  return first.slice(0, first.slice(0, length).lastIndexOf("/") + 1);
}

/** Returns a key that sorts shortly before the given one. */
function keyBefore(key: string): string {
  // Remove a whole code point, so that no surrogate pair is split.
  const rest = key.replace(/.$/su, "");
  const last = key.slice(rest.length);
  const isPlain = last > "!" && last <= "~";
  return isPlain ? `${rest}${String.fromCharCode(last.charCodeAt(0) - 1)}~` : rest;
}
