/** Deletes files and directories from a UFS, unless another program has changed them. */
import { capabilitiesOf } from "../../lib/ufs-capabilities.ts";
import type { BaseVersion } from "../../rpc/protocol/conflicts.ts";
import type { FileDeleteResult, FileToRemove } from "../../ufs/types.ts";
import { isReplaced } from "./replaced-directories.ts";
import { type ActionContext, type ActionOf, type Outcome, skipped } from "./actions.ts";
import { ctimeConditionOf, mayHideRewrite, provenFingerprint } from "./change-times.ts";
import { assertConditional, timeTestOf } from "./found-versions.ts";

export async function deleteEntry(
  context: ActionContext,
  action: ActionOf<"delete">,
): Promise<Outcome> {
  const { ufs, checks, attempt } = context;
  const { path, of, base, keepsMarker, directory } = action;
  if (of !== "file") {
    if (isReplaced(directory, directory && (await ufs.stat(path)))) return skipped;
    if (keepsMarker === true && (await checks.hasMarker(path))) return skipped;
    await ufs.delete(path, { of, ...attempt });
    // If the directory still exists, it contains files written outside Weir. Report the delete as
    // skipped.
    return (await ufs.stat(path)) === undefined ? {} : skipped;
  }
  const end = await deleteFile(context, action);
  return {
    movedToUnlinkedPath: end.movedToUnlinkedPath,
    ...(end.isChanged && skipped),
    ...(base?.linkTo && (await afterUnlink(context, base.linkTo))),
  };
}

type FileDelete = Pick<ActionOf<"delete">, "path" | "base" | "unlinked">;

/** Trusts the base version where that saves a stat. With `isInDoubt`, such a delete has spared the file. */
async function deleteFile(
  context: ActionContext,
  file: FileDelete,
  { isInDoubt = false } = {},
): Promise<FileDeleteResult> {
  const { ufs, attempt } = context;
  const { path, base, unlinked } = file;
  const fingerprint = await conditionToDelete(context, file, { isInDoubt });
  assertConditional(base, fingerprint);
  if (typeof fingerprint === "object") return fingerprint;
  const conditions = conditionsOf(base, fingerprint);
  const end = await ufs.delete(path, { of: "file", ...conditions, unlinked, ...attempt });
  return isInDoubt ? end : afterSparing(context, file, end);
}

/** Deletes a spared local file after all, if its checksum shows that only its ctime has changed. */
async function afterSparing(context: ActionContext, file: FileDelete, end: FileDeleteResult) {
  const mayBeIntact = end.isChanged === true && file.base?.object?.checksum !== undefined;
  return mayBeIntact ? deleteFile(context, file, { isInDoubt: true }) : end;
}

/** Reports the ctime that a file has after the removal of a further hard link. */
async function afterUnlink(
  context: ActionContext,
  known: NonNullable<BaseVersion["linkTo"]>,
): Promise<Outcome> {
  const primary = await context.checks.stat(known.path);
  return primary ? { fingerprint: await provenFingerprint(context, known, primary) } : {};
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
  const batch: (FileToRemove & FileDelete & { readonly op: number })[] = [];
  for (const { op, path, base, unlinked } of files) {
    const fingerprint = await conditionToDelete(context, { path, base });
    assertConditional(base, fingerprint);
    if (typeof fingerprint === "object") ends.set(op, fingerprint);
    else batch.push({ op, path, base, unlinked, ...conditionsOf(base, fingerprint) });
  }
  const done = await ufs.deleteFiles(batch, attempt);
  for (const [i, file] of batch.entries())
    ends.set(file.op, await afterSparing(context, file, done[i]!));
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
  context: ActionContext,
  { path, base }: FileDelete,
  { isInDoubt = false } = {},
): Promise<string | undefined | FileDeleteResult> {
  const { ufs, checks } = context;
  if (base === undefined) return undefined;
  const known = base.object?.fingerprint;
  const mayBeAlias = base.copyOf !== undefined && capabilitiesOf(ufs).isHostDirectory;
  const isCertain = (base.target ?? base.observed) === undefined && base.uploads.length === 0;
  if (isCertain && !mayBeAlias && !isInDoubt) return known ?? { movedToUnlinkedPath: false };
  const seen = await checks.statSourceWithMetadata(path, base);
  if (seen === undefined) return known ?? { movedToUnlinkedPath: false };
  const isTouched = await mayHideRewrite(context, seen, base);
  if (!isTouched && (await checks.isOurs(seen, base))) return seen.fingerprint;
  return known ?? { movedToUnlinkedPath: false, isChanged: true };
}
