/** Finds the addresses at which a cluster serves HTTP. */
import { hostname } from "node:os";
import { listProcesses } from "../client/monitoring/process-list.ts";
import type { Config } from "../lib/config/config.ts";
import type { MasterConnection } from "../rpc/leader-discovery/master-connection.ts";

export interface Addresses {
  /** The base URL for each protocol. They are absent if no gateway is known. */
  readonly endpoints: { readonly http: string | undefined; readonly s3: string | undefined };
  /** All running gateways. */
  readonly gateways: readonly {
    id: string;
    host: string;
    url: string;
    s3Url?: string | undefined;
  }[];
  /** The base URL of each running process's /metrics, /livez and /readyz, by process id. */
  readonly metrics: Readonly<Record<string, string | undefined>>;
}

/**
 * Returns the URLs of the cluster's gateways and metrics servers, even without a quorum. The main
 * URL is `gateway.publicUrl` if set, and otherwise preferably that of a gateway on this host.
 */
export async function addressesOf(masters: MasterConnection, config: Config): Promise<Addresses> {
  const running = (await listProcesses(masters, config, 1000)).filter(({ isUp }) => isUp);
  const gateways = running
    .filter(({ kind }) => kind === "gateway")
    .map(({ id, host, address, s3Url }) => ({ id, host, url: address, s3Url }));
  // Skip gateways that listen on another host's loopback address, which is unreachable from here.
  const reachable =
    gateways.find(({ host }) => host === hostname()) ??
    gateways.find(({ url }) => !/\/\/(127\.|localhost:|\[::1\])/.test(url));
  return {
    endpoints: {
      http: config.gateway.publicUrl?.replace(/\/+$/, "") ?? reachable?.url,
      s3: config.gateway.s3PublicUrl?.replace(/\/+$/, "") ?? reachable?.s3Url,
    },
    gateways,
    metrics: Object.fromEntries(running.map(({ id, metricsUrl }) => [id, metricsUrl])),
  };
}
