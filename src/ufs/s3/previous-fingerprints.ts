/**
 * The fingerprints that an object had before it was copied here. A copy has another etag where the store encrypts it with a key of
 * its own, or where the original was uploaded in parts of other sizes; who knows the object from before has to find it all the same.
 *
 * Invariants
 * 1. A note names the fingerprint of the copy that it is about, and says nothing of any other object under that key. So it is an
 *    object of its own: metadata is given before the etag is known, and others carry it along when they write other bytes.
 * 2. A note is written before the original goes, and only where a fingerprint has changed. One that is left over misleads nobody.
 * 3. A copy that is kept hidden has its former fingerprints in its metadata: nobody else writes there.
 * 4. A copy onto the same key destroys the original before its etag is known. The note announces it
 *    first, with a token that the copy has in its metadata; the token counts until the final note.
 */
import { randomUUID } from "node:crypto";
import type { HeadObjectCommandOutput } from "@aws-sdk/client-s3";
import { temporaryPrefix } from "../../lib/reserved-names.ts";
import { needPermit } from "../errors.ts";
import { isOf, metadataOfKept, printOf } from "./responses.ts";
import type { Bucket } from "./bucket.ts";
import { noteKey } from "./keys.ts";
import { encryptionOf } from "./properties.ts";
import type { Going } from "../types.ts";

/** In metadata: the former fingerprints, the latest last; and of a note, the one that the object has now. */
const [formerName, nowName] = ["weir-former", "weir-now"];
const tokenName = "weir-copy-token";
/** Metadata has 2 KiB. */
const maxFormer = 24;

/** An object as it was when it was looked at. */
export interface Seen {
  readonly key: string;
  readonly head: HeadObjectCommandOutput;
}

export async function formerOf(
  bucket: Bucket,
  { key, head }: Seen,
  operation: string,
): Promise<readonly string[]> {
  const own = key.includes(temporaryPrefix) ? head.Metadata?.[formerName] : undefined;
  if (own !== undefined) return own.split(" ");
  const at = noteKey(bucket.root, key);
  const note = at === undefined ? undefined : (await bucket.head(at, operation))?.Metadata;
  if (note === undefined) return [];
  const isAnnounced = note[tokenName] === `${head.Metadata?.[tokenName]} ${head.ContentLength}`;
  return isAnnounced || note[nowName] === printOf(head) ? (note[formerName]?.split(" ") ?? []) : [];
}

/** Announces a copy of an object onto its own key; returns metadata that the copy must have. */
export async function announceReplica(
  bucket: Bucket,
  { key, head }: Seen,
  former: readonly string[],
  going: Going,
  operation: string,
): Promise<Record<string, string>> {
  const at = noteKey(bucket.root, key);
  if (at === undefined) return {};
  const token = randomUUID();
  const note = {
    [formerName]: textOf(former),
    [nowName]: printOf(head),
    [tokenName]: `${token} ${head.ContentLength}`,
  };
  needPermit(going, operation);
  await bucket.putEmpty(at, note, operation);
  return { [tokenName]: token };
}

/** Whether an object is the one that is known by the fingerprint, or a copy of it. */
export async function isKnownAs(
  bucket: Bucket,
  seen: Seen,
  fingerprint: string,
  operation: string,
): Promise<boolean> {
  if (isOf(printOf(seen.head), fingerprint)) return true;
  return (await formerOf(bucket, seen, operation)).includes(fingerprint);
}

/** The object of a key, if `isKnownAs` is true of it. */
export async function findKnown(
  bucket: Bucket,
  key: string | undefined,
  fingerprint: string | undefined,
  operation: string,
): Promise<Seen | undefined> {
  if (key === undefined || fingerprint === undefined) return undefined;
  const head = await bucket.head(key, operation);
  const isIt =
    head !== undefined && (await isKnownAs(bucket, { key, head }, fingerprint, operation));
  return isIt ? { key, head } : undefined;
}

/** Copies an object to a hidden key, where it is known by all fingerprints that it is known by now. */
export async function keep(
  bucket: Bucket,
  seen: Seen,
  target: string,
  going: Going,
  operation: string,
): Promise<void> {
  const { key, head } = seen;
  const former = [...(await formerOf(bucket, seen, operation)), printOf(head)];
  const metadata = { ...metadataOfKept(head), [formerName]: textOf(former) };
  needPermit(going, operation);
  await bucket.copy(key, target, head, operation, { ...encryptionOf(head), Metadata: metadata });
}

/** Lets the object of a key, which has the fingerprint `now`, be known by others too. */
export async function noteFormer(
  bucket: Bucket,
  key: string,
  options: {
    readonly former: readonly string[];
    readonly now: string | undefined;
    readonly wasAnnounced?: boolean;
  },
  going: Going,
  operation: string,
): Promise<void> {
  const { now } = options;
  const former = options.former.filter((each) => each !== now);
  const at = noteKey(bucket.root, key);
  if (at === undefined || now === undefined) return;
  if (former.length === 0) {
    if (options.wasAnnounced === true) await bucket.delete(at, operation);
    return;
  }
  needPermit(going, operation);
  await bucket.putEmpty(at, { [formerName]: textOf(former), [nowName]: now }, operation);
}

/** Whether any object below a key has a note. */
export async function hasNotesBelow(
  bucket: Bucket,
  key: string,
  operation: string,
): Promise<boolean> {
  const at = noteKey(bucket.root, key);
  return at !== undefined && (await bucket.hasBelow(at, operation));
}

/** For a directory that is gone. */
export async function dropNotesBelow(
  bucket: Bucket,
  key: string,
  going: Going,
  operation: string,
): Promise<void> {
  const at = noteKey(bucket.root, key);
  if (at !== undefined) await bucket.deleteBelow(at, going, operation);
}

/** The first one always stays: by that an object is known until its directory is listed again. */
function textOf([first, ...later]: readonly string[]): string {
  return [first, ...later.slice(1 - maxFormer)].join(" ");
}
