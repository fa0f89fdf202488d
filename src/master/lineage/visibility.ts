/**
 * Decides who may see a job. Its command, paths and log are private to its owner and to admins,
 * even if other users can read its outputs and thereby cause it to run.
 */
import { toWeirError, WeirError } from "../../lib/errors.ts";
import type { InodeId, LineageId } from "../../lib/ids.ts";
import { beforeJobOutput } from "../../lib/job-output.ts";
import type { Actor, Caller } from "../../rpc/protocol/namespace.ts";
import { type JobOwner, ownsJob } from "../../rpc/protocol/lineage/jobs.ts";
import { hasRole, type Principal } from "../../security/principal.ts";
import type { PointReader } from "../metastore/types.ts";
import { inodeOf, mayReach, pathOf, primaryLinkOf } from "../state/core/queries.ts";
import { lineageOf } from "../state/core/lineage-queries.ts";
import type { Lineage } from "../state/core/records/lineage.ts";
import { producersOf } from "../state/lineage/inputs.ts";
import { failureOf } from "./attempt-verdict.ts";

/**
 * The identity that decides which jobs are visible. `nobody` sees no jobs, and is used for callers
 * that bypass file permissions but lack the admin role.
 */
export type Viewer = "admin" | "nobody" | Caller;

/**
 * Maximum number of input files that `maySeeRecovery` visits before it gives up and denies access.
 */
const maxUpstreamFiles = 10_000;

export function viewerOf(principal: Principal, caller: Actor): Viewer {
  if (caller !== "superuser") return caller;
  return hasRole(principal, "admin") ? "admin" : "nobody";
}

export function maySee(
  viewer: Viewer,
  job: { readonly owner: Pick<JobOwner, "uid" | "isAdmin"> } | undefined,
): boolean {
  if (job === undefined || viewer === "nobody") return false;
  return viewer === "admin" || ownsJob(viewer, job.owner);
}

/** Returns a job's record. @throws WeirError `NotFound`, also if the viewer may not see it */
export function visibleLineage(reader: PointReader, viewer: Viewer, id: LineageId): Lineage {
  const record = lineageOf(reader, id);
  if (record !== undefined && maySee(viewer, record)) return record;
  const otherwise = viewer === "admin" ? "" : " or belongs to another user";
  throw new WeirError("NotFound", `Cannot find lineage ${id}: it does not exist${otherwise}`);
}

/**
 * Returns whether the viewer may see every job and path that the files' recovery could involve.
 * Inputs need no check, because errors name them by the paths in their jobs' records.
 */
function maySeeRecovery(reader: PointReader, viewer: Viewer, files: readonly InodeId[]): boolean {
  if (viewer === "admin") return true;
  const jobs = new Set<LineageId>();
  for (const file of files) {
    // A job output that is not yet published has no path, so there is no path permission to check.
    const link = pathOf(reader, file) === undefined ? undefined : primaryLinkOf(reader, file);
    if (viewer !== "nobody" && link !== undefined && !mayReach(reader, link, viewer)) return false;
    const id = inodeOf(reader, file)?.lineage?.producer;
    if (id !== undefined) jobs.add(id);
  }
  let visited = 0;
  for (const id of jobs) {
    const job = lineageOf(reader, id);
    if (job === undefined || !maySee(viewer, job) || visited > maxUpstreamFiles) return false;
    visited += job.inputs.length + (job.expansion?.producers.length ?? 0);
    for (const producer of producersOf(reader, job)) jobs.add(producer);
  }
  return true;
}

/** Runs `recover`, and removes the details that the viewer may not see from its error. */
export async function withRedactedError<T>(
  reader: PointReader,
  viewer: Viewer,
  inodes: InodeId | readonly InodeId[],
  recover: (isVisible: () => boolean) => Promise<T>,
): Promise<T> {
  const files = typeof inodes === "number" ? [inodes] : inodes;
  // Check before and after, because jobs can be deleted or get new inputs during the recovery.
  const wasVisible = maySeeRecovery(reader, viewer, files);
  const isVisible = () => wasVisible && maySeeRecovery(reader, viewer, files);
  try {
    return await recover(isVisible);
  } catch (thrown) {
    const inode = files[0]!;
    const operation = `Cannot rebuild inode ${inode}`;
    const { code, message } = toWeirError(thrown, operation);
    if (code === "NotLeader" || isVisible()) throw thrown;
    const id = inodeOf(reader, inode)?.lineage?.producer;
    const job = id === undefined ? undefined : lineageOf(reader, id);
    if (job?.state === "failed" && maySee(viewer, job)) {
      const failure = failureOf(id!, job);
      // Keep the quotation of the job's own output.
      throw new WeirError(code, beforeJobOutput(message) === failure ? message : failure);
    }
    throw new WeirError(code, `${operation}: ${redactedReason(job)}`);
  }
}

function redactedReason(job: Lineage | undefined): string {
  return job?.diverged === undefined
    ? "the reason may concern another user's job. Hint: an admin can see it with weir lineage recover"
    : "a rerun produced different content. Hint: the job's owner can publish it with weir lineage accept";
}
