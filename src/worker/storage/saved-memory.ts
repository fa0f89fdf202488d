/**
 * Saves to disk, and restores, the parts of a worker's memory tiers that must survive a reboot: the
 * worker's id if it has no disk tier, and dirty block files that fit in no disk tier at shutdown.
 */
import { existsSync } from "node:fs";
import { copyFile, lstat, mkdir, readdir, readFile, rename, rm } from "node:fs/promises";
import { basename, dirname, join } from "node:path";
import { WeirError } from "../../lib/errors.ts";
import type { BlockFile, Tier } from "../block-files/block-file.ts";
import { isPackName } from "../../blocks/pack-slots.ts";
import { sidecarsOf } from "../block-files/sidecar-files.ts";
import type { TierDirectory } from "../tiers/directory.ts";
import { checkFormatOf } from "../tiers/stored-format.ts";
import { syncPath } from "../../lib/os/file-io.ts";

/**
 * Copies the worker's id file to `stateDir` if all its tiers are in memory, so that the id survives
 * a reboot.
 * @throws WeirError `ConfigInvalid` if it cannot, because dirty data cannot be saved there either
 */
export async function saveIdentity(tiers: readonly Tier[], stateDir: string): Promise<void> {
  if (tiers.some(({ medium }) => medium !== "MEM")) return;
  const [file, saved] = [join(tiers[0]!.directories[0]!.path, "uuid"), join(stateDir, "uuid")];
  // A full disk must not prevent a restart, because the memory tier may hold dirty data.
  if (existsSync(saved) && (await readFile(saved)).equals(await readFile(file))) return;
  try {
    await makePrivate(stateDir);
    await copyWhole(file, stateDir);
    await syncPath(stateDir);
  } catch (cause) {
    throw new WeirError(
      "ConfigInvalid",
      `Cannot save the worker's identity: ${(cause as Error).message}. ` +
        "Hint: set worker.dataDir to a writable directory on a disk, or add a disk tier",
      { cause },
    );
  }
}

/** Copies block files from memory to `stateDir`. They must have no writers. */
export async function saveBlockFiles(
  blockFiles: readonly BlockFile[],
  stateDir: string,
): Promise<void> {
  await makePrivate(stateDir);
  const target = join(stateDir, "block-files");
  await mkdir(target, { recursive: true });
  // Save the cluster id too, because block file names are unique only within a cluster.
  for (const name of ["cluster", "format"]) {
    const file = join(blockFiles[0]!.directory.path, name);
    if (existsSync(file)) await copyWhole(file, stateDir);
  }
  const filesOf = ({ path, record }: BlockFile) => (record ? [path] : [path, sidecarsOf(path)[0]]);
  for (const file of new Set(blockFiles.flatMap(filesOf))) await copyWhole(file, target);
  for (const directory of [target, stateDir]) await syncPath(directory);
}

/**
 * Copies saved files back into the first tier, before the block store is opened. Returns whether
 * any block files were saved. If so, call `discardSavedBlockFiles` later, once the worker has
 * started far enough that a shutdown would save them again.
 */
export async function restoreSaved(tiers: readonly Tier[], stateDir: string): Promise<boolean> {
  const directories = tiers.flatMap((tier) => tier.directories);
  const isFailing = ({ path, failure }: TierDirectory) =>
    failure !== undefined && path === dirname(stateDir);
  if (directories.some(isFailing) || !existsSync(stateDir)) return false;
  await makePrivate(stateDir);
  const [target] = directories as [TierDirectory];
  for (const name of ["uuid", "cluster"]) {
    const saved = join(stateDir, name);
    if (existsSync(saved) && !existsSync(join(target.path, name)))
      await copyWhole(saved, target.path);
  }
  const source = join(stateDir, "block-files");
  if (!existsSync(source)) return false;
  await checkFormatOf(stateDir);
  // A block file's `.meta` file is copied after its data, both when saving and when restoring, so
  // its presence proves that the copy is complete.
  for (const name of await readdir(source)) {
    if (isPackName(name) && !directories.some((each) => existsSync(each.dataPath(name)))) {
      await copyWhole(join(source, name), target.blockFilesPath);
    }
    if (!name.endsWith(".meta") || existsSync(target.dataPath(name))) continue;
    for (const file of [basename(name, ".meta"), name]) {
      await copyWhole(join(source, file), target.blockFilesPath);
    }
  }
  await syncPath(target.blockFilesPath);
  return true;
}

export async function discardSavedBlockFiles(stateDir: string): Promise<void> {
  // Rename the directory before deleting it. An interrupted deletion could otherwise leave `.meta`
  // files without their data, which the next startup would try to restore.
  const discarded = join(stateDir, "discarded");
  await rm(discarded, { recursive: true, force: true });
  await rename(join(stateDir, "block-files"), discarded);
  await rm(discarded, { recursive: true });
  for (const name of ["cluster", "format"]) await rm(join(stateDir, name), { force: true });
}

async function makePrivate(directory: string): Promise<void> {
  await mkdir(dirname(directory), { recursive: true });
  await mkdir(directory, { recursive: true, mode: 0o700 });
  await syncPath(dirname(directory));
  if ((await lstat(directory)).uid === process.geteuid?.()) return;
  throw new WeirError("PermissionDenied", `Cannot use "${directory}": another user owns it`);
}

async function copyWhole(file: string, directory: string): Promise<void> {
  const target = join(directory, basename(file));
  await copyFile(file, `${target}.tmp`);
  await syncPath(`${target}.tmp`);
  await rename(`${target}.tmp`, target);
}
