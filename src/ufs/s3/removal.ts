/** Taking objects out of a bucket, for good or aside, where their bytes stay readable. */
import { temporaryPrefix } from "../../lib/reserved-names.ts";
import { needPermit } from "../errors.ts";
import { type ListedObject, printOf } from "./responses.ts";
import type { Bucket } from "./bucket.ts";
import { isKnownAs, keep } from "./previous-fingerprints.ts";
import { below, noteKey, replacedKey } from "./keys.ts";
import type { FileEnd, Going } from "../types.ts";

/** Keys of a directory that are looked at to see whether it is empty: a marker, and what is hidden. */
const emptyDirectoryKeys = 100;

interface FileRemoval extends Going {
  /** Only an object that is known by it is removed. */
  readonly fingerprint?: string | undefined;
  readonly aside?: { readonly key: string; readonly must: boolean } | undefined;
}

/** Removes exactly this key: objects below a prefix of its name are others. Resolves with whether it lies aside. */
export async function removeObject(
  bucket: Bucket,
  key: string,
  what: FileRemoval,
  operation: string,
): Promise<FileEnd> {
  const { fingerprint } = what;
  /** Of the object that is to go. */
  let print = fingerprint;
  const aside = what.aside?.key;
  const keeps = what.aside?.must === true && aside !== undefined;
  if (keeps || fingerprint !== undefined) {
    const head = await bucket.head(key, operation);
    const isOther =
      head !== undefined &&
      fingerprint !== undefined &&
      !(await isKnownAs(bucket, { key, head }, fingerprint, operation));
    if (head === undefined || isOther) {
      const end = { aside: keeps && (await bucket.head(aside, operation)) !== undefined };
      return isOther ? { ...end, isChanged: true } : end;
    }
    if (keeps) {
      await keep(bucket, { key, head }, aside, what, operation);
      // The copy takes time, and the server may ignore the condition on the delete.
      const now = await bucket.head(key, operation);
      if (now !== undefined && printOf(now) !== printOf(head))
        return { aside: true, isChanged: true };
    }
    if (fingerprint !== undefined) print = printOf(head);
  }
  needPermit(what, operation);
  const remove = (each: string | undefined) =>
    each === undefined
      ? undefined
      : bucket.delete(each, operation, each === key ? print : undefined);
  // Without its note another attempt would take a copy for somebody else's.
  const isCopy = print !== fingerprint;
  if (isCopy) await remove(key);
  // What was put aside by an attempt that nobody heard of is not wanted any more.
  const others = [replacedKey(key), noteKey(bucket.root, key), keeps ? undefined : aside];
  await Promise.all((isCopy ? others : [key, ...others]).map(async (each) => remove(each)));
  return { aside: keeps };
}

/** Removes the marker of a directory, and what is hidden, unless there is more below. */
export async function removeEmpty(
  bucket: Bucket,
  key: string,
  going: Going,
  operation: string,
): Promise<void> {
  const range = { prefix: below(key), limit: emptyDirectoryKeys };
  const { keys, token } = await bucket.list(range, operation, going.signal);
  const isOurs = ({ key: each, size }: ListedObject) => {
    const name = each.slice(below(key).length);
    if (name === "") return size === 0;
    return name.startsWith(temporaryPrefix) && !name.includes("/");
  };
  if (token !== undefined || !keys.every(isOurs)) return;
  needPermit(going, operation);
  await Promise.all(keys.map((each) => bucket.delete(each.key, operation)));
}
