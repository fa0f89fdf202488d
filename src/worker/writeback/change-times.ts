/**
 * Tells an outside rewrite of a local file, which only its ctime shows, from Weir's own changes.
 *
 * The rule: a later ctime that Weir cannot prove harmless stands for another version. There are two proofs.
 * - A worker has recorded that its own calls led to this ctime (lib/own-ctimes.ts).
 * - The file still has the checksum of Weir's upload. This one outlives a crash, and reads the whole file.
 *
 * Without a proof, nothing deletes or replaces the file. A change that destroys no bytes goes ahead, and
 * reports the old ctime. No file has that fingerprint, so the doubt lasts until a sync loads a new version.
 */
import { bufferChecksumOf, combineChecksums } from "../../lib/codec/chunk-checksums.ts";
import { hasCode } from "../../lib/errors.ts";
import { hasGivenTime } from "../../rpc/inode-rules/object-versions.ts";
import type { BaseVersion, ObjectVersion } from "../../rpc/protocol/conflicts.ts";
import { haveSameInode } from "../../ufs/file-ids.ts";
import { layeringOf } from "../../ufs/layering.ts";
import { ownChanges } from "../../ufs/local/own-changes.ts";
import {
  changeSecondsOf,
  contentPart,
  isTouchedSince,
  withChangeTimeOf,
} from "../../ufs/local/stat.ts";
import type { CtimeCondition, OperationControl, UnderFileSystem } from "../../ufs/types.ts";
import type { UfsStat } from "../../ufs/entries.ts";
import { recordedUploadOf } from "./upload-records.ts";

type Seen = UfsStat & { readonly path: string };
export type Known = Pick<ObjectVersion, "fingerprint" | "checksum">;

interface Reader {
  readonly ufs: UnderFileSystem;
  readonly attempt: OperationControl;
}

/** Returns whether nothing suggests that another program has written to `seen` since it was `known`. */
async function isUnwritten({ ufs, attempt }: Reader, known: Known, seen: Seen): Promise<boolean> {
  if (await layeringOf(ufs).isUntouched(seen.path, known.fingerprint, seen)) return true;
  if (known.checksum === undefined) return false;
  const { path, size: length, fingerprint } = seen;
  const whole = { offset: 0, length, fingerprint, isExact: true, signal: attempt.signal };
  let checksum = 0;
  try {
    for await (const chunk of ufs.read(path, whole)) checksum = extendChecksum(checksum, chunk);
  } catch (thrown) {
    if (hasCode(thrown, "Stale", "NotFound", "PermissionDenied")) return false;
    throw thrown;
  }
  return checksum === known.checksum;
}

export function extendChecksum(checksum: number, chunk: Uint8Array): number {
  return combineChecksums(checksum, bufferChecksumOf(chunk), chunk.length);
}

/** Returns the fingerprint of `seen`, or that of `known` if it may have been rewritten since. */
export async function provenFingerprint(reader: Reader, known: Known, seen: Seen): Promise<string> {
  const isProven =
    isTouchedSince(known.fingerprint, seen.fingerprint) && (await isUnwritten(reader, known, seen));
  return isProven ? seen.fingerprint : known.fingerprint;
}

/**
 * Returns the base version to compare `seen` with. An update whose result was lost may have given the file
 * its mtime. The base version lists such an update if it was dropped, and its retry passes `isRetimed`.
 */
export function knownOf(
  { ufs }: Pick<Reader, "ufs">,
  base: BaseVersion | undefined,
  seen: Seen,
  { isRetimed = false } = {},
): Known | undefined {
  const uploaded = recordedUploadOf(ufs, base, seen);
  if (uploaded !== undefined || base?.object === undefined) return uploaded;
  const { object, uploads } = base;
  const alike = uploads.filter(
    ({ size, mtime }) => size === seen.size && (isRetimed || hasGivenTime(mtime, seen)),
  );
  const hasNewMtime =
    (isRetimed || alike.length > 0) &&
    alike.every(({ op }) => op === undefined) &&
    object.size === seen.size &&
    changeSecondsOf(object.fingerprint) !== undefined;
  const retimed = hasNewMtime ? withChangeTimeOf(object.fingerprint, seen.fingerprint) : undefined;
  const fingerprint = retimed ?? object.fingerprint;
  const isIt = contentPart(fingerprint) === contentPart(seen.fingerprint);
  return { fingerprint, checksum: isIt ? object.checksum : undefined };
}

/**
 * Returns whether the file is still the further hard link that `base` describes. Write-back changes it
 * through the primary link, so it may have any content. Moving this name destroys none.
 */
export function isAliasOf(seen: Seen, base: BaseVersion | undefined): boolean {
  if (base === undefined || seen.hostFile === undefined) return false;
  if (haveSameInode(base.linked, seen.fingerprint)) return true;
  return base.copyOf !== undefined && haveSameInode(base.object?.fingerprint, seen.fingerprint);
}

export function ctimeConditionOf(base: BaseVersion | undefined): CtimeCondition {
  return base?.hasLatestCtime === true ? { isExact: true } : {};
}

/**
 * Returns whether a local file may have been rewritten with the size and mtime of `base`, and replacing
 * it would destroy those bytes. Only the ctime shows that, and an outside chmod looks the same.
 */
export async function mayHideRewrite(
  reader: Reader,
  seen: Seen,
  base: BaseVersion | undefined,
): Promise<boolean> {
  if (base && isAliasOf(seen, base)) return !(await isAliasExpendable(reader, seen, base));
  if (base?.observed?.some((each) => each.fingerprint === seen.fingerprint) === true) return false;
  const known =
    base?.hasLatestCtime === true
      ? knownOf(reader, base, seen)
      : recordedUploadOf(reader.ufs, base, seen);
  return known !== undefined && !(await isUnwritten(reader, known, seen));
}

/**
 * Returns whether an alias has bytes that Weir knows, or that its primary link keeps.
 *
 * Its link count proves nothing. Another program removes the primary link and writes through the alias. The
 * other link that is left may be the hidden one of a deleted file, which is about to go.
 */
async function isAliasExpendable(reader: Reader, seen: Seen, base: BaseVersion): Promise<boolean> {
  const { object, primary, observed = [] } = base;
  const versions = [primary, object, ...observed].flatMap((each): Known[] => {
    const { fingerprint = "", checksum } = each ?? {};
    return contentPart(fingerprint) === contentPart(seen.fingerprint)
      ? [{ fingerprint, checksum }]
      : [];
  });
  for (const { fingerprint } of versions)
    if (await ownChanges.explains(fingerprint, seen)) return true;
  for (const path of primary?.paths ?? [])
    if (path !== seen.path && (await reader.ufs.stat(path))?.hostFile === seen.hostFile)
      return true;
  const summed = versions.find(({ checksum }) => checksum !== undefined);
  return summed !== undefined && isUnwritten(reader, summed, seen);
}

/**
 * Call before changing a name or the attributes of `seen`. Returns a function that turns the file's
 * fingerprint after that change into the one to report.
 *
 * Another program rewrites a local file and restores its mtime, so only the ctime shows that. Weir then
 * renames the file, which changes the ctime again. If Weir recorded that one, it would take its cached
 * blocks for the file's content forever.
 */
export async function keepingDoubt(
  reader: Reader,
  known: Known | undefined,
  seen: Seen,
): Promise<(after: string) => string> {
  if (known === undefined || (await isUnwritten(reader, known, seen))) return (after) => after;
  return (after) => inDoubt(known.fingerprint, after);
}

/** Returns a fingerprint with an earlier ctime than `after`. A bucket's object has none to lend to its copy. */
export function inDoubt(known: string, after: string): string {
  if (changeSecondsOf(after) === undefined) return known;
  const hasCtime = changeSecondsOf(known) !== undefined;
  return hasCtime ? withChangeTimeOf(known, after)! : `${contentPart(after)}-0`;
}

/** Returns the `checksum` field for the result of a change that has kept the bytes of `known`. */
export function checksumField(known: Pick<Known, "checksum"> | undefined): Pick<Known, "checksum"> {
  return known?.checksum === undefined ? {} : { checksum: known.checksum };
}
