/** Moves files and directories in a UFS. */
import { haveSameInode } from "../../ufs/file-ids.ts";
import { capabilitiesOf } from "../../lib/ufs-capabilities.ts";
import { UnionFileSystem } from "../../ufs/union/union.ts";
import { isAliasOf, type Seen } from "./base-checks.ts";
import { portableOf } from "../../ufs/object-store/client-properties.ts";
import { hasWorkersOwner, outsideRights } from "./rights-checks.ts";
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
import {
  assertConditional,
  isRewritten,
  keepingTouch,
  timeTestOf,
  withExpectedTimes,
} from "./found-versions.ts";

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
  const source = await checks.statSourceWithMetadata(
    from,
    base,
    actsFirst ? "toChange" : undefined,
  );
  if (source !== undefined && (await isOurs(source))) {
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
    const done = await ufs.rename(from, to, {
      ...options,
      ...conditions,
      head,
      isCurrent,
      onWritten,
    });
    const moved = await afterRename(context, action, { ...source, ...written });
    return {
      ...done,
      ...moved,
      fingerprint: keepingTouch({ known: action.fingerprint, seen: source }, moved.fingerprint),
    };
  }
  const target = await checks.statWithMetadata(to);
  if (target === undefined || !(await isOurs(target))) return skipped;
  // An earlier attempt already renamed the file. Finish any cleanup that it left undone.
  const done =
    source === undefined
      ? await ufs.rename(from, to, { ...options, source: null })
      : {
          movedToUnlinkedPath:
            unlinked !== undefined && (await ufs.stat(unlinked.path)) !== undefined,
        };
  return { ...done, ...(await afterRename(context, action, withExpectedTimes(target, base))) };
}

/** Returns the file's new fingerprint: a rename can change its ctime or its union mount layer. */
async function afterRename(
  context: ActionContext,
  { to, fingerprint: known, base }: ActionOf<"rename">,
  moved: Seen,
): Promise<Outcome> {
  const { ufs } = context;
  // The copy has kept the rights from an outside chmod. Without its time, the next sync reads them.
  const hasOtherRights = outsideRights(moved, base?.rights, {}) !== undefined;
  // An alias may have any content, which must not pass for the version that it had.
  const stored = isAliasOf(moved, base)
    ? base?.object
    : versionOf(hasOtherRights ? { ...moved, writtenSec: undefined } : moved);
  if (ufs instanceof UnionFileSystem) {
    return {
      stored,
      fingerprint: known && (await ufs.currentFingerprintOf(to, known)),
      ...(!hasWorkersOwner(moved) && (await afterCopy(context, to))),
    };
  }
  const stat = capabilitiesOf(ufs).hasCtimeFingerprint ? await ufs.stat(to) : undefined;
  return { stored, fingerprint: stat?.kind === "file" ? stat.fingerprint : undefined };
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
