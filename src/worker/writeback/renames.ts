/** Moves files and directories in a UFS. */
import { haveSameInode } from "../../ufs/file-ids.ts";
import { capabilitiesOf } from "../../lib/ufs-capabilities.ts";
import { areOfOneFile, changeSecondsOf, contentPart } from "../../ufs/local/stat.ts";
import { layeringOf } from "../../ufs/layering.ts";
import type { Seen } from "./base-checks.ts";
import {
  checksumField,
  inDoubt,
  isAliasOf,
  keepingDoubt,
  knownOf,
  mayHideRewrite,
  provenFingerprint,
} from "./change-times.ts";
import { portableOf } from "../../ufs/object-store/client-properties.ts";
import { hasWorkersOwner, outsideRights } from "./rights-checks.ts";
import type { BaseVersion } from "../../rpc/protocol/conflicts.ts";
import { pickRights } from "../../rpc/inode-rules/rights.ts";
import { moveDirectory, moveRemaining } from "./denied-files.ts";
import { isReplaced } from "./replaced-directories.ts";
import {
  type ActionContext,
  type ActionOf,
  type Outcome,
  occupied,
  skipped,
  storeTime,
  versionOf,
} from "./actions.ts";
import { assertConditional, isRewritten, timeTestOf, withExpectedTimes } from "./found-versions.ts";

/**
 * Moves the source if it is Weir's. Otherwise the target decides: if it has Weir's object, an earlier
 * attempt has moved it. If not, the source was replaced or deleted outside, and the rename is skipped.
 */
export async function renameFile(
  context: ActionContext,
  action: ActionOf<"rename">,
  actsFirst: boolean,
): Promise<Outcome> {
  const { ufs, checks, attempt } = context;
  const { from, to, unlinked, base, targetBase } = action;
  const replacedProperties = action.replacedProperties && portableOf(action.replacedProperties);
  const options = { of: "file", unlinked, replacedProperties, ...attempt } as const;
  const isOurs = async (seen: Seen) => base === undefined || (await checks.isOurs(seen, base));
  const mayGrow = capabilitiesOf(ufs).isHostDirectory && action.isConditional !== true;
  const hasGrown = (seen: Seen) => mayGrow && isGrownBase(seen, base);
  const source = await checks.statSourceWithMetadata(
    from,
    base,
    actsFirst ? "toChange" : undefined,
  );
  const isSourceOurs = source !== undefined && (await isOurs(source));
  if (source !== undefined && (isSourceOurs || hasGrown(source))) {
    const expected = actsFirst
      ? (targetBase?.object?.fingerprint ?? null)
      : await checks.conditionToReplace(to, targetBase, (seen) =>
          checks.isCopyByWeir(seen, source),
        );
    if (expected === false) return occupied(to);
    const { fingerprint, head } = source;
    // The rename stands for the removal of a primary link, and must not bring back the next link, which
    // another program has removed.
    if (expected === null && isNextLink(source, action)) {
      // That removal has changed the ctime, and may hide a rewrite. The file then stays for the next sync.
      if (await mayHideRewrite(context, source, base)) return { stored: base?.object };
      const end = await ufs.delete(from, { of: "file", fingerprint, ...attempt });
      return end.isChanged === true ? skipped : { stored: versionOf(source) };
    }
    const isCurrent =
      action.fingerprint === fingerprint &&
      base?.object?.fingerprint === fingerprint &&
      !isRewritten(source, base);
    const conditions = { expected, source: fingerprint, isSourceTime: timeTestOf(base) };
    const { written, onWritten } = storeTime();
    assertConditional(targetBase, conditions.expected);
    const toReport = await keepingDoubts(context, action, source);
    const done = await ufs.rename(from, to, {
      ...options,
      ...conditions,
      head,
      isCurrent,
      onWritten,
      ...(!isSourceOurs && { isSourceGrowing: true }),
    });
    // The appended bytes remain an outside change, which the next sync loads.
    if (!isSourceOurs) return { ...done, stored: base?.object };
    const moved = await afterRename(context, action, { ...source, ...written });
    return { ...done, ...toReport(moved) };
  }
  const target = await checks.statWithMetadata(to);
  if (target === undefined) return skipped;
  const isTargetOurs = await isOurs(target);
  if (!isTargetOurs && !hasGrown(target)) return skipped;
  // An earlier attempt already renamed the file. Finish any cleanup that it left undone.
  const done =
    source === undefined
      ? await ufs.rename(from, to, { ...options, source: null })
      : {
          movedToUnlinkedPath:
            unlinked !== undefined && (await ufs.stat(unlinked.path)) !== undefined,
        };
  if (!isTargetOurs) return { ...done, stored: base?.object };
  const moved = await afterRename(context, action, withExpectedTimes(target, base));
  return { ...done, ...(await keepingDoubts(context, action, target))(moved) };
}

/** Like `keepingDoubt`, for both fingerprints in the outcome of a rename: the name's and the cache's. */
async function keepingDoubts(
  context: ActionContext,
  { base, fingerprint }: ActionOf<"rename">,
  seen: Seen,
): Promise<(moved: Outcome) => Outcome> {
  const known = knownOf(context, base, seen);
  const ofName = await keepingDoubt(context, known, seen);
  const ofCache =
    fingerprint === undefined || fingerprint === base?.object?.fingerprint
      ? ofName
      : await keepingDoubt(context, { fingerprint, ...checksumField(known) }, seen);
  return ({ stored, ...moved }) => ({
    ...moved,
    stored: stored && {
      ...stored,
      ...checksumField(known),
      fingerprint: ofName(stored.fingerprint),
    },
    fingerprint: moved.fingerprint && ofCache(moved.fingerprint),
  });
}

/**
 * Returns whether another program has made the local file of `base` longer, as it does with a log. Moving
 * that file destroys nothing, and its writer stays with it, as logrotate expects.
 */
function isGrownBase(seen: Seen, base: BaseVersion | undefined): boolean {
  const known = base?.object;
  if (known === undefined || seen.size <= known.size) return false;
  // With other rights, it may no longer be the user's to move.
  return (
    areOfOneFile(known.fingerprint, seen.fingerprint) && !outsideRights(seen, base!.rights, {})
  );
}

/** Returns the file's new fingerprint: a rename can change its ctime or its union mount layer. */
async function afterRename(
  context: ActionContext,
  { to, fingerprint: known, base }: ActionOf<"rename">,
  moved: Seen,
): Promise<Outcome> {
  const { ufs, checks } = context;
  // The copy has kept the rights from an outside chmod. Without its time, the next sync reads them.
  const hasOtherRights = outsideRights(moved, base?.rights, {}) !== undefined;
  const isLocal = changeSecondsOf(moved.fingerprint) !== undefined;
  const stat = isLocal ? await checks.statTarget(to) : undefined;
  const now = stat?.kind === "file" ? stat.fingerprint : undefined;
  // The masters recognize an observed object by its whole fingerprint.
  const isObserved =
    base?.observed?.some((each) => each.fingerprint === moved.fingerprint) ?? false;
  const isSame = now !== undefined && contentPart(now) === contentPart(moved.fingerprint);
  // The directories were synced between the rename and this stat, which leaves time for a rewrite.
  const proven = isSame ? await provenFingerprint(context, moved, stat!) : moved.fingerprint;
  const layering = layeringOf(ufs);
  let renamed = await layering.fingerprintAfterRename(to, { known, now });
  // A union may have copied the file to a local layer, where only the copy's ctime can be compared.
  const isCopy =
    renamed !== undefined &&
    changeSecondsOf(renamed) !== undefined &&
    layering.holderOf(renamed).ufs !== layering.holderOf(moved.fingerprint).ufs;
  if (isCopy) {
    const copy = stat?.fingerprint === renamed ? stat : await checks.statInSameLayer(to, renamed!);
    if (!copy || !(await layering.isUntouched(to, moved.fingerprint, copy)))
      renamed = inDoubt(moved.fingerprint, renamed!);
  }
  // An alias may have any content, which must not pass for the version that it had.
  const stored = isAliasOf(moved, base)
    ? base?.object
    : versionOf({
        ...moved,
        ...(hasOtherRights && { writtenSec: undefined }),
        ...(!isObserved && { fingerprint: isCopy ? renamed! : proven }),
      });
  return {
    stored,
    fingerprint: isSame && renamed !== undefined ? proven : renamed,
    ...(layering.renameMayChangeOwner && !hasWorkersOwner(moved) && (await afterCopy(context, to))),
  };
}

/** Returns a file's rights if a copy to another layer may have made the worker its owner. */
export async function afterCopy({ checks }: ActionContext, path: string): Promise<Outcome> {
  const seen = await checks.statTarget(path);
  return seen !== undefined && hasWorkersOwner(seen) ? { rights: pickRights(seen) } : {};
}

/** Renames a directory, including any files that were created in it outside Weir. */
export async function renameDirectory(
  { ufs, checks, attempt }: ActionContext,
  action: ActionOf<"rename">,
): Promise<Outcome> {
  const { from, to, directory, remaining, commitMarkers } = action;
  const rename = { from, to, commitMarkers };
  if (remaining !== undefined)
    return { obstacle: await moveRemaining(ufs, { ...rename, remaining }, attempt) };
  const [source, target] = await Promise.all([checks.stat(from), checks.stat(to)]);
  if ((source ?? target)?.kind !== "directory") return skipped;
  // If Weir's directory is at the target, an earlier attempt has moved it.
  if (isReplaced(directory, source))
    return target?.directoryId === directory?.base.directoryId ? {} : skipped;
  if (source && target && (await checks.wouldOverwrite(source, target))) return occupied(to);
  const obstacle = await moveDirectory(ufs, rename, attempt);
  return obstacle === undefined ? {} : { obstacle };
}

/** Returns whether the target of a rename was a hard link of its source. */
function isNextLink(source: Seen, { base, targetBase }: ActionOf<"rename">): boolean {
  if (targetBase?.copyOf === undefined || targetBase.isDeleted === true) return false;
  return (
    targetBase.inode === base?.inode &&
    haveSameInode(targetBase.object?.fingerprint, source.fingerprint)
  );
}
