/** Classifies the cluster's warnings. */

/** Returns whether a warning means that the cluster is slow. A wrong clock, for one, does not. */
export function isSlowdown({ kind }: { readonly kind: string }): boolean {
  return kind === "starvedMaster" || kind === "starvedWorker";
}
