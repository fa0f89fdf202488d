/**
 * Finds masters whose data is from before a restore. They can elect a leader of their own, and each
 * of the two clusters then sees only that the other's masters do not follow it.
 */
import type { Config } from "../../lib/config/config.ts";
import { WeirError } from "../../lib/errors.ts";
import type { MasterConnection } from "../../rpc/leader-discovery/master-connection.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import { newProblem, type Problem } from "../../rpc/protocol/problems.ts";
import { ClusterPin } from "../../rpc/tcp/cluster-pin.ts";
import { type Credentials, loadCredentials } from "../../security/tls/credentials.ts";
import { listHosts } from "../admin/hosts.ts";
import { type ClusterView, connectWith, statusOf } from "./cluster-view.ts";

type MasterAddress = Pick<Config["masters"][number], "name" | "host" | "rpcPort">;

const deadlineMs = 2000;
/** Long enough for masters that were started at the same time to elect a leader. */
const electionDeadlineMs = 10_000;

export interface MasterOrigin {
  readonly name: string;
  /** Empty if the master has no data. */
  readonly clusterId: string;
  readonly appliedIndex: number;
  readonly isLeader: boolean;
  /** The log index of the latest restore. 0 without one, or if the master has no leader. */
  readonly restoredAt: number;
}

/** Returns the answers of the masters that respond, whichever history each of them has. */
export async function askOrigins(
  masters: readonly MasterAddress[],
  credentials: Credentials | undefined,
): Promise<MasterOrigin[]> {
  const answers = masters.map(async ({ name, host, rpcPort: port }) => {
    // With a shared pin, the first master to answer would exclude those of the other history.
    const pin = new ClusterPin();
    const status = await statusOf({ host, port, credentials, pin }, deadlineMs);
    if (status === undefined) return [];
    const { clusterId, appliedIndex, role } = status;
    const restoredAt = pin.bookmark?.restoredAt ?? 0;
    return [{ name, clusterId, appliedIndex, isLeader: role === "leader", restoredAt }];
  });
  return (await Promise.all(answers)).flat();
}

/**
 * Returns a master that has the cluster's latest restore, if `master` lacks it. A restore continues
 * above all earlier log indexes, and masters that are added later start from a snapshot beyond it.
 */
function restoredAfter(
  master: Pick<MasterOrigin, "clusterId" | "appliedIndex">,
  others: readonly MasterOrigin[],
): MasterOrigin | undefined {
  return others
    .filter((each) => each.clusterId === master.clusterId && each.restoredAt > master.appliedIndex)
    .sort((a, b) => b.restoredAt - a.restoredAt)[0];
}

/**
 * Checks a master that has just started. It must exit before it elects a leader with other old ones.
 * @throws WeirError `WrongCluster` if its data is from before a restore that another master has
 */
export async function requireLatestRestore(config: Config, name: string): Promise<void> {
  if (config.masters.length === 1) return;
  const origins = await askOrigins(config.masters, loadCredentials(config, "master"));
  const own = origins.find((each) => each.name === name);
  const restored = own && restoredAfter(own, origins);
  if (restored === undefined) return;
  throw new WeirError(
    "WrongCluster",
    `Cannot start master "${name}": master "${restored.name}" has a restored backup, and this one's data is older. ` +
      `Hint: on a joined host, run weir host stop, move "${config.master.dataDir}" away, and run weir host start. ` +
      "Elsewhere, move it away, and run weir master and weir cluster add",
  );
}

/** Returns whether the masters of the Raft group `clusterId` have a leader that serves calls. */
export async function hasLeader(config: Config, clusterId: string): Promise<boolean> {
  const connection = connectWith(config, loadCredentials(config, "master"));
  const options = { deadlineMs: electionDeadlineMs, idempotent: true };
  const reply = await connection
    .call(masterApi.clusterMembers, {}, options)
    .catch(() => undefined)
    .finally(() => connection.close());
  return reply?.clusterId === clusterId;
}

/** Reports outdated masters. It asks nothing of a cluster that is whole and was never restored. */
export async function checkOutdatedMasters(
  connection: MasterConnection,
  config: Config,
  view: ClusterView,
): Promise<Problem | undefined> {
  const isRestored = (connection.pin.bookmark?.restoredAt ?? 0) > 0;
  const hasRefusal = view.masters.some(({ role, error }) => error !== undefined && role !== "down");
  if (!isRestored && !hasRefusal) return undefined;
  const former =
    isRestored && view.leader !== undefined ? await formerMasters(connection, config) : [];
  const origins = await askOrigins([...config.masters, ...former], connection.credentials);
  const outdated = origins.filter((each) => restoredAfter(each, origins) !== undefined);
  if (outdated.length === 0) return undefined;
  const restored = restoredAfter(outdated[0]!, origins)!.name;
  const names = outdated.map(({ name }) => name).join(", ");
  return newProblem({
    kind: "wrongCluster",
    count: outdated.length,
    message: `Master ${restored} has a restored backup, but older data is still in use on ${names}`,
    hint:
      `Stop ${names} now: two clusters can destroy each other's files. Move the old master.dataDir ` +
      "away. Then run weir host start on a joined host, or else weir master and weir cluster add",
  });
}

/**
 * Returns the hosts that have joined as masters, but that the configuration lacks: after a restore,
 * it lists only the new members. The cluster does not record their ports, so this assumes its own.
 */
async function formerMasters(
  connection: MasterConnection,
  config: Config,
): Promise<MasterAddress[]> {
  const { rpcPort } = config.masters[0]!;
  const reply = await listHosts(connection).catch(() => undefined);
  const isListed = ({ name, host }: MasterAddress) =>
    config.masters.some(
      (each) => each.name === name || (each.host === host && each.rpcPort === rpcPort),
    );
  return (reply?.hosts ?? [])
    .filter(({ keys }) => keys.some(({ role }) => role === "master"))
    .map(({ name, address }) => ({ name, host: address, rpcPort }))
    .filter((each) => !isListed(each));
}
