/** Deletes files and directories from a UFS, unless another program has changed them. */
import { capabilitiesOf } from "../../lib/ufs-capabilities.ts";
import type { BaseVersion } from "../../rpc/protocol/conflicts.ts";
import { contentPart } from "../../ufs/local/stat.ts";
import type { FileDeleteResult, FileToRemove } from "../../ufs/types.ts";
import { isReplaced } from "./replaced-directories.ts";
import { type ActionContext, type ActionOf, type Outcome, skipped } from "./actions.ts";
import {
  ctimeConditionOf,
  keepingTouch,
  mayHaveCtimeOfName,
  mayHideRewrite,
  noteHidden,
  withOwnChanges,
  withRecordedChanges,
} from "./change-times.ts";
import { assertConditional, timeTestOf } from "./found-versions.ts";

export async function deleteEntry(
  context: ActionContext,
  action: ActionOf<"delete">,
): Promise<Outcome> {
  const { ufs, checks, attempt } = context;
  const { path, of, base, unlinked, keepsMarker, directory } = action;
  if (of !== "file") {
    if (isReplaced(directory, directory && (await ufs.stat(path)))) return skipped;
    if (keepsMarker === true && (await checks.hasMarker(path))) return skipped;
    await ufs.delete(path, { of, ...attempt });
    // If the directory still exists, it contains files written outside Weir. Report the delete as
    // skipped.
    return (await ufs.stat(path)) === undefined ? {} : skipped;
  }
  const afterUnlink = base?.linkTo && (await beforeUnlink(context, path, base));
  const fingerprint = await conditionToDelete(context, path, base);
  assertConditional(base, fingerprint);
  const end =
    typeof fingerprint === "object"
      ? fingerprint
      : await ufs.delete(path, {
          of,
          ...conditionsOf(base, fingerprint),
          unlinked,
          ...attempt,
        });
  if (end.movedToUnlinkedPath) noteHidden(base);
  return {
    movedToUnlinkedPath: end.movedToUnlinkedPath,
    ...(end.isChanged && skipped),
    ...(await afterUnlink?.()),
  };
}

/** Returns a function that reports the ctime that a file has after the removal of a further hard link. */
async function beforeUnlink(
  { ufs, checks, attempt }: ActionContext,
  path: string,
  base: BaseVersion,
): Promise<() => Promise<Outcome>> {
  const { path: primaryPath, fingerprint: known } = base.linkTo!;
  const seen = await checks.statSourceWithMetadata(path, base);
  // An attempt whose result was lost has made the link.
  const isUnconfirmed =
    seen !== undefined && base.linked !== undefined && (await mayHaveCtimeOfName(ufs, seen));
  const own = isUnconfirmed
    ? await withOwnChanges(attempt, { known, seen }, { isDone: true })
    : seen && (await withRecordedChanges({ known, seen }));
  return async () => {
    const primary = await checks.stat(primaryPath);
    if (primary === undefined) return {};
    if (seen === undefined || contentPart(seen.fingerprint) !== contentPart(known))
      return { fingerprint: await withRecordedChanges({ known, seen: primary }) };
    return { fingerprint: keepingTouch({ known: own, seen }, primary.fingerprint) };
  };
}

function conditionsOf(base: BaseVersion | undefined, fingerprint: string | undefined) {
  return { fingerprint, isExpectedTime: timeTestOf(base), ...ctimeConditionOf(base) };
}

export async function deleteFiles(
  context: ActionContext,
  { files }: ActionOf<"deleteFiles">,
): Promise<Outcome> {
  const { ufs, attempt } = context;
  const ends = new Map<number, FileDeleteResult>();
  const batch: (FileToRemove & { readonly op: number })[] = [];
  for (const { op, path, base, unlinked } of files) {
    const fingerprint = await conditionToDelete(context, path, base);
    assertConditional(base, fingerprint);
    if (typeof fingerprint === "object") ends.set(op, fingerprint);
    else batch.push({ op, path, unlinked, ...conditionsOf(base, fingerprint) });
  }
  const done = await ufs.deleteFiles(batch, attempt);
  for (const [i, { op }] of batch.entries()) ends.set(op, done[i]!);
  for (const { op, base } of files) if (ends.get(op)!.movedToUnlinkedPath) noteHidden(base);
  const ops = files.map(({ op }) => op);
  const failed = ops.flatMap((op) => {
    const { error } = ends.get(op)!;
    return error === undefined ? [] : [{ op, code: error.code, message: error.message }];
  });
  const movedToUnlinkedPath = ops.filter((op) => ends.get(op)!.movedToUnlinkedPath);
  return {
    files: { movedToUnlinkedPath, failed, skipped: ops.filter((op) => ends.get(op)!.isChanged) },
  };
}

/**
 * Returns the fingerprint for a conditional delete of `path`, or undefined for an unconditional
 * one. If the path has no object that Weir may delete, returns the delete's final result instead.
 */
async function conditionToDelete(
  { ufs, checks }: ActionContext,
  path: string,
  base: BaseVersion | undefined,
): Promise<string | undefined | FileDeleteResult> {
  if (base === undefined) return undefined;
  const known = base.object?.fingerprint;
  const mayBeAlias = base.copyOf !== undefined && capabilitiesOf(ufs).isHostDirectory;
  if ((base.target ?? base.observed) === undefined && base.uploads.length === 0 && !mayBeAlias)
    return known ?? { movedToUnlinkedPath: false };
  const seen = await checks.statSourceWithMetadata(path, base);
  if (seen === undefined) return known ?? { movedToUnlinkedPath: false };
  const isTouched = await mayHideRewrite(ufs, seen, base);
  if (!isTouched && (await checks.isOurs(seen, base))) return seen.fingerprint;
  return known ?? { movedToUnlinkedPath: false, isChanged: true };
}
