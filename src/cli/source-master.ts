/** Chooses the master for a backup or fsck, preferring a follower to spare the leader. */
import type { Config } from "../lib/config/config.ts";
import { WeirError } from "../lib/errors.ts";
import { type MasterView, viewCluster } from "../client/monitoring/cluster-view.ts";
import { RpcClient } from "../rpc/tcp/client.ts";
import { silentLogger } from "../lib/logger.ts";
import { loadCredentials } from "../security/tls/credentials.ts";

/** A follower counts as up to date if it lags by at most this many entries. */
const freshEntries = 1000;

/**
 * Runs `use` with a connection to the master named `from`. Without a name, it picks an up-to-date
 * follower, or else the leader.
 */
export async function withSourceMaster<T>(
  config: Config,
  from: string | undefined,
  use: (client: RpcClient) => Promise<T>,
): Promise<T> {
  const named = config.masters.find((master) => master.name === from);
  if (from !== undefined && named === undefined) {
    const known = config.masters.map((master) => master.name).join(", ");
    throw new WeirError(
      "InvalidArgument",
      `Cannot use the master "${from}": unknown name, expected one of ${known}`,
    );
  }
  const chosen = named?.name ?? bestSource((await viewCluster(config)).masters)?.name;
  const found = config.masters.find((master) => master.name === chosen);
  if (found === undefined) {
    throw new WeirError("Unavailable", "No master responds; see weir status");
  }
  const client = new RpcClient({
    host: found.host,
    port: found.rpcPort,
    logger: silentLogger,
    credentials: loadCredentials(config, "admin"),
  });
  return await use(client).finally(() => client.close());
}

/** Returns an up-to-date follower if there is one, otherwise the leader. */
export function bestSource(masters: readonly MasterView[]): MasterView | undefined {
  const answering = masters.filter((master) => master.appliedIndex !== undefined);
  const furthest = Math.max(...answering.map((master) => master.appliedIndex!));
  const fresh = answering.filter((master) => master.appliedIndex! >= furthest - freshEntries);
  return fresh.find((master) => master.role !== "leader") ?? fresh[0];
}
