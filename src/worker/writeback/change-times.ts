/** Tells an outside rewrite of a local file, which only its ctime shows, from Weir's own changes. */
import type { BaseVersion } from "../../rpc/protocol/conflicts.ts";
import { haveSameInode } from "../../ufs/file-ids.ts";
import { layeringOf } from "../../ufs/layering.ts";
import {
  changeSecondsOf,
  contentPart,
  isTouchedSince,
  mayLoseRewrite,
  withChangeTimeOf,
  withoutRecords,
} from "../../ufs/local/stat.ts";
import type { CtimeCondition, UnderFileSystem } from "../../ufs/types.ts";
import type { UfsStat } from "../../ufs/entries.ts";

type Seen = UfsStat & { readonly path: string };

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
  if (base?.hasLatestCtime !== true) return {};
  return { isExact: true, hasUnknownLinks: base.hasUnknownLinks };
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
  const known = base.object!.fingerprint;
  if (!isTouchedSince(known, seen.fingerprint)) return false;
  if (base.observed?.some((each) => each.fingerprint === seen.fingerprint) === true) return false;
  const isLinked = seen.hostFile !== undefined;
  const verdict = await examine(ufs, seen, { known, marks: isLinked });
  // In a retry, the other hard link may be the hidden one that an earlier attempt has made.
  if (isInPlace && isLinked && base.uploads.length === 0) return verdict.cause !== "weir";
  return mayLoseRewrite(verdict, base);
}

/**
 * Returns the fingerprint of `seen` if only Weir has touched the file since `known`, and else `known`. Call
 * it before a change, and pass the result to `keepingTouch`.
 *
 * Give `earlier` if an attempt whose result was lost may have made the change already. Its ctime then
 * passes for Weir's, unless that attempt has marked an outside change, or would have left a record.
 */
export async function withOwnChanges(
  ufs: UnderFileSystem,
  { known, seen }: { readonly known: string | undefined; readonly seen: Seen },
  earlier?: { readonly mayLackRecord: boolean },
): Promise<string | undefined> {
  if (known === undefined || !isTouchedSince(known, seen.fingerprint)) return known;
  const { cause } = await examine(ufs, seen, { known, marks: earlier === undefined });
  const isEarlier = cause === "unknown" || (cause === "unrecorded" && earlier?.mayLackRecord);
  return cause === "weir" || (earlier && isEarlier) ? seen.fingerprint : known;
}

/**
 * Returns the fingerprint to record after Weir has changed a name or the attributes of a file.
 *
 * Another program rewrites a local file and restores its mtime, so only the ctime shows that. Weir then
 * renames the file, which changes the ctime again. If Weir recorded that one, it would take its cached
 * blocks for the file's content forever.
 */
export function keepingTouch(
  { known, seen }: { readonly known: string | undefined; readonly seen: Seen },
  after: string | undefined,
): string | undefined {
  if (known === undefined || after === undefined) return after;
  const isUnknown =
    changeSecondsOf(known) === 0 && contentPart(known) === contentPart(seen.fingerprint);
  return isUnknown || isTouchedSince(known, seen.fingerprint)
    ? withChangeTimeOf(known, after)
    : after;
}

async function examine(
  ufs: UnderFileSystem,
  seen: Seen,
  { known, marks }: { readonly known: string; readonly marks: boolean },
) {
  const holder = layeringOf(ufs).holderOf(known);
  const verdict = await holder.ufs?.examineCtime?.(seen.path, { known: holder.fingerprint, marks });
  return verdict ?? withoutRecords(seen);
}
