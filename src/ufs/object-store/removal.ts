/** Deletes objects, optionally retaining a hidden copy for clients that have the file open. */
import pMap from "p-map";
import { pagesOf } from "../../lib/collections/pages.ts";
import { temporaryPrefix } from "../../lib/reserved-names.ts";
import { requirePermit } from "../errors.ts";
import { requestConcurrency } from "../resilience/retries.ts";
import type { FileDeleteResult, OperationControl, TimeTest } from "../types.ts";
import { below, noteKey, replacedKey } from "./keys.ts";
import { hasOrHadTime, isKnownAs, retainHiddenCopy } from "./previous-fingerprints.ts";
import {
  hasTime,
  listedFingerprint,
  type ListedObject,
  objectFingerprint,
  type ObjectHead,
} from "./responses.ts";
import type { ObjectStore } from "./store.ts";

/**
 * How many keys to list at a time when checking that a directory is empty apart from its marker object and
 * Weir's hidden objects.
 */
const emptyDirectoryKeys = 100;

interface FileRemoval extends OperationControl {
  /**
   * Delete the object only if it has this fingerprint, or had it before Weir copied or renamed it.
   */
  readonly fingerprint?: string | undefined;
  /** See `Removal`. */
  readonly isExpectedTime?: TimeTest | undefined;
  readonly unlinked?: { readonly key: string; readonly must: boolean } | undefined;
}

/**
 * Deletes the object at `key`, but not objects below that prefix. The result says whether a hidden
 * copy was retained for clients that have the file open.
 */
export async function removeObject(
  store: ObjectStore,
  key: string,
  what: FileRemoval,
  operation: string,
): Promise<FileDeleteResult> {
  const { fingerprint } = what;
  /** Current fingerprint of the object to delete. */
  let print = fingerprint;
  let needsNote = false;
  const unlinked = what.unlinked?.key;
  const keeps = what.unlinked?.must === true && unlinked !== undefined;
  if (keeps || fingerprint !== undefined) {
    const head = await store.head(key, operation);
    const isOther =
      head !== undefined &&
      fingerprint !== undefined &&
      !(
        (await hasOrHadTime(store, { key, head }, what.isExpectedTime, operation)) &&
        (await isKnownAs(store, { key, head }, fingerprint, operation))
      );
    if (head === undefined || isOther) {
      const end = {
        movedToUnlinkedPath: keeps && (await store.head(unlinked, operation)) !== undefined,
      };
      return isOther ? { ...end, isChanged: true } : end;
    }
    if (keeps) {
      await retainHiddenCopy(store, { key, head }, unlinked, what, operation);
      // Check again: the object may have changed during the copy, and some servers ignore If-Match.
      const now = await store.head(key, operation);
      if (now !== undefined && objectFingerprint(now) !== objectFingerprint(head))
        return { movedToUnlinkedPath: true, isChanged: true };
    }
    if (fingerprint !== undefined) print = objectFingerprint(head);
    needsNote = print !== fingerprint || !hasTime(head, what.isExpectedTime);
  }
  requirePermit(what, operation);
  const remove = (each: string | undefined) =>
    each === undefined
      ? undefined
      : store.delete(each, operation, each === key ? print : undefined, what.onSpared);
  // Delete a copy before its note, without which a retry would take it for another program's object.
  if (needsNote) await remove(key);
  // Also delete a hidden copy from an earlier attempt if it is no longer needed.
  const others = [replacedKey(key), noteKey(store.root, key), keeps ? undefined : unlinked];
  await Promise.all((needsNote ? others : [key, ...others]).map(async (each) => remove(each)));
  return { movedToUnlinkedPath: keeps };
}

/** Deletes an object if it is still as it was seen. Some servers ignore conditions on deletes. */
export async function removeUnchanged(
  store: ObjectStore,
  { key, head: seen }: ObjectHead,
  control: OperationControl & Pick<FileRemoval, "isExpectedTime">,
  operation: string,
): Promise<void> {
  const head = await store.head(key, operation);
  if (head === undefined) return;
  const isExpected = await hasOrHadTime(store, { key, head }, control.isExpectedTime, operation);
  requirePermit(control, operation);
  // The same bytes have the same ETag.
  const hasSameTime =
    isExpected && Number(head.LastModified ?? 0) === Number(seen.LastModified ?? 0);
  const fingerprint = objectFingerprint(seen);
  if (hasSameTime && objectFingerprint(head) === fingerprint)
    await store.delete(key, operation, fingerprint, control.onSpared);
  else control.onSpared?.();
}

/** Deletes a directory's marker and hidden objects, unless it contains anything else. */
export async function removeEmpty(
  store: ObjectStore,
  key: string,
  control: OperationControl,
  operation: string,
): Promise<void> {
  const range = { prefix: below(key), limit: emptyDirectoryKeys };
  const isOurs = ({ key: each, size }: ListedObject) => {
    const name = each.slice(below(key).length);
    if (name === "") return size === 0;
    return name.startsWith(temporaryPrefix) && !name.includes("/");
  };
  const fetch = (token?: string) => store.list({ ...range, token }, operation, control.signal);
  const keys: ListedObject[] = [];
  for await (const page of pagesOf(fetch, ({ token }) => token)) {
    if (!page.keys.every(isOurs)) return;
    keys.push(...page.keys);
  }
  const remove = async (each: ListedObject) => {
    requirePermit(control, operation);
    await store.delete(each.key, operation, listedFingerprint(each));
  };
  // The hidden objects are earlier versions of the directory's files, so its marker goes last.
  const marker = keys.find((each) => each.key === below(key));
  await pMap(
    keys.filter((each) => each !== marker),
    remove,
    requestConcurrency,
  );
  if (marker !== undefined) await remove(marker);
  await store.pruneDirectories?.(key, control, operation);
}

/** Deletes only a directory's marker. An object with that key that has content is not a marker. */
export async function removeMarker(
  store: ObjectStore,
  key: string,
  control: OperationControl,
  operation: string,
): Promise<void> {
  const head = await store.head(below(key), operation);
  if (head?.ContentLength !== 0) return;
  requirePermit(control, operation);
  await store.delete(below(key), operation, objectFingerprint(head));
}
