import type { Config } from "../lib/config/config.ts";
import type { HostBoundary } from "../ufs/local/boundary.ts";
import { parseUfsUri } from "../ufs/uri.ts";

/** Returns the limits of this worker's `file://` mounts. An insecure worker has none. */
export function hostBoundaryOf({ master, worker, security }: Config): HostBoundary | undefined {
  if (security.insecure) return undefined;
  const root = parseUfsUri(master.rootUri);
  const { certsDir, caFile, certFile, keyFile, secretFile, tokenFile, audit } = security;
  return {
    roots: [...worker.localRoots, ...(root.scheme === "file" ? [root.directory.toString()] : [])],
    // File modes are not enough here: a Weir user may have the same uid as the worker.
    hidden: [
      ...["/proc", "/sys", certsDir, caFile, certFile, keyFile, secretFile, tokenFile],
      ...[audit.directory, master.dataDir, worker.scratchDir, ...worker.hiddenPaths],
      ...worker.tiers.flatMap((tier) => tier.directories),
    ].filter((path) => path !== undefined),
  };
}
