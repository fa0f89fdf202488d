/** Chooses the user that a job runs as. */
import { WeirError } from "../../lib/errors.ts";
import type { JobOwner } from "../../rpc/protocol/lineage/jobs.ts";
import type { JobUser } from "../../lineage/runner.ts";

export interface JobUsers {
  /** The user that admins' jobs run as. Default: the worker's user, without a sandbox. */
  readonly jobUser?: JobUser | undefined;
  /** Why this worker cannot isolate ordinary users' jobs, or undefined if it can. */
  readonly isolationProblem: string | undefined;
}

/** setresuid(2) takes this id to mean "unchanged", which would leave the job running as root. */
const reservedId = 0xffff_ffff;

/**
 * Returns the user to run a job as, or undefined to run it as the worker's own user. The job never
 * gets group 0 or the worker's group.
 * @throws WeirError `NotPermitted` if an ordinary user's job would share the worker's privileges
 */
export function userFor(
  { uid, gid, groups, isAdmin }: JobOwner,
  { jobUser, isolationProblem }: JobUsers,
): JobUser | undefined {
  if (isAdmin) return jobUser;
  const refusal = (reason: string) =>
    new WeirError("NotPermitted", `Cannot run a job of user ${uid}: ${reason}`);
  if (isolationProblem !== undefined) {
    throw refusal(
      `this worker runs only admins' jobs, because ${isolationProblem}. ` +
        "Hint: add a worker that runs as root, with Linux namespaces or with Kubernetes as worker.engine",
    );
  }
  const isOrdinary = (id: number, own: number) => id !== 0 && id !== own && id < reservedId;
  if (!isOrdinary(uid, process.getuid!()) || !isOrdinary(gid, process.getgid!())) {
    throw refusal("only an admin's job may have the uid or gid of root or of the worker");
  }
  return { uid, gid, groups: groups.filter((group) => isOrdinary(group, process.getgid!())) };
}
