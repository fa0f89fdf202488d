/** Sums up the problems of a worker's disks for its heartbeats and its status. */
import type { DiskTrouble } from "../../rpc/protocol/types/workers.ts";
import type { Tier } from "../block-files/block-file.ts";
import type { TrackedReplicas } from "./tracked-replicas.ts";
import type { ReplicaChecks } from "../block-files/replica-checks.ts";

interface Storage {
  readonly tiers: readonly Tier[];
  readonly checks: ReplicaChecks;
  readonly tracked: TrackedReplicas;
}

/** Returns undefined if there are none. */
export function diskTroubleOf({ tiers, checks, tracked }: Storage): DiskTrouble | undefined {
  const { damagedBlocks, repairedBlocks } = checks;
  const directories = tiers.flatMap((tier) => tier.directories);
  const full = directories.filter(({ isDiskFull }) => isDiskFull).map(({ path }) => path);
  const failing = directories.flatMap((directory) => {
    const { path, failure: reason, hangs } = directory;
    if (reason === undefined) return [];
    const entry = { path, reason, blockFiles: tracked.dirtyCountIn(directory) };
    return [hangs ? { ...entry, hangs } : entry];
  });
  const quarantined = directories
    .filter(({ quarantine }) => quarantine.bytes > 0)
    .map(({ quarantinePath: path, quarantine }) => ({ path, bytes: quarantine.bytes }));
  const troubledCount = failing.length + full.length + quarantined.length;
  if (damagedBlocks + troubledCount + tracked.unclaimed.size === 0) return undefined;
  let bytes = 0;
  for (const each of tracked.unclaimed.keys()) bytes += each.bytes;
  const unclaimed = { blockFiles: tracked.unclaimed.size, bytes };
  return {
    damagedBlocks,
    repairedBlocks,
    failing,
    ...(full.length > 0 && { full }),
    ...(unclaimed.blockFiles > 0 && { unclaimed }),
    ...(quarantined.length > 0 && { quarantined }),
  };
}
