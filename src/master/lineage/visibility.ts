/**
 * Decides who may see a job. Its command, paths and log are private to its owner and to admins,
 * even if other users can read its outputs and thereby cause it to run.
 */
import { toWeirError, WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import { type Caller, type JobOwner, ownsJob } from "../../rpc/protocol/namespace.ts";
import { hasRole, type Principal } from "../../security/principal.ts";
import type { PointReader } from "../metastore/types.ts";
import { inodeOf, lineageOf, mayReach, primaryLinkOf } from "../state/core/queries.ts";

/**
 * The identity that decides which jobs are visible. `nobody` sees no jobs, and is used for callers
 * that bypass file permissions but lack the admin role.
 */
export type Viewer = "admin" | "nobody" | Caller;

/**
 * Maximum number of input files that `maySeeRecovery` visits before it gives up and denies access.
 */
const maxUpstreamFiles = 10_000;

export function viewerOf(principal: Principal, caller: Caller | undefined): Viewer {
  return caller ?? (hasRole(principal, "admin") ? "admin" : "nobody");
}

export function maySee(viewer: Viewer, job: { readonly owner: JobOwner } | undefined): boolean {
  if (job === undefined || viewer === "nobody") return false;
  return viewer === "admin" || ownsJob(viewer, job.owner);
}

/** Returns whether the viewer may see every job and path that the file's recovery could involve. */
function maySeeRecovery(reader: PointReader, viewer: Viewer, inode: InodeId): boolean {
  if (viewer === "admin") return true;
  const files = new Set([inode]);
  const jobs = new Set<number>();
  for (const file of files) {
    const link = primaryLinkOf(reader, file);
    if (viewer !== "nobody" && link !== undefined && !mayReach(reader, link, viewer)) return false;
    const id = inodeOf(reader, file)?.lineageId;
    if (id === undefined || jobs.has(id)) continue;
    jobs.add(id);
    const job = lineageOf(reader, id);
    if (!maySee(viewer, job) || files.size > maxUpstreamFiles) return false;
    for (const input of job!.inputs) files.add(input.inode);
  }
  return true;
}

/** Runs `recover`, and removes the details that the viewer may not see from its error. */
export async function withRedactedError<T>(
  reader: PointReader,
  viewer: Viewer,
  inode: InodeId,
  recover: (isVisible: () => boolean) => Promise<T>,
): Promise<T> {
  // Check before and after, because jobs can be deleted or get new inputs during the recovery.
  const wasVisible = maySeeRecovery(reader, viewer, inode);
  const isVisible = () => wasVisible && maySeeRecovery(reader, viewer, inode);
  try {
    return await recover(isVisible);
  } catch (thrown) {
    const operation = `Cannot rebuild inode ${inode}`;
    const { code } = toWeirError(thrown, operation);
    if (code === "NotLeader" || isVisible()) throw thrown;
    const id = inodeOf(reader, inode)?.lineageId;
    const job = id === undefined ? undefined : lineageOf(reader, id);
    const reason =
      job?.state === "failed" && maySee(viewer, job)
        ? `its job failed: ${job.attempts.at(-1)?.error}`
        : "the reason may concern another user's job. Hint: an admin can see it with weir lineage recover";
    throw new WeirError(code, `${operation}: ${reason}`);
  }
}
