/** Lists the cluster's problems: those that the leader finds, and those that only a client sees. */
import type { Config } from "../../lib/config/config.ts";
import { isResponsiveMount } from "../../lib/os/dead-mount.ts";
import { hasCode } from "../../lib/errors.ts";
import { askAboutMount, servedMounts } from "../../lib/os/mount-presence.ts";
import { isWeirMount, mountAt } from "../../lib/os/mount-table.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { MasterConnection } from "../../rpc/leader-discovery/master-connection.ts";
import { deadMaster, newProblem, type Problem } from "../../rpc/protocol/problems.ts";
import { toText } from "../path-names.ts";
import { findExpiringCertificates } from "./expiring-certificates.ts";

const masterTimeoutMs = 1000;
const mountTimeoutMs = 3000;
const certificateTimeoutMs = 2000;

/**
 * Returns the cluster's problems, or an empty list if it is healthy. Paths are decoded as UTF-8. If
 * no leader responds within `deadlineMs`, the result contains a `noQuorum` problem. With
 * `thorough`, every UFS is tested first, so the deadline must exceed `ufsTestTimeoutMs`.
 */
export async function listProblems(
  masters: MasterConnection,
  config: Config,
  deadlineMs = 5000,
  { thorough = false } = {},
): Promise<Problem[]> {
  const found = await Promise.all([
    askLeader(masters, config, { deadlineMs, thorough }),
    findDeadMount(config),
    findExpiringCertificates(masters, config, Math.min(deadlineMs, certificateTimeoutMs)),
  ]);
  return found.flat();
}

async function askLeader(
  masters: MasterConnection,
  config: Config,
  { deadlineMs, thorough }: { deadlineMs: number; thorough: boolean },
): Promise<Problem[]> {
  try {
    const options = { deadlineMs, idempotent: true };
    const { problems } = await masters.call(masterApi.problems, { thorough }, options);
    return problems.map((problem) => ({
      ...problem,
      examples: problem.examples.map(({ path, detail }) => ({ path: toText(path), detail })),
    }));
  } catch (error) {
    if (!hasCode(error, "Unavailable", "DeadlineExceeded", "NotLeader")) throw error;
    const message = "No leader answers: a majority of the masters is down or unreachable";
    const hint = "Start the missing masters (weir master), or the local cluster (weir start)";
    return [
      newProblem({ kind: "noQuorum", message, hint }),
      ...(await askEachMaster(masters, config)),
    ];
  }
}

/**
 * Queries each master directly to find out why there is no quorum. Returns an empty list if none
 * responds, because the `noQuorum` problem already covers that case.
 */
async function askEachMaster(masters: MasterConnection, config: Config): Promise<Problem[]> {
  const responses = await Promise.all(
    masters.each.map((master) =>
      master
        .call(masterApi.ownProblems, {}, { deadlineMs: masterTimeoutMs })
        .catch(() => undefined),
    ),
  );
  if (responses.every((response) => response === undefined)) return [];
  return config.masters.flatMap(
    ({ name, host, rpcPort }, i) =>
      responses[i]?.problems ?? deadMaster(name, `${host}:${rpcPort}`),
  );
}

/**
 * Reports a problem if the configured FUSE mount does not respond. Other mount points are not
 * checked, because they may belong to another cluster.
 */
async function findDeadMount({ fuse: { mountPoint } }: Config): Promise<Problem[]> {
  const mounted = mountAt(mountPoint);
  if (mounted === undefined || !isWeirMount(mounted)) return [];
  const report = (state: string, hint: string) => [
    newProblem({ kind: "deadMount", message: `The FUSE mount at "${mountPoint}" ${state}`, hint }),
  ];
  // Query the FUSE process directly if possible. A system call on the mount also waits for the
  // masters, so a master outage would make a healthy mount look dead.
  const pid = (await servedMounts([mounted])).get(mounted.device);
  if (pid !== undefined) {
    if ((await askAboutMount(mounted.device, pid, mountTimeoutMs)) !== undefined) return [];
    return report("does not answer", `End its process, which is then replaced: kill -9 ${pid}`);
  }
  if (await isResponsiveMount(mountPoint)) return [];
  return report("is dead: no process serves it", "Run weir fuse umount, then weir fuse mount");
}
