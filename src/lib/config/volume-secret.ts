/** The Kubernetes Secret that tells the CSI driver how to reach a cluster, and as which user. */
import type { Config } from "./config.ts";

export const volumeSecretKeys = ["token", "ca.crt", "clusterName", "masters"] as const;

/** `masters` lists HOST:PORT, separated by commas. */
export type VolumeSecret = Record<(typeof volumeSecretKeys)[number], string>;

/** Returns the values of a volume's Secret as text. `ca` is the content of `ca.crt`. */
export function volumeSecretData(source: {
  readonly config: Pick<Config, "clusterName" | "masters">;
  readonly token: string;
  readonly ca: string;
}): VolumeSecret {
  const { clusterName, masters } = source.config;
  const addresses = masters.map(
    ({ host, rpcPort }) => `${host.includes(":") ? `[${host}]` : host}:${rpcPort}`,
  );
  return {
    token: source.token,
    "ca.crt": source.ca,
    clusterName,
    masters: addresses.join(),
  };
}
