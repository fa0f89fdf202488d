/** Lists the cluster's problems: those that the leader finds, and those that only a client sees. */
import { uninitializedHint } from "../../lib/uninitialized.ts";
import type { Config } from "../../lib/config/config.ts";
import { probeMount } from "../../lib/os/dead-mount.ts";
import { hasCode } from "../../lib/errors.ts";
import { askAboutMount, servedMounts } from "../../lib/os/mount-presence.ts";
import { isWeirMount, mountAt, pathInTable } from "../../lib/os/mount-table.ts";
import { askMaster, isDown } from "../../rpc/leader-discovery/ask-master.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { MasterConnection } from "../../rpc/leader-discovery/master-connection.ts";
import {
  failedMaster,
  degradedMounts,
  isWarning,
  newProblem,
  type Problem,
} from "../../rpc/protocol/problems.ts";
import { toText } from "../path-names.ts";
import { findExpiringCertificates } from "./expiring-certificates.ts";
import { messageAt } from "../path-errors.ts";

const masterTimeoutMs = 1000;
const mountTimeoutMs = 3000;
const certificateTimeoutMs = 2000;

export interface Health {
  /** Conditions that need an operator. */
  readonly problems: Problem[];
  /** Conditions that only slow the cluster down. */
  readonly warnings: Problem[];
}

/**
 * Returns the cluster's problems and warnings. Paths are decoded as UTF-8. If no leader responds
 * within `deadlineMs`, the first problem is `noQuorum` or `unresponsiveMaster`. With `thorough`,
 * every UFS is tested first, so the deadline must exceed `ufsTestTimeoutMs`.
 */
export async function checkHealth(
  masters: MasterConnection,
  config: Config,
  deadlineMs = 5000,
  { thorough = false } = {},
): Promise<Health> {
  const [ofLeader, ofMount, ofCertificates] = await Promise.all([
    askLeader(masters, config, { deadlineMs, thorough }),
    checkOwnMount(config),
    findExpiringCertificates(masters, Math.min(deadlineMs, certificateTimeoutMs)),
  ]);
  // The leader knows of this machine's mount too, unless that runs with an ordinary user's token.
  const isNew = ({ kind }: Problem) => ofLeader.every((each) => each.kind !== kind);
  const all = [...ofLeader, ...ofMount.filter(isNew), ...ofCertificates];
  return { problems: all.filter((each) => !isWarning(each)), warnings: all.filter(isWarning) };
}

async function askLeader(
  masters: MasterConnection,
  config: Config,
  { deadlineMs, thorough }: { deadlineMs: number; thorough: boolean },
): Promise<Problem[]> {
  try {
    const options = { deadlineMs, idempotent: true, failsFast: true };
    const { problems } = await masters.call(masterApi.problems, { thorough }, options);
    return problems.map((problem) => ({
      ...problem,
      message: messageAt(problem.message),
      examples: problem.examples.map(({ path, detail }) => ({
        path: toText(path),
        detail: messageAt(detail),
      })),
    }));
  } catch (error) {
    if (!hasCode(error, "Unavailable", "DeadlineExceeded", "NotLeader")) throw error;
    return explainSilence(masters, config);
  }
}

const isFullDisk = ({ kind }: Problem) => kind === "fullDisk";

/** Queries each master directly to find out why no leader has responded. */
async function explainSilence(masters: MasterConnection, config: Config): Promise<Problem[]> {
  const reports = await Promise.all(
    masters.each.map(async (master, i) => {
      const [status, own] = await Promise.all([
        askMaster(master, masterApi.status, { exact: false }, masterTimeoutMs),
        askMaster(master, masterApi.ownProblems, {}, masterTimeoutMs),
      ]);
      const failure = { error: own, isDown: isDown(own) };
      return {
        isDown: isDown(own),
        isEmpty: status instanceof Error ? undefined : status.nodeId === "",
        knowsLeader: status instanceof Error ? undefined : status.leader !== undefined,
        problems:
          own instanceof Error
            ? [failedMaster(config.masters[i]!.name, master.address, failure)]
            : own.problems,
      };
    }),
  );
  const downCount = reports.filter((each) => each.isDown).length;
  const details = reports.flatMap(({ problems }) => problems);
  const emptyCount = reports.filter((each) => each.isEmpty).length;
  if (emptyCount > 0 && reports.every((each) => each.isEmpty !== false)) {
    const message = "The cluster is uninitialized: the masters that respond have no data";
    return [newProblem({ kind: "noQuorum", message, hint: uninitializedHint }), ...details];
  }
  if (2 * emptyCount >= reports.length) {
    const message = "No leader answers: a majority of the masters has no data";
    const hint =
      "After a restore, add them with weir host start on joined hosts, or else weir cluster add. If they lost their disks, run weir backup restore";
    return [newProblem({ kind: "noQuorum", message, hint }), ...details];
  }
  if (2 * downCount >= reports.length) {
    const message = "No leader answers: a majority of the masters is down";
    const hint =
      "Start the missing masters: weir host start on joined hosts, or else weir master. For a local cluster, run weir start";
    const noQuorum = newProblem({ kind: "noQuorum", message, hint });
    return downCount === reports.length ? [noQuorum] : [noQuorum, ...details];
  }
  const fullCount = reports.filter((each) => each.problems.some(isFullDisk)).length;
  if (2 * (downCount + fullCount) >= reports.length) {
    const message =
      "No leader answers: a new one must write to a majority of the masters, and too many have a full disk";
    const hint = "Free space on the disks below. Calls wait meanwhile, and then go on";
    return [newProblem({ kind: "noQuorum", message, hint }), ...details];
  }
  const hint = "Check the load of the masters' machines and their network. Calls wait meanwhile";
  const opinions = reports.flatMap(({ knowsLeader }) => knowsLeader ?? []);
  if (opinions.length > 0 && !opinions.includes(true)) {
    const message = "No leader answers: the masters that respond have not elected one";
    return [newProblem({ kind: "noQuorum", message, hint }), ...details];
  }
  const message = "No leader has answered in time. The masters may only be slow";
  return [newProblem({ kind: "unresponsiveMaster", message, hint }), ...details];
}

/**
 * Reports a problem if the configured FUSE mount does not respond or is degraded. Other mount points
 * are not checked, because they may belong to another cluster.
 */
async function checkOwnMount({ fuse: { mountPoint } }: Config): Promise<Problem[]> {
  const mounted = mountAt(await pathInTable(mountPoint));
  if (mounted === undefined || !isWeirMount(mounted)) return [];
  const report = (kind: Problem["kind"], state: string, hint: string) => [
    newProblem({ kind, message: `The FUSE mount at "${mountPoint}" ${state}`, hint }),
  ];
  const unresponsive = (hint: string) =>
    report("unresponsiveMount", "does not respond", `Check this machine's load. ${hint}`);
  // Query the FUSE process directly if possible. A system call on the mount also waits for the
  // masters, so a master outage would make a healthy mount look dead.
  const pid = (await servedMounts([mounted])).get(mounted.device);
  if (pid !== undefined) {
    const presence = await askAboutMount(mounted.device, pid, mountTimeoutMs);
    if (presence?.isFallback)
      return [degradedMounts([{ path: mountPoint, detail: "on this machine" }])];
    if (presence !== undefined) return [];
    return unresponsive(`If it stays so, end its process, which is then replaced: kill -9 ${pid}`);
  }
  const state = await probeMount(mountPoint);
  if (state === "running") return [];
  if (state === "unresponsive") return unresponsive("It may also be waiting for the masters");
  const hint = "Run weir fuse unmount, then weir fuse mount";
  return report("deadMount", "is dead: no process serves it", hint);
}
