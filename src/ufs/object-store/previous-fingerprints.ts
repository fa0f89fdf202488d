/**
 * Tracks the fingerprints that an object had before it was copied. Encryption or different part
 * sizes give a copy a new ETag, but callers must still find it by the old one. A hidden object,
 * called a note, records these aliases. It also holds the mtime of a copy whose own metadata cannot,
 * because a delete would take that copy for another program's object.
 *
 * Invariants
 * 1. A note includes the copy's new fingerprint and applies only to that version. The copy's own
 *    metadata cannot serve instead: it is set before the ETag is known, and other tools copy it.
 * 2. A note is written before the original is deleted, and only if it has either to record. A
 *    leftover note is harmless.
 * 3. A copy under one of Weir's hidden keys needs no note. No other tool writes there, so the old
 *    fingerprints are stored in its own metadata.
 * 4. Copying an object onto itself destroys the original before the new ETag is known. So a
 *    preliminary note is written first, which identifies the copy by a random token in its
 *    metadata.
 */
import { createHash } from "node:crypto";
import { temporaryPrefix } from "../../lib/reserved-names.ts";
import { ignoreRefusal } from "../../lib/ufs-failures.ts";
import { requirePermit } from "../errors.ts";
import type { Conditional, OperationControl, TimeTest } from "../types.ts";
import { mtimeName, noteKey, timestampOf } from "./keys.ts";
import { encryptionOf } from "./properties.ts";
import {
  hasTime,
  type Head,
  hiddenCopyMetadata,
  objectFingerprint,
  type ObjectHead,
  objectMatchesFingerprint,
} from "./responses.ts";
import type { ObjectStore } from "./store.ts";

/** Metadata keys for the previous fingerprints (oldest first) and for the current one. */
const [formerName, nowName] = ["weir-former", "weir-now"];
const [originName, writtenName] = ["weir-origin-time", "weir-written"];
const tokenName = "weir-copy-token";
/** Maximum number of previous fingerprints per object. S3 limits metadata to 2 KiB. */
const maxFormer = 24;

export interface Note {
  /** Previous fingerprints, oldest first. */
  readonly former: readonly string[];
  /** The value of `weir-mtime` that the copy should have had. */
  readonly mtime?: string | undefined;
}

export const emptyNote: Note = { former: [] };

export function isEmptyNote({ former, mtime }: Note): boolean {
  return former.length === 0 && mtime === undefined;
}

/** Returns the parts of the key's note that apply to this version of the object. */
export async function readNote(
  store: ObjectStore,
  { key, head }: ObjectHead,
  operation: string,
): Promise<Note> {
  const own = key.includes(temporaryPrefix) ? head.Metadata?.[formerName] : undefined;
  if (own !== undefined) return { former: own.split(" ") };
  const at = noteKey(store.root, key);
  const note = at === undefined ? undefined : (await store.head(at, operation))?.Metadata;
  if (note === undefined) return emptyNote;
  const isAnnounced = note[tokenName] === `${head.Metadata?.[tokenName]} ${head.ContentLength}`;
  if (!isAnnounced && note[nowName] !== objectFingerprint(head)) return emptyNote;
  // A later object with the same bytes shares the aliases, but is not the copy.
  const isCopy = timestampOf(head.LastModified).sec <= Number(note[writtenName]);
  return {
    former: note[formerName]?.split(" ") ?? [],
    mtime: isCopy ? note[originName] : undefined,
  };
}

export async function previousFingerprints(
  store: ObjectStore,
  seen: ObjectHead,
  operation: string,
): Promise<readonly string[]> {
  return (await readNote(store, seen, operation)).former;
}

export function withNotedMtime(head: Head, { mtime }: Note): Head {
  return mtime === undefined
    ? head
    : { ...head, Metadata: { ...head.Metadata, [mtimeName]: mtime } };
}

/** Like `hasTime`, but reads the note of an object that fails the test. */
export async function hasOrHadTime(
  store: ObjectStore,
  seen: ObjectHead,
  isExpected: TimeTest | undefined,
  operation: string,
): Promise<boolean> {
  if (hasTime(seen.head, isExpected)) return true;
  return hasTime(withNotedMtime(seen.head, await readNote(store, seen, operation)), isExpected);
}

interface NotedTime {
  readonly mtime: string;
  readonly writtenSec: number;
}

/**
 * Returns the `onWritten` for a copy that is sent with `metadata`. Afterwards, `time` is set if the
 * copy's note must hold its mtime. `source` is the note of the original.
 */
export function watchMtime(
  metadata: Readonly<Record<string, string>>,
  source: Note,
  { onWritten }: Conditional,
) {
  const watch = {
    time: undefined as NotedTime | undefined,
    onWritten: (writtenSec: number, lacksMtime?: boolean) => {
      const mtime = source.mtime ?? (lacksMtime === true ? metadata[mtimeName] : undefined);
      watch.time = mtime === undefined ? undefined : { mtime, writtenSec };
      onWritten?.(writtenSec);
    },
  };
  return watch;
}

/** Returns whether an ETag is the MD5 of the content, which a copy then has too. */
export function hasContentEtag(store: ObjectStore, head: Head): boolean {
  const usesKms = [head.ServerSideEncryption, store.options.sse].some((s) => s?.includes("kms"));
  return /^[0-9a-f]{32}$/.test(objectFingerprint(head)) && !usesKms;
}

/**
 * Saves an object's fingerprints in a hidden object before it is copied onto itself, which may
 * change its ETag. Returns metadata to set on the copy: a random token that links the copy to that
 * hidden object.
 */
export async function announceCopy(
  store: ObjectStore,
  { key, head }: ObjectHead,
  former: readonly string[],
  control: OperationControl,
  operation: string,
): Promise<Record<string, string>> {
  const at = noteKey(store.root, key);
  if (at === undefined) return {};
  // A retry must get the same token, or it could not resume a copy that is made in parts.
  const token = createHash("sha256")
    .update(
      JSON.stringify([key, objectFingerprint(head), head.LastModified, head.Metadata?.[tokenName]]),
    )
    .digest("hex")
    .slice(0, 32);
  const note = {
    [formerName]: textOf(former),
    [nowName]: objectFingerprint(head),
    [tokenName]: `${token} ${head.ContentLength}`,
  };
  requirePermit(control, operation);
  await store.putEmpty(at, note, operation);
  return { [tokenName]: token };
}

/**
 * Replaces a preliminary note that an interrupted attempt may have left. It would also match a later
 * object of the same size from a tool that preserves metadata.
 */
export async function confirmCopy(
  store: ObjectStore,
  seen: ObjectHead,
  control: OperationControl,
  operation: string,
): Promise<void> {
  if (seen.head.Metadata?.[tokenName] === undefined) return;
  const former = await previousFingerprints(store, seen, operation);
  const note = { former, now: objectFingerprint(seen.head), wasAnnounced: former.length > 0 };
  await noteFormer(store, seen.key, note, control, operation);
}

/** Returns whether `fingerprint` is the object's current or a previous fingerprint. */
export async function isKnownAs(
  store: ObjectStore,
  seen: ObjectHead,
  fingerprint: string,
  operation: string,
): Promise<boolean> {
  if (objectMatchesFingerprint(objectFingerprint(seen.head), fingerprint)) return true;
  return (await previousFingerprints(store, seen, operation)).includes(fingerprint);
}

/** Returns the object at `key` if it has, or previously had, the fingerprint. */
export async function findKnown(
  store: ObjectStore,
  key: string | undefined,
  fingerprint: string | undefined,
  operation: string,
): Promise<ObjectHead | undefined> {
  if (key === undefined || fingerprint === undefined) return undefined;
  const head = await store.head(key, operation);
  const isIt =
    head !== undefined && (await isKnownAs(store, { key, head }, fingerprint, operation));
  return isIt ? { key, head } : undefined;
}

/**
 * Copies an object to a hidden key. The copy's metadata lists the original's current and previous
 * fingerprints, so that readers can still identify it by them.
 */
export async function retainHiddenCopy(
  store: ObjectStore,
  seen: ObjectHead,
  target: string,
  control: OperationControl,
  operation: string,
): Promise<void> {
  const { key, head } = seen;
  const former = [...(await previousFingerprints(store, seen, operation)), objectFingerprint(head)];
  const metadata = { ...hiddenCopyMetadata(head), [formerName]: textOf(former) };
  requirePermit(control, operation);
  const properties = { ...encryptionOf(head), Metadata: metadata };
  const { signal, permit, pace } = control;
  await store.copy(key, target, head, operation, properties, { signal, permit, pace });
}

/** Records that the object with fingerprint `now` previously had the fingerprints in `former`. */
export async function noteFormer(
  store: ObjectStore,
  key: string,
  options: {
    readonly former: readonly string[];
    readonly now: string | undefined;
    readonly time?: NotedTime | undefined;
    readonly wasAnnounced?: boolean;
  },
  control: OperationControl,
  operation: string,
): Promise<void> {
  const { now, time } = options;
  const former = options.former.filter((each) => each !== now);
  const at = noteKey(store.root, key);
  if (at === undefined || now === undefined) return;
  if (former.length === 0 && time === undefined) {
    if (options.wasAnnounced === true) await store.delete(at, operation);
    return;
  }
  requirePermit(control, operation);
  const note = {
    [nowName]: now,
    ...(time && { [originName]: time.mtime, [writtenName]: String(time.writtenSec) }),
  };
  if (former.length > 0)
    await store.putEmpty(at, { ...note, [formerName]: textOf(former) }, operation);
  // Without the mtime, a delete only spares the copy.
  else await store.putEmpty(at, note, operation).catch(ignoreRefusal);
}

/**
 * Serializes up to `maxFormer` fingerprints. The oldest is always kept, because the masters may
 * still know the object by it.
 */
function textOf([first, ...later]: readonly string[]): string {
  return [first, ...later.slice(1 - maxFormer)].join(" ");
}
