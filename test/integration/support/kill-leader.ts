/** Forces a leader failover in tests. */
import type { LocalCluster } from "../../support/local-cluster.ts";
import { weirJson } from "./weir-command.ts";

/** Kills the leader, and resolves once it has restarted. */
export async function killLeader(cluster: LocalCluster): Promise<void> {
  const { members } = await weirJson<{
    members: readonly { readonly name: string; readonly isLeader: boolean }[];
  }>(cluster.configPath, "cluster", "members");
  const { name } = members.find(({ isLeader }) => isLeader)!;
  const leader = cluster.masters.find((master) => master.name === name)!;
  await leader.kill();
  leader.start();
  await leader.ready();
}
