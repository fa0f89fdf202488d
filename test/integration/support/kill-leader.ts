/** Forces a leader failover in tests. */
import type { ControlledProcess, LocalCluster } from "../../support/local-cluster.ts";
import { weirJson } from "./weir-command.ts";

/** Returns the process of the current leader. */
export async function leaderOf(cluster: LocalCluster): Promise<ControlledProcess> {
  const { members } = await weirJson<{
    members: readonly { readonly name: string; readonly isLeader: boolean }[];
  }>(cluster.configPath, "cluster", "members");
  const { name } = members.find(({ isLeader }) => isLeader)!;
  return cluster.masters.find((master) => master.name === name)!;
}

/** Kills the leader, and resolves once it has restarted. */
export async function killLeader(cluster: LocalCluster): Promise<void> {
  const leader = await leaderOf(cluster);
  await leader.kill();
  leader.start();
  await leader.ready();
}
