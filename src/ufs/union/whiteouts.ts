/**
 * Hidden marker files that a union mount stores next to the entries they describe.
 *
 * - A *whiteout*, `.weir-layer-mask-HASH` in the write layer, hides a name and its subtree in all
 *   other layers. It contains the name, for debugging.
 * - A *provenance* marker, `.weir-layer-from-HASH`, lists the fingerprints that a file had before
 *   it was copied from another layer, so that readers of the original can switch to the copy. It is
 *   valid only while the copy is unchanged.
 * - A *replacement* marker, `.weir-layer-over-HASH` in the write layer, lists the versions in other
 *   layers that were replaced through the union. See hidden-files.ts.
 *
 * HASH is the hash of the entry's name, which keeps markers within the name length limit.
 *
 * Unlike rows of the metastore, these files survive mounting the union again.
 */
import { hasCode, undefinedOn } from "../../lib/errors.ts";
import { markPrefix, whiteoutPrefix } from "../../lib/reserved-names.ts";
import { ownChanges } from "../local/own-changes.ts";
import { changeSecondsOf, contentPart, isTouchedSince, secondsOf } from "../local/stat.ts";
import { splitPath, hashOf, joinPath } from "../paths.ts";
import type { OperationControl, UfsAttributes, UnderFileSystem } from "../types.ts";
import type { UfsStat } from "../entries.ts";
import { Readable } from "node:stream";
import { json } from "node:stream/consumers";

const provenancePrefix = `${markPrefix}from-`;
const replacementPrefix = `${markPrefix}over-`;
/** Maximum number of previous fingerprints per copy. The oldest are dropped. */
const maxFormer = 8;
const pageLength = 1000;
/** Maximum size of a valid marker. */
const maxMarkBytes = 16_384;

function markPath(prefix: string, path: string): string {
  const { parent, name } = splitPath(path);
  return joinPath(parent, prefix + hashOf(name));
}

/** Treats `NameTooLong` as "not found": a marker file whose path is too long cannot exist. */
const ifTooLong = undefinedOn("NameTooLong");

export async function hasWhiteout(ufs: UnderFileSystem, path: string): Promise<boolean> {
  return (await ufs.stat(markPath(whiteoutPrefix, path)).catch(ifTooLong)) !== undefined;
}

export async function putWhiteout(
  ufs: UnderFileSystem,
  path: string,
  control: OperationControl,
): Promise<void> {
  const { name } = splitPath(path);
  await putMark(ufs, markPath(whiteoutPrefix, path), Buffer.from(name, "latin1"), control);
}

export async function dropWhiteout(
  ufs: UnderFileSystem,
  path: string,
  control: OperationControl,
): Promise<void> {
  await ufs.delete(markPath(whiteoutPrefix, path), { of: "file", ...control }).catch(ifTooLong);
}

/** Deletes the union mount's hidden marker files from a directory that is otherwise empty. */
export async function dropMarksIn(
  ufs: UnderFileSystem,
  directory: string,
  control: OperationControl,
): Promise<void> {
  for (;;) {
    if ((await ufs.stat(directory)) === undefined) return;
    const { entries, last } = await ufs.list(directory, { after: markPrefix, limit: pageLength });
    const marks = entries.filter(({ name }) => name.startsWith(markPrefix));
    for (const { name } of marks) {
      await ufs.delete(`${directory}/${name}`, { of: "file", ...control });
    }
    if (last || marks.length < entries.length || marks.length === 0) return;
  }
}

/**
 * Loads a directory's whiteouts and returns a function that tells whether a name is hidden. If
 * there are too many to load, that function returns undefined; use `hasWhiteout` instead.
 */
export async function whiteoutsIn(
  ufs: UnderFileSystem,
  directory: string,
  signal: AbortSignal | undefined,
): Promise<(name: string) => boolean | undefined> {
  const hashes = new Set<string>();
  // Try a small page first, since most directories have few whiteouts.
  for (const limit of [16, pageLength]) {
    const { entries, last } = await ufs.list(directory, { after: whiteoutPrefix, limit, signal });
    const whiteouts = entries.filter(({ name }) => name.startsWith(whiteoutPrefix));
    for (const { name } of whiteouts) hashes.add(name.slice(whiteoutPrefix.length));
    if (last || whiteouts.length < entries.length) {
      return (name) => hashes.size > 0 && hashes.has(hashOf(name));
    }
  }
  return () => undefined;
}

interface Provenance {
  /** The fingerprints that the union reported for the file before it was copied, oldest first. */
  readonly former: readonly string[];
  /** The file's current fingerprint in its layer. */
  readonly now: string;
  /**
   * Set while the file's mtime is being changed, which changes its fingerprint too. Until `now` is
   * updated, the file is recognized by this size and mtime.
   */
  readonly next?: SizeAndMtime | undefined;
}

type SizeAndMtime = Pick<UfsStat, "size" | "mtime">;

/** Returns whether size and mtime match, allowing for the UFS rounding the time. */
export function hasSameSizeAndMtime(a: SizeAndMtime, b: SizeAndMtime): boolean {
  return a.size === b.size && Math.abs(secondsOf(a.mtime) - secondsOf(b.mtime)) <= 0.001;
}

/** Compares two fingerprints of one layer, ignoring the ctime that a rename or chmod changes. */
export function isSameContent(a: string, b: string): boolean {
  return contentPart(a) === contentPart(b);
}

/** Returns whether the file at `path`, with fingerprint `now`, is a copy of version `former`. */
export async function isCopyOf(
  ufs: UnderFileSystem,
  path: string,
  { former, now }: { former: string; now: string },
): Promise<boolean> {
  return (await previousFingerprints(ufs, path, now)).some((each) => isSameContent(each, former));
}

/** Returns whether two fingerprints are of different files, of which a local one may have been rewritten. */
export function mayHideWrite(original: string, copy: string): boolean {
  return (
    !isSameContent(original, copy) &&
    (changeSecondsOf(original) ?? changeSecondsOf(copy)) !== undefined
  );
}

/**
 * Returns whether the file at `path` is a copy of version `former` for which only the sizes and mtimes vouch.
 * Either the original had a later ctime when it was copied, or the copy has one that no record explains.
 */
export async function isTouchedCopy(
  ufs: UnderFileSystem,
  path: string,
  { former, now }: { former: string; now: UfsStat },
): Promise<boolean> {
  if (!mayHideWrite(former, now.fingerprint)) return false;
  const found = await provenanceOf(ufs, path);
  const copied = found?.former.findLast((each) => isSameContent(each, former));
  if (copied === undefined) return false;
  return isTouchedSince(former, copied) || !(await ownChanges.explains(found!.now, now));
}

/** Returns whether the file at `path` is a copy of `former`, which has not changed even its ctime since. */
export async function isCopyOfLatest(
  ufs: UnderFileSystem,
  path: string,
  { former, now }: { former: string; now: string },
): Promise<boolean> {
  return (await previousFingerprints(ufs, path, now)).includes(former);
}

/**
 * If version `former` was copied to `path`, returns the fingerprint recorded for the copy. Does not
 * check that the copy is still there.
 */
export async function fingerprintOfCopy(
  ufs: UnderFileSystem,
  path: string,
  former: string,
): Promise<string | undefined> {
  const found = await provenanceOf(ufs, path);
  return found?.former.some((each) => isSameContent(each, former)) ? found.now : undefined;
}

/** Returns the file's previous fingerprints, or [] if it changed after it was copied. */
export async function previousFingerprints(
  ufs: UnderFileSystem,
  path: string,
  now: string,
): Promise<readonly string[]> {
  const found = await provenanceOf(ufs, path);
  if (found === undefined) return [];
  if (await isSameUfsVersion(ufs, path, { known: found.now, now })) return found.former;
  if (found.next === undefined) return [];
  const stat = await ufs.stat(path);
  return stat?.fingerprint === now && hasSameSizeAndMtime(stat, found.next) ? found.former : [];
}

/**
 * Sets attributes. A new mtime can change the file's fingerprint, so this also updates the marker
 * that records where the file was copied from. The marker stays valid if the call is interrupted.
 */
export async function changeAttributes(
  ufs: UnderFileSystem,
  path: string,
  { stat, attributes }: { stat: UfsStat; attributes: UfsAttributes },
  control: OperationControl,
): Promise<string | undefined> {
  const { kind, size, fingerprint: now } = stat;
  const { mtime } = attributes;
  const change = () => ufs.setAttributes(path, attributes, control);
  if (kind !== "file" || mtime === undefined) return await change();
  const former = await previousFingerprints(ufs, path, now);
  if (former.length === 0) return await change();
  await putProvenance(ufs, path, { former, now, next: { size, mtime } }, control);
  const changed = await change();
  await putProvenance(ufs, path, { former, now: changed ?? now }, control);
  return changed;
}

/**
 * Returns whether two fingerprints from one UFS denote the same content, even if a rename has
 * changed the file's fingerprint from `known` to `now`.
 */
export async function isSameUfsVersion(
  ufs: UnderFileSystem,
  path: string,
  { known, now }: { known: string; now: string },
): Promise<boolean> {
  if (isSameContent(known, now)) return true;
  return (await ufs.previousFingerprints?.(path, now))?.includes(known) === true;
}

export async function putProvenance(
  ufs: UnderFileSystem,
  path: string,
  provenance: Provenance,
  control: OperationControl,
): Promise<void> {
  const value = { ...provenance, former: provenance.former.slice(-maxFormer) };
  const content = Buffer.from(JSON.stringify(value));
  await putMark(ufs, markPath(provenancePrefix, path), content, control);
}

export async function dropProvenance(
  ufs: UnderFileSystem,
  path: string,
  control: OperationControl,
): Promise<void> {
  await ufs.delete(markPath(provenancePrefix, path), { of: "file", ...control }).catch(ifTooLong);
}

async function provenanceOf(ufs: UnderFileSystem, path: string): Promise<Provenance | undefined> {
  const value = await readMark(ufs, markPath(provenancePrefix, path));
  const { former, now, next } = (value ?? {}) as Partial<Provenance>;
  return Array.isArray(former) && typeof now === "string" ? { former, now, next } : undefined;
}

/** Returns the union's fingerprints of the versions at `path` that were replaced. */
export async function replacedVersions(ufs: UnderFileSystem, path: string): Promise<string[]> {
  const value = await readMark(ufs, markPath(replacementPrefix, path));
  return Array.isArray(value) ? value.filter((each) => typeof each === "string") : [];
}

export async function putReplacedVersions(
  ufs: UnderFileSystem,
  path: string,
  versions: readonly string[],
  control: OperationControl,
): Promise<void> {
  const content = Buffer.from(JSON.stringify(versions));
  await putMark(ufs, markPath(replacementPrefix, path), content, control).catch(ifTooLong);
}

export async function dropReplacedVersions(
  ufs: UnderFileSystem,
  path: string,
  control: OperationControl,
): Promise<void> {
  await ufs.delete(markPath(replacementPrefix, path), { of: "file", ...control }).catch(ifTooLong);
}

/** Returns a marker's JSON value, or undefined if it is missing or damaged. */
async function readMark(ufs: UnderFileSystem, path: string): Promise<unknown> {
  try {
    return await json(ufs.read(path, { offset: 0, length: maxMarkBytes }));
  } catch (thrown) {
    if (hasCode(thrown, "NotFound", "NotDirectory", "NameTooLong") || thrown instanceof SyntaxError)
      return;
    throw thrown;
  }
}

async function putMark(
  ufs: UnderFileSystem,
  path: string,
  content: Buffer,
  control: OperationControl,
): Promise<void> {
  const source = Readable.from([content]);
  // Drop `expected`: it is the expected version of the user's file, not of this marker file.
  await ufs.write(path, source, { size: content.length, ...control, expected: undefined });
}
