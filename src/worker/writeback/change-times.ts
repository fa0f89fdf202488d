/** Tells an outside rewrite of a local file, which only its ctime shows, from Weir's own changes. */
import { WeirError } from "../../lib/errors.ts";
import type { BaseVersion } from "../../rpc/protocol/conflicts.ts";
import { haveSameInode } from "../../ufs/file-ids.ts";
import { layeringOf } from "../../ufs/layering.ts";
import { ownChanges } from "../../ufs/local/own-changes.ts";
import {
  changeSecondsOf,
  contentPart,
  isTouchedSince,
  withChangeTimeOf,
} from "../../ufs/local/stat.ts";
import { splitPath } from "../../ufs/paths.ts";
import type { CtimeCondition, UnderFileSystem } from "../../ufs/types.ts";
import type { UfsStat } from "../../ufs/entries.ts";

type Seen = UfsStat & { readonly path: string };

/** A file's fingerprint as the masters know it, and the file as it is before a change. */
interface Before {
  readonly known: string | undefined;
  readonly seen: Seen;
}

/**
 * Returns whether the file is still the further hard link that `base` describes. Write-back changes it
 * through the primary link, so it may have any content. Moving or removing this name destroys none.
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
  ufs: UnderFileSystem,
  seen: Seen,
  base: BaseVersion | undefined,
  { isInPlace = false } = {},
): Promise<boolean> {
  if (base?.hasLatestCtime !== true || isAliasOf(seen, base)) return false;
  const [known, now] = [base.object!.fingerprint, seen.fingerprint];
  if (!isTouchedSince(known, now)) return false;
  if (base.observed?.some((each) => each.fingerprint === now) === true) return false;
  const { hostFile } = seen;
  // In a retry, the other hard link may be the hidden one that an earlier attempt has made.
  if (isInPlace && hostFile !== undefined && base.uploads.length === 0)
    return (await ownChanges.examine(known, seen)).cause !== "weir";
  const name = `${layeringOf(ufs).holderOf(known).ufs?.uri}/${seen.path}`;
  return ownChanges.mayLoseRewrite({ name, fingerprint: now, hostFile }, known, { isExact: true });
}

/** Call when an operation finds the file of `base` at a hidden path, where it keeps no bytes for long. */
export function noteHidden(base: BaseVersion | undefined): void {
  if (base?.hasUnknownLinks === true) ownChanges.noteLostName(base.object?.fingerprint);
}

/** Returns the fingerprint of `seen` if records show that only Weir has touched it, and else `known`. */
export async function withRecordedChanges({ known, seen }: Before): Promise<string | undefined> {
  const now = seen.fingerprint;
  if (known === undefined || !isTouchedSince(known, now)) return known;
  return (await ownChanges.examine(known, seen)).cause === "weir" ? now : known;
}

/**
 * Returns whether the rename or link that has given a local file its name may have caused its ctime. That
 * call has stamped the directory too, so a file that is younger than its directory was touched afterwards.
 */
export async function mayHaveCtimeOfName(ufs: UnderFileSystem, seen: Seen): Promise<boolean> {
  const fileSec = changeSecondsOf(seen.fingerprint);
  if (fileSec === undefined) return true;
  const layer = layeringOf(ufs).holderOf(seen.fingerprint).ufs;
  const directory = await layer?.stat(splitPath(seen.path).parent);
  const directorySec = changeSecondsOf(directory?.fingerprint ?? "") ?? -Infinity;
  // The kernel reads its clock for each of the two, and some file systems keep only whole seconds.
  return fileSec <= directorySec + 1;
}

/**
 * Like `withRecordedChanges`, before a change that destroys no bytes. Pass the result to `keepingTouch`.
 *
 * With `isDone`, an attempt whose result was lost has made the change, and may have left this ctime. It
 * then passes for Weir's, unless that attempt would have left a record. This relies on the masters: another
 * program rewrites the file, Weir renames it, and the worker crashes. Nothing on the disk shows the rewrite any
 * more. So an attempt that cannot explain a ctime changes nothing until the masters have stored that fact.
 * @throws WeirError `Cancelled` for that purpose
 */
export async function withOwnChanges(
  { reportsCtimes }: { readonly reportsCtimes?: boolean | undefined },
  { known, seen }: Before,
  { isDone = false } = {},
): Promise<string | undefined> {
  const now = seen.fingerprint;
  if (known === undefined || !isTouchedSince(known, now)) return known;
  const { cause, hasOwnChange } = await ownChanges.examine(known, seen);
  if (cause !== "unrecorded") return cause === "weir" ? now : known;
  if (isDone) return seen.hostFile === undefined || !hasOwnChange ? now : known;
  if (reportsCtimes !== true) return known;
  ownChanges.noteOutside(now);
  const reason = "another program has touched it, which the masters must learn first";
  throw new WeirError("Cancelled", `Cannot change "${seen.path}" yet: ${reason}`);
}

/**
 * Returns the fingerprint to record after Weir has changed a name or the attributes of a file.
 *
 * Another program rewrites a local file and restores its mtime, so only the ctime shows that. Weir then
 * renames the file, which changes the ctime again. If Weir recorded that one, it would take its cached
 * blocks for the file's content forever.
 */
export function keepingTouch(
  { known, seen }: Before,
  after: string | undefined,
): string | undefined {
  if (known === undefined || after === undefined) return after;
  const isUnknown =
    changeSecondsOf(known) === 0 && contentPart(known) === contentPart(seen.fingerprint);
  return isUnknown || isTouchedSince(known, seen.fingerprint)
    ? withChangeTimeOf(known, after)
    : after;
}
