/** Conditional S3 requests other than uploads. The result is `skipped` if the UFS has rejected the request. */
import { WeirError } from "../../lib/errors.ts";
import { hasGivenTime } from "../../rpc/inode-rules/object-versions.ts";
import {
  type ActionContext,
  type ActionOf,
  markerTime,
  type Outcome,
  skipped,
  storeTime,
} from "./actions.ts";
import { mayHideRewrite } from "./change-times.ts";
import { deleteEntry } from "./deletes.ts";
import { isRewritten } from "./found-versions.ts";
import { renameFile } from "./renames.ts";
import { hasUnfinishedMode } from "./rights-checks.ts";

/** Creates a directory's marker, or in a file system the directory, unless that exists. */
export async function createMarker(
  { ufs, checks, attempt }: ActionContext,
  { path, rights, mtime, hasMarker }: ActionOf<"mkdir">,
): Promise<Outcome> {
  const seen = await checks.statWithMetadata(path);
  if (seen !== undefined && seen.kind !== "directory") return skipped;
  const exists = seen !== undefined && (hasMarker !== true || seen.hasMarker === true);
  // Only an earlier attempt gives it this mtime, or leaves a directory unfinished.
  const isUnfinished = exists && hasMarker !== true && hasUnfinishedMode(seen);
  if (exists && !isUnfinished && !hasGivenTime(mtime!, seen)) return skipped;
  const { written, onWritten } = storeTime();
  const control = { ...attempt, onWritten, expected: exists ? undefined : null, isContested: true };
  if (!exists || hasMarker !== true)
    await ufs.mkdir(path, { ...rights, mtime, hasMarker }, control);
  const stored = await checks.storedRights({ path, kind: "directory" }, rights);
  return { rights: stored, ...markerTime(written) };
}

export async function deleteConditionally(
  context: ActionContext,
  action: ActionOf<"delete">,
): Promise<Outcome> {
  const { outcome, isSpared } = await watchingSource(context, (each) => deleteEntry(each, action));
  return isSpared ? { ...outcome, ...skipped } : outcome;
}

/** Moves a file to the trash. In a bucket, the delete that follows the copy decides. */
export async function trashConditionally(
  context: ActionContext,
  action: ActionOf<"rename">,
): Promise<Outcome> {
  const { ufs, checks, attempt } = context;
  const { from, to, base } = action;
  const source = await checks.statSourceWithMetadata(from, base);
  const isOther =
    source !== undefined &&
    (!(await checks.isOurs(source, base!)) ||
      isRewritten(source, base) ||
      (await mayHideRewrite(context, source, base)));
  if (isOther) {
    if ((await checks.stat(to)) === undefined) return skipped;
    const reason = "another program has written it, either before or after an earlier attempt";
    throw new WeirError("Stale", `Cannot tell whether "${from}" was deleted: ${reason}`);
  }
  const { outcome, isSpared } = await watchingSource(context, (each) =>
    renameFile(each, action, false),
  );
  if (!isSpared) return outcome;
  await ufs.delete(to, { of: "file", ...attempt });
  return skipped;
}

async function watchingSource(
  context: ActionContext,
  remove: (context: ActionContext) => Promise<Outcome>,
): Promise<{ outcome: Outcome; isSpared: boolean }> {
  let isSpared = false;
  const onSpared = () => void (isSpared = true);
  const outcome = await remove({ ...context, attempt: { ...context.attempt, onSpared } });
  return { outcome, isSpared };
}
