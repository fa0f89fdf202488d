/** The checks that contact the cluster. Every call has a deadline, and none opens a session. */
import pMap from "p-map";
import {
  type ClusterView,
  slowMasterMs,
  viewThrough,
} from "../../client/monitoring/cluster-view.ts";
import { checkNats } from "../../client/monitoring/nats-check.ts";
import { checkHealth } from "../../client/monitoring/problems.ts";
import { isRefusal, type ListedProcess } from "../../client/monitoring/process-list.ts";
import { Processes } from "../../client/monitoring/processes.ts";
import type { Config } from "../../lib/config/config.ts";
import type { MasterConnection } from "../../rpc/leader-discovery/master-connection.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import { type Problem, ufsTestTimeoutMs } from "../../rpc/protocol/problems.ts";
import { dayMs } from "../../security/tls/certificates.ts";
import { countOf } from "../format/output.ts";
import { checkProcesses, type Inspected } from "./process-checks.ts";
import type { Results } from "./report.ts";

export interface Cluster {
  readonly config: Config;
  readonly masters: MasterConnection;
}

const deadlineMs = 3000;
const outageDeadlineMs = 1000;

/**
 * Runs the checks, and returns whether any master responded.
 * @throws WeirError `Unauthenticated` if the masters refuse the credential
 */
export async function checkCluster(results: Results, cluster: Cluster): Promise<boolean> {
  const { masters, config } = cluster;
  const view = await viewThrough(masters, config, deadlineMs, { isPatient: true });
  const responding = masters.each.filter((_, i) => view.masters[i]!.error === undefined);
  if (responding.length === 0) {
    results.done("masters", `tried ${masters.each.map(({ address }) => address).join(", ")}`);
    await checkProblems(results, cluster, view);
    results.skipReason = "no master responds";
    return false;
  }
  // Send later calls to a responsive master first, so that they do not each wait for a hung one.
  masters.noteLeader(responding[0]!);
  const leader = view.leader === undefined ? "" : `, ${view.leader} leads`;
  results.done("masters", `${responding.length} of ${view.masters.length} respond${leader}`);
  const [hasQuorum] = await Promise.all([
    checkProblems(results, cluster, view),
    checkIdentity(results, cluster),
    checkNatsServers(results, cluster),
    inspectProcesses(results, cluster),
  ]);
  results.skipReason = hasQuorum ? "needs an admin's credential" : "no leader responds";
  return true;
}

/** Adds the problems that `weir status` lists. Returns whether the leader responded. */
async function checkProblems(results: Results, { masters, config }: Cluster, view: ClusterView) {
  const limits = {
    deadlineMs: view.leader === undefined ? deadlineMs : slowMasterMs,
    idempotent: true,
  };
  // A linearizable read succeeds only if the masters have a quorum. Run the slow UFS access tests
  // only in that case.
  const confirm = () => masters.call(masterApi.workers, { consistency: "linearizable" }, limits);
  const isUp = view.masters.some(({ error }) => error === undefined);
  const thorough = isUp && (await confirm().catch(() => undefined)) !== undefined;
  const limitMs = thorough ? slowMasterMs + ufsTestTimeoutMs : outageDeadlineMs;
  const { problems, warnings } = await checkHealth(masters, config, limitMs, { thorough });
  for (const each of [...problems, ...warnings]) {
    // `checkFuseMounts` reports the FUSE mounts.
    if (each.kind !== "deadMount" && each.kind !== "unresponsiveMount") results.problem(each);
  }
  const isSecure = masters.credentials !== undefined;
  results.done(
    "certificates",
    isSecure ? "the CA, this client and the running servers" : "not used",
  );
  const has = (wanted: Problem["kind"]) => problems.some(({ kind }) => kind === wanted);
  if (has("noQuorum") || (!thorough && has("unresponsiveMaster"))) return false;

  for (const { name, address, error } of view.masters) {
    const isKnown = problems.some(({ message }) => message.startsWith(`Master ${name} `));
    if (error === undefined || isKnown) continue;
    const message = `Master ${name} at ${address} does not answer this machine (${error})`;
    results.error(
      "masters",
      message,
      'Check its load and the firewall, and compare "masters" with weir cluster members',
    );
  }
  const { workers } = await masters.call(masterApi.workers, { consistency: "stale" }, limits);
  const { mounts } = await masters.call(masterApi.mounts, {}, limits);
  const live = workers.filter(({ state }) => state !== "lost").length;
  results.done("workers", `${live} of ${workers.length} live`);
  results.done("data", "lost files, write-back and conflicts");
  if (live > 0) results.done("ufs", `access to ${countOf(mounts.length, "mount")}`);
  else results.skip("ufs", "no worker is live");
  return true;
}

async function checkIdentity(results: Results, { masters }: Cluster): Promise<void> {
  const identity = await masters.call(
    masterApi.whoami,
    {},
    { deadlineMs: slowMasterMs, idempotent: true },
  );
  const { kind, name, role, expiresAtMs = Infinity } = identity;
  results.done(
    "credentials",
    kind === "insecure" ? "not used" : `${kind} of ${name}, role ${role}`,
  );
  if (kind !== "token" || expiresAtMs - Date.now() > dayMs) return;
  const message = `Your token expires on ${new Date(expiresAtMs).toUTCString()}`;
  results.warn("credentials", message, `Ask an admin for a new one: weir token create ${name}`);
}

/** Logs in at the NATS server of each worker that is not already reported as a problem. */
async function checkNatsServers(results: Results, { masters }: Cluster): Promise<void> {
  const limits = { deadlineMs: slowMasterMs, idempotent: true };
  const { workers } = await masters.call(masterApi.workers, { consistency: "stale" }, limits);
  const servers = new Map(
    workers
      .filter((each) => each.state === "live" && !each.isSuspect && each.natsProblem === undefined)
      .flatMap(({ id, nats }) => (nats === undefined ? [] : [[nats.url, { id, nats }] as const])),
  );
  await pMap(
    servers.values(),
    ({ id, nats }) =>
      checkNats(masters, nats, deadlineMs).catch((error: unknown) => {
        const hint = `Check the log of worker ${id}, its worker.nats settings, and the firewall`;
        results.failed("nats", error, hint);
      }),
    { concurrency: 64 },
  );
  results.done("nats", countOf(servers.size, "server"));
}

async function inspectProcesses(results: Results, { masters, config }: Cluster): Promise<void> {
  const processes = new Processes(masters, config);
  const listed = await processes.list(deadlineMs);
  checkMembers(
    results,
    config,
    listed.filter(({ kind }) => kind === "master"),
  );
  // Only admins may inspect processes. Do not try as another user, because each attempt would
  // appear in the audit log as a denial.
  if ((masters.credentials?.user?.role ?? "admin") !== "admin") return;
  const inspect = async (each: ListedProcess): Promise<Inspected[]> => {
    try {
      // Fetch the settings first to open the connection. Connection set-up time would otherwise
      // distort the clock skew that `info` measures.
      const settings = await processes.config(each);
      return [{ ...each, settings, info: await processes.info(each) }];
    } catch (error) {
      if (isRefusal(error)) return [];
      const check = (
        { master: "masters", worker: "workers", gateway: "gateways", mount: "mounts" } as const
      )[each.kind];
      const hint = `Check that it runs, and that this machine can reach ${each.rpcAddress}`;
      results.warn(check, (error as Error).message, hint);
      return [];
    }
  };
  const running = listed.filter(({ isUp }) => isUp);
  const inspected = (await pMap(running, inspect, { concurrency: 64 })).flat();
  if (inspected.length === 0) return;
  checkProcesses(results, inspected);
  const gateways = listed.filter(({ kind }) => kind === "gateway");
  for (const { address } of gateways.filter(({ isUp }) => !isUp)) {
    results.warn(
      "gateways",
      `The gateway at ${address} does not respond`,
      "Check its machine's load and network",
    );
  }
  results.done("gateways", gateways.map(({ address }) => address).join(", ") || "none");
}

function checkMembers(results: Results, config: Config, members: readonly ListedProcess[]): void {
  for (const { id, address } of members) {
    if (config.masters.some(({ name }) => name === id)) continue;
    const message = `Master ${id} at ${address} is missing from the configuration`;
    results.warn("configuration", message, 'Add it to "masters"');
  }
  if (members.length % 2 === 0) {
    const message = `${members.length} masters tolerate no more failures than ${members.length - 1}`;
    results.warn("masters", message, "Use an odd number: weir cluster add, or weir cluster remove");
  }
}
