/** Limits the number of backups in a directory. */
import { readdir, rm } from "node:fs/promises";
import { basename, dirname, join } from "node:path";
import { listBackups, type VerifiedBackup } from "./read.ts";

/** Returns the file name for a backup that is taken at `time`. */
export function timestampedName(clusterName: string, time: Date): string {
  return `${clusterName}-${time.toISOString().replace(/[-:]|\.\d+/g, "")}.weirbackup`;
}

/**
 * Deletes the oldest backups in the directory of `latest` until `keep` remain, and deletes partial
 * files that interrupted backups left. Considers only complete backups with a timestamped name and
 * the same cluster id, so that a cluster that was recreated empty by accident cannot displace the
 * backups of its predecessor.
 */
export async function pruneBackups(latest: VerifiedBackup, keep: number): Promise<void> {
  const { clusterId, clusterName } = latest.header;
  const directory = dirname(latest.path);
  const isEarlier = (name: string) =>
    name < basename(latest.path) &&
    name.replace(/-\d{8}T\d{6}Z\.weirbackup(\.partial)?$/, "") === clusterName;
  const complete = (await listBackups(directory))
    .filter(({ header, damage }) => header?.clusterId === clusterId && damage === undefined)
    .map(({ path }) => basename(path))
    .filter(isEarlier);
  const partial = (await readdir(directory)).filter((name) => name.endsWith(".partial"));
  for (const name of [...complete.reverse().slice(keep - 1), ...partial.filter(isEarlier)]) {
    await rm(join(directory, name), { force: true });
  }
}
