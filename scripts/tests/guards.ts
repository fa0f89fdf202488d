/**
 * The files that every CI run has because of what they guard, whatever their suite and duration.
 * Each entry is a prefix of paths below `test/`. Files of the required suites need no entry.
 */
export const guards: Readonly<Record<string, readonly string[]>> = {
  durability: [
    "integration/cluster/backup.",
    "integration/cluster/fsck.",
    "integration/data/disk-damage.",
    "integration/data/durability.",
    "integration/data/full-disk.",
    "integration/data/held-versions.",
    "integration/data/large-writes.",
    "integration/data/small-commits.",
    "integration/gateway/power-loss.",
    "integration/lineage/history-safety.",
  ],
  identity: [
    "integration/cluster/identity.",
    "integration/cluster/init.",
    "integration/cluster/worker-secret.",
  ],
  rights: [
    "integration/gateway/s3/access-keys.",
    "integration/lineage/users.",
    "integration/security/revocation.",
    "integration/ufs/host-directories.",
  ],
  formats: ["compat/", "integration/cluster/skipped-entries."],
};

/** Returns what a file guards, if anything. The path is relative to the repository. */
export function guardedBy(file: string): string | undefined {
  return Object.keys(guards).find((subject) =>
    guards[subject]!.some((prefix) => file.startsWith(`test/${prefix}`)),
  );
}
