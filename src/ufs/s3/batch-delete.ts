/**
 * Removing many objects of a bucket with few requests: a listing shows which of them are still the ones that were known, and these go
 * with one request. Whatever is not as expected, or refused there, is removed by itself (`removeObject`), which decides on it.
 */
import { endOf, needAnswers } from "../batch-delete.ts";
import { inParallel } from "../in-parallel.ts";
import { isOf, listedPrintOf } from "./responses.ts";
import { type Bucket, pageLimit } from "./bucket.ts";
import { noteKey, replacedKey } from "./keys.ts";
import { removeObject } from "./removal.ts";
import type { FileEnd, Going } from "../types.ts";

export interface ObjectToRemove {
  readonly key: string;
  readonly fingerprint: string | undefined;
  readonly aside: { readonly key: string; readonly must: boolean } | undefined;
  /** Opens what is said of it. */
  readonly operation: string;
}

/** What became of each, in their order. `operation` opens what is said of all of them. */
export async function removeObjects(
  bucket: Bucket,
  objects: readonly ObjectToRemove[],
  going: Going,
  operation: string,
): Promise<readonly FileEnd[]> {
  const plain = objects.filter(({ aside }) => aside?.must !== true);
  const whatever = plain.filter(({ fingerprint }) => fingerprint === undefined);
  const removed = new Set([
    ...(await removeExpected(bucket, whatever, going, operation)),
    ...(await removeKnown(bucket, plain, going, operation)),
  ]);
  const ends = await inParallel(objects, (object): Promise<FileEnd> => {
    if (removed.has(object)) return Promise.resolve({ aside: false });
    const { key, fingerprint, aside } = object;
    const removal = removeObject(bucket, key, { fingerprint, aside, ...going }, object.operation);
    return endOf(removal, object.operation);
  });
  return needAnswers(ends);
}

/** Those that are gone, with all that was kept of them. */
async function removeExpected(
  bucket: Bucket,
  objects: readonly ObjectToRemove[],
  going: Going,
  operation: string,
): Promise<ReadonlySet<ObjectToRemove>> {
  const removed = new Set<ObjectToRemove>();
  // There are four keys to each.
  const atOnce = Math.floor(pageLimit / 4);
  for (let from = 0; from < objects.length; from += atOnce) {
    const page = objects.slice(from, from + atOnce);
    const keys = page.flatMap(({ key, fingerprint, aside }) => {
      const others = [replacedKey(key), noteKey(bucket.root, key), aside?.key].filter(
        (each) => each !== undefined,
      );
      return [{ key, fingerprint }, ...others.map((each) => ({ key: each }))];
    });
    const refusals = await bucket.deleteMany(keys, going, operation);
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
 * Those with a fingerprint that listings show to be as they were known, as far as these are found with few requests. What a listing
 * shows goes before the next one is made: not every store looks at a condition, and what others write meanwhile must not go with it.
 */
async function removeKnown(
  bucket: Bucket,
  objects: readonly ObjectToRemove[],
  going: Going,
  operation: string,
): Promise<ReadonlySet<ObjectToRemove>> {
  const removed = new Set<ObjectToRemove>();
  const known = objects
    .filter(({ fingerprint }) => fingerprint !== undefined)
    .sort((a, b) => compareKeys(a.key, b.key));
  // One costs as much by itself.
  if (known.length < 2) return removed;
  const prefix = directoryOf(known[0]!.key, known.at(-1)!.key);
  for (let next = 0; next < known.length; ) {
    const limit = 2 * (known.length - next);
    const range = { prefix, startAfter: keyBefore(known[next]!.key), limit };
    const page = await bucket.list(range, operation, going.signal);
    const prints = new Map(page.keys.map((object) => [object.key, listedPrintOf(object)]));
    // What others have in between may fill a page: then the next one is not looked for any more.
    const from = next++;
    while (next < known.length && compareKeys(known[next]!.key, page.lastKey) <= 0) next++;
    const expected = known.slice(from, next).filter(({ key, fingerprint }) => {
      const print = prints.get(key);
      return print !== undefined && fingerprint !== undefined && isOf(print, fingerprint);
    });
    for (const each of await removeExpected(bucket, expected, going, operation)) removed.add(each);
  }
  return removed;
}

/** The prefix of the directory that both are in, and so all that sort between them. */
function directoryOf(first: string, last: string): string {
  let length = 0;
  while (length < first.length && first[length] === last[length]) length++;
  return first.slice(0, first.slice(0, length).lastIndexOf("/") + 1);
}

/** A key that sorts before the given one, with few others between them. */
function keyBefore(key: string): string {
  // Some characters are two of a string's units, and none of them is to be cut in half.
  const rest = key.replace(/.$/su, "");
  const last = key.slice(rest.length);
  const isPlain = last > "!" && last <= "~";
  return isPlain ? `${rest}${String.fromCharCode(last.charCodeAt(0) - 1)}~` : rest;
}

/** As a bucket sorts: by the bytes of UTF-8. */
function compareKeys(a: string, b: string): number {
  return Buffer.compare(Buffer.from(a), Buffer.from(b));
}
