/** Reads the state that an earlier `weir start` left, and checks that the next start can use it. */
import { existsSync, mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { hostname } from "node:os";
import { dirname, join } from "node:path";
import { type Config, loadConfig, parseConfigFile } from "../../lib/config/config.ts";
import { hasCode, WeirError } from "../../lib/errors.ts";
import { stateDirOf } from "../../lib/config/worker-state-dir.ts";
import type { Layout } from "../../lib/config/local-layout.ts";
import { readTextFile } from "../../lib/user-text.ts";
import { convertMasters, requireConvertible } from "../../master/convert-directory.ts";
import { checkTierFormats } from "../../worker/tiers/stored-format.ts";
import { safeList } from "./leftovers.ts";
import { workerDataDir, workerNames, workerTiers } from "./local-config.ts";
import { removeTree } from "./remove-tree.ts";
import type { ShutdownReport } from "./shutdown.ts";

/** The settings that describe stored data. The release of the last start may have had other ones. */
const storageSettings = [
  ["master", "rootUri"],
  ["worker", "blockSizeBytes"],
  ["worker", "tiers"],
  ["worker", "diskTimeoutMs"],
  ["security", "certsDir"],
] as const;

/**
 * Returns the `storageSettings` of the last start, if there was one, and the defaults of all others.
 * @throws WeirError `ConfigInvalid` if it is damaged, or the state was moved or copied here
 */
export function savedConfig(layout: Layout): Config | undefined {
  if (!existsSync(layout.config)) return undefined;
  const saved = parseConfigFile({ path: layout.config, text: readTextFile(layout.config) });
  const settings = storageSettings.map(([section, key]): [string, unknown] => [
    `${section}.${key}`,
    (saved[section] as Record<string, unknown> | undefined)?.[key],
  ]);
  const config = loadConfig({ name: `"${layout.config}"`, flags: Object.fromEntries(settings) });
  const { certsDir } = config.security;
  if (certsDir === layout.certs) return config;
  throw new WeirError(
    "ConfigInvalid",
    `Cannot use "${layout.state}": it was created as "${dirname(certsDir)}", and its metadata ` +
      "refers to files there. Move it back, or delete it with: weir destroy",
  );
}

/**
 * Checks the format of the masters' and workers' data without changing anything. The servers check
 * their own too, but by then the start has replaced the configuration and the record of the last stop.
 * @throws WeirError `NotSupported` if this build can neither read nor convert it
 */
export async function requireReadable(layout: Layout): Promise<void> {
  try {
    await requireConvertible(masterDirectories(layout));
    const saved = savedConfig(layout);
    if (saved === undefined) return;
    const storage = workerNames.map((name) => storageOf(layout, saved, name));
    const paths = storage.flatMap(({ memory, disk }) => [...memory, ...disk]);
    await checkTierFormats(paths, saved.worker.diskTimeoutMs);
  } catch (cause) {
    if (!hasCode(cause, "NotSupported")) throw cause;
    const message = `${cause.message}. Nothing in "${layout.state}" was changed; for a new cluster, start in another directory`;
    throw new WeirError("NotSupported", message, { cause });
  }
}

/**
 * Converts the masters' data if it has an old format. Each master could do that for itself, but only
 * together can they pass on the entries that one has applied and another has not.
 */
export async function convertState(
  layout: Layout,
  config: Config,
  onEvent: (line: string) => void,
): Promise<void> {
  await convertMasters(masterDirectories(layout), {
    segmentBytes: config.master.segmentBytes,
    onStart: (format) =>
      onEvent(
        `converting the metadata from format ${format}; the old build cannot use it afterwards`,
      ),
  });
}

function masterDirectories({ state }: Layout): string[] {
  const names = safeList(state).filter((name) => /^master-\d+$/.test(name));
  return names.map((name) => join(state, name));
}

/** @throws WeirError `ConfigInvalid` if `next` changes the block size or the root UFS */
export function requireCompatible(saved: Config, next: Config): void {
  const fixed = [
    ["worker.blockSizeBytes", saved.worker.blockSizeBytes, next.worker.blockSizeBytes],
    ["master.rootUri", saved.master.rootUri, next.master.rootUri],
  ] as const;
  for (const [key, was, is] of fixed) {
    if (was === is) continue;
    throw new WeirError(
      "ConfigInvalid",
      `Cannot change "${key}" of an existing cluster from ${was} to ${is}. ` +
        `Set it to ${was} in weir.yaml, or delete the cluster with: weir destroy`,
    );
  }
}

/**
 * Records whether the shutdown persisted all data or left some on the workers' disks, so that the
 * next start knows which tier directories it may delete. An undefined `report` clears the record.
 */
export function recordStop(layout: Layout, report: ShutdownReport | undefined): void {
  rmSync(lastStopPath(layout), { force: true });
  if (report?.isSafe !== true) return;
  try {
    writeFileSync(lastStopPath(layout), report.isPersisted ? "persisted" : "on disk");
  } catch {
    // Ignore the failure, such as a full disk. Without the record, the next start makes the safe
    // assumption that unpersisted data remains.
  }
}

/**
 * Applies a change of tier directories: copies each worker's identity file to its new directory,
 * and deletes the directories that are no longer configured.
 * @throws WeirError `ConfigInvalid` if a directory to be deleted may hold unpersisted data
 */
export function changeTiers(layout: Layout, saved: Config, next: Config): void {
  const path = lastStopPath(layout);
  const lastStop = existsSync(path) ? readTextFile(path) : undefined;
  const changes = workerNames.map((name) => {
    const [before, after] = [storageOf(layout, saved, name), storageOf(layout, next, name)];
    const dropped = (all: readonly string[]) =>
      all.filter((each) => !after.disk.includes(each) && !after.memory.includes(each));
    return { before, after, disk: dropped(before.disk), memory: dropped(before.memory) };
  });
  const dirty = changes
    .flatMap(({ disk, memory }) => (lastStop === "on disk" ? disk : [...disk, ...memory]))
    .find((directory) => lastStop !== "persisted" && hasBlockFiles(directory));
  if (dirty !== undefined) {
    throw new WeirError(
      "ConfigInvalid",
      `Cannot stop using "${dirty}": it may hold data that is not persisted. Start with the ` +
        `previous tiers (see ${layout.config}), run weir fs persist --wait / and weir stop, then change them`,
    );
  }
  for (const { before, after, disk, memory } of changes) {
    const [from, to] = [join(before.disk[0]!, "uuid"), join(after.disk[0]!, "uuid")];
    if (existsSync(from) && !existsSync(to)) {
      mkdirSync(dirname(to), { recursive: true });
      writeFileSync(to, readFileSync(from), { mode: 0o600, flush: true });
    }
    for (const directory of [...disk, ...memory]) removeTree(directory);
  }
}

/** Returns a worker's memory and disk directories. The worker's UUID file is in `disk[0]`. */
function storageOf(layout: Layout, config: Config, name: string) {
  const tiers = workerTiers(config, name);
  const directories = (isMemory: boolean) =>
    tiers.flatMap((tier) => ((tier.medium === "MEM") === isMemory ? tier.directories : []));
  const stateDir = stateDirOf({ tiers, dataDir: workerDataDir(layout, name) }, hostname());
  return { memory: directories(true), disk: [...directories(false), stateDir] };
}

function hasBlockFiles(directory: string): boolean {
  const blockFiles = join(directory, "block-files");
  return existsSync(blockFiles) && readdirSync(blockFiles).length > 0;
}

function lastStopPath(layout: Layout): string {
  return join(layout.state, "last-stop");
}
