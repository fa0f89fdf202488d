/** Lists the cluster's problems: those that the leader finds, and those that only a client sees. */
import type { Config } from "../lib/config.ts";
import { isDeadMount } from "../lib/dead-mount.ts";
import { hasCode } from "../lib/errors.ts";
import { isOfWeir, mountAt } from "../lib/mount-table.ts";
import { masterApi } from "../rpc/master-api.ts";
import type { MasterConnection } from "../rpc/master-connection.ts";
import { newProblem, type Problem } from "../rpc/problems.ts";
import { toText } from "./path-names.ts";

/**
 * Returns all problems, with paths as text; none for a healthy cluster. A leader that does not
 * answer within `deadlineMs` is reported as `noQuorum`, not thrown.
 */
export async function listProblems(
  masters: MasterConnection,
  config: Config,
  deadlineMs = 5000,
): Promise<Problem[]> {
  const found = await Promise.all([askLeader(masters, deadlineMs), findDeadMount(config)]);
  return found.flat();
}

async function askLeader(masters: MasterConnection, deadlineMs: number): Promise<Problem[]> {
  try {
    const options = { deadlineMs, idempotent: true };
    const { problems } = await masters.call(masterApi.problems, {}, options);
    return problems.map((problem) => ({
      ...problem,
      examples: problem.examples.map(({ path, detail }) => ({ path: toText(path), detail })),
    }));
  } catch (error) {
    if (!hasCode(error, "Unavailable", "DeadlineExceeded", "NotLeader")) throw error;
    const message = "No leader answers: a majority of the masters is down or unreachable";
    const hint = "Start the missing masters (weir master), or the local cluster (weir start)";
    return [newProblem({ kind: "noQuorum", message, hint })];
  }
}

async function findDeadMount({ fuse: { mountPoint } }: Config): Promise<Problem[]> {
  if (!isOfWeir(mountAt(mountPoint)) || !(await isDeadMount(mountPoint))) return [];
  const message = `The FUSE mount at "${mountPoint}" is dead: no process serves it`;
  const hint = "Unmount it with weir fuse umount, then mount it again with weir fuse mount";
  return [newProblem({ kind: "deadMount", message, hint })];
}
