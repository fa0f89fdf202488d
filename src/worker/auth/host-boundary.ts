import type { Config } from "../../lib/config/config.ts";
import type { HostBoundary } from "../../ufs/local/boundary.ts";
import { parseUfsUri } from "../../lib/ufs-uri.ts";
import { secretPaths } from "../../security/tls/credentials.ts";

/**
 * Returns which host directories this worker's `file://` mounts may expose, or undefined in an
 * insecure cluster, where they may expose any.
 */
export function hostBoundaryOf(config: Config): HostBoundary | undefined {
  const { master, worker, security } = config;
  if (security.insecure) return undefined;
  const root = parseUfsUri(master.rootUri);
  return {
    roots: [...worker.localRoots, ...("directory" in root ? [root.directory.toString()] : [])],
    // Hide the worker's private files explicitly. File modes would not protect them from a Weir
    // user who has the same uid as the worker.
    hidden: privatePathsOf(config),
  };
}

/** Returns the host paths that neither `file://` mounts nor sandboxed jobs may see. */
export function privatePathsOf({ master, worker, security }: Config): string[] {
  const { certsDir, caFile, certFile, keyFile, secretFile, tokenFile, audit } = security;
  return [
    ...["/proc", "/sys", "/etc/weir", certsDir, caFile, certFile, keyFile, secretFile, tokenFile],
    secretPaths(security).retired,
    ...[audit.directory, master.dataDir, worker.dataDir, worker.scratchDir, ...worker.hiddenPaths],
    ...worker.tiers.flatMap((tier) => tier.directories),
  ].filter((path) => path !== undefined);
}
