/** `weir backup`: backs up a running cluster's metadata and restores it into a new cluster. */
import { existsSync, statSync } from "node:fs";
import { mkdir } from "node:fs/promises";
import { dirname, join, resolve } from "node:path";
import type { Command } from "commander";
import type { Config } from "../../../lib/config/config.ts";
import { WeirError } from "../../../lib/errors.ts";
import { sharedFilesPath } from "../../../security/joining/shared-files.ts";
import { silentLogger } from "../../../lib/logger.ts";
import { pruneBackups, timestampedName } from "../../../master/backup/prune.ts";
import { listBackups, verifyBackup } from "../../../master/backup/read.ts";
import { restoreBackup } from "../../../master/backup/restore.ts";
import { writeBackup } from "../../../master/backup/write.ts";
import { masterApi } from "../../../rpc/protocol/master-api.ts";
import { attempt } from "../../attempt.ts";
import { findConfig, readConfig } from "../../../lib/config/find-config.ts";
import { layoutOfConfig, restoredDataDir } from "../../start/restored.ts";
import { integerUpTo } from "../../format/units.ts";
import { withSourceMaster } from "../../source-master.ts";
import {
  type CliContext,
  type CommonOptions,
  configOf,
  outputOf,
  commandsBelow,
  addGroup,
} from "../../context.ts";
import { bytesText } from "../../../lib/bytes-text.ts";
import { printResult, countText, sheet, table } from "../../format/output.ts";
import { type Task, withProgress } from "../../progress/progress.ts";
import { askOrigins } from "../../../client/monitoring/outdated-masters.ts";
import { syncParents } from "../../../lib/os/file-io.ts";
import { loadCredentials } from "../../../security/tls/credentials.ts";
import { recordOfConfig } from "../../host/layout.ts";
import { viewCluster } from "../../../client/monitoring/cluster-view.ts";

interface CreateOptions extends CommonOptions {
  readonly from?: string;
  readonly force?: true;
  readonly keep?: number;
}

interface RestoreFlags extends CommonOptions {
  readonly dataDir?: string;
  readonly newSecret?: true;
  readonly keepTokens?: true;
  readonly force?: true;
  readonly name?: string;
}

export function registerBackup(program: Command, context: CliContext): void {
  const backup = addGroup(
    program,
    "backup",
    "Back up the metadata, or restore it into a new cluster",
    ["create /backups/", "ls /backups"],
  );
  const command = commandsBelow(backup);

  command(
    "create <target>",
    "Back up a running cluster's metadata to a file, or into a directory",
    ["create /backups/", "create before-upgrade.weirbackup --from master-2"],
  )
    .option("--from <master>", "Master to back up from (default: an up-to-date follower)")
    .option("--force", "Overwrite an existing file")
    .option(
      "--keep <count>",
      "Number of this cluster's timestamped backups to keep in the directory; older ones are deleted",
      integerUpTo(10_000),
    )
    .action(async (target: string, options: CreateOptions) => {
      const config = configOf(context, options);
      const path = targetPath(resolve(context.cwd, target), target, config, options);
      const { signal } = new AbortController();
      const total = async () => (await viewCluster(config)).inodes;
      const task = { label: "Backing up", unit: "inodes", total };
      const { header, end, bytes } = await attempt(["back up to", target], () =>
        withSourceMaster(config, options.from, async (client) => {
          const firstCreated = await mkdir(dirname(path), { recursive: true, mode: 0o700 });
          if (firstCreated !== undefined) await syncParents(dirname(path), firstCreated);
          return withProgress(context, options, task, (progress) =>
            writeBackup(path, client.stream(masterApi.backup, {}, { signal }), (count) =>
              progress.add(count),
            ),
          );
        }),
      );
      if (options.keep !== undefined)
        await pruneBackups({ path, header, end, bytes }, options.keep);
      printResult(outputOf(context, options), { path, bytes, ...header, ...end }, () =>
        sheet([
          ["backup", path],
          ["size", bytesText(bytes)],
          ["taken from", header.master],
          ["index", header.index],
          ["inodes", countText(end.inodes)],
          ["sha256", end.sha256],
        ]),
      );
    });

  command("ls <directory>", "List the backups in a directory, oldest first", [
    "ls /backups",
  ]).action(async (directory: string, options: CommonOptions) => {
    const found = await listBackups(resolve(context.cwd, directory));
    printResult(outputOf(context, options), found, () =>
      table(
        ["BACKUP", "TAKEN", "FROM", "VERSION", "INDEX", "INODES", "SIZE", "STATE"],
        found.map(({ path, header, end, bytes, damage, isOtherFormat }) => [
          path,
          header === undefined ? "-" : new Date(header.takenMs).toISOString(),
          header === undefined ? "-" : `${header.clusterName} ${header.master}`,
          header?.clusterVersion ?? "-",
          header?.index ?? "-",
          end === undefined ? "-" : countText(end.inodes),
          bytesText(bytes),
          damage === undefined ? "complete" : isOtherFormat ? "other format" : "DAMAGED",
        ]),
      ),
    );
  });

  command("verify <file>", "Read a whole backup and verify its checksums", [
    "verify /backups/weir-20260701T020000Z.weirbackup",
  ]).action(async (file: string, options: CommonOptions) => {
    const path = resolve(context.cwd, file);
    const task = fileTask("Verifying", path, 1);
    const { bytes, header, end } = await withProgress(context, options, task, (progress) =>
      verifyBackup(path, (count) => progress.add(count)),
    );
    printResult(outputOf(context, options), { path, bytes, ...header, ...end }, () =>
      sheet([
        ["backup", path],
        ["state", "intact: all checksums match"],
        ["size", bytesText(bytes)],
        ["taken", new Date(header.takenMs).toISOString()],
        ["cluster", `${header.clusterName} (${header.clusterId})`],
        ["version", `${header.version}, cluster version ${header.clusterVersion}`],
        ["index", header.index],
        ["inodes", countText(end.inodes)],
        ["state hash", header.stateHash],
      ]),
    );
  });

  command(
    "restore <file>",
    "Restore a backup as the first master of a new cluster; all masters must be stopped",
    [
      "restore /backups/weir-20260701T020000Z.weirbackup --name master-1 --data-dir /srv/weir/master",
    ],
  )
    .option(
      "-n, --name <name>",
      "Name of the master in the configuration (default: the joined host's)",
    )
    .option("--data-dir <dir>", "New or empty directory (default: the master's data directory)")
    .option(
      "--new-secret",
      "Restore without the old cluster secret; UFS credentials must be set again",
    )
    .option("--keep-tokens", "Keep tokens and S3 keys valid, even those revoked since the backup")
    .option("--force", "Restore even though the configured masters still have a leader")
    .action(async (file: string, options: RestoreFlags) => {
      const configPath = findConfig(context, options.config);
      const config = readConfig(context, configPath);
      const name = options.name ?? recordOfConfig(config)?.name;
      if (name === undefined) {
        const names = config.masters.map((master) => master.name).join(", ");
        throw new WeirError(
          "InvalidArgument",
          `Cannot restore: --name is missing. Hint: pass one of ${names}`,
        );
      }
      const local = options.dataDir === undefined ? layoutOfConfig(configPath) : undefined;
      const defaultDir =
        local === undefined ? config.master.dataDir : restoredDataDir(local, config, name);
      const dataDir = resolve(context.cwd, options.dataDir ?? defaultDir);
      if (!options.force) await requireNoLeader(config);
      const path = resolve(context.cwd, file);
      const task = fileTask("Verifying and restoring", path, 2);
      const { backup: source, ...restored } = await withProgress(
        context,
        options,
        task,
        (progress) =>
          restoreBackup({
            backup: path,
            dataDir,
            name,
            config,
            logger: silentLogger,
            newSecret: options.newSecret,
            keepTokens: options.keepTokens,
            onRead: (count) => progress.add(count),
          }),
      );
      const start = dataDir === defaultDir ? "" : `WEIR_MASTER_DATA_DIR=${dataDir} `;
      const next =
        local === undefined
          ? nextSteps(config, name, start)
          : "\nNow start the cluster:\n  weir start\n";
      printResult(outputOf(context, options), { dataDir, name, ...restored }, () =>
        sheet([
          ["restored", `${source.path} (index ${source.header.index})`],
          ["into", dataDir],
          ["inodes", countText(source.end.inodes)],
          ["new cluster", restored.clusterId],
          ["sessions ended", restored.sessions],
          ["tokens revoked", restored.revokedTokens],
        ]).concat(next),
      );
    });
}

/** @throws WeirError `AlreadyExists` if one of the configured masters leads a cluster */
async function requireNoLeader(config: Config): Promise<void> {
  // A master's host may have no admin's credential, and a rescue host may have none at all.
  const answers = await Promise.allSettled(
    (["master", "admin"] as const).map(async (role) =>
      askOrigins(config.masters, loadCredentials(config, role)),
    ),
  );
  const leader = answers
    .flatMap((each) => (each.status === "fulfilled" ? each.value : []))
    .find(({ isLeader }) => isLeader);
  if (leader === undefined) return;
  throw new WeirError(
    "AlreadyExists",
    `Cannot restore: the cluster still runs, and master "${leader.name}" leads it. Two clusters can destroy each other's files. ` +
      "Hint: stop all masters first (on joined hosts, with weir host stop), or use --force if you will not start the restored one before that",
  );
}

function fileTask(label: string, path: string, passes: number): Task {
  return { label, unit: "bytes", total: async () => passes * statSync(path).size };
}

/**
 * Returns the instructions shown after a restore. `start` holds any environment variable assignment
 * that must precede the `weir master` command.
 */
function nextSteps(config: Config, name: string, start: string): string {
  if (start === "" && existsSync(sharedFilesPath(config.security.certsDir))) {
    return "\nNow run this here, and then on the other masters' hosts after emptying their data:\n  weir host start\n";
  }
  const others = config.masters.filter((master) => master.name !== name);
  const first = `\nNow start it:\n  ${start}weir master --name ${name}\n`;
  if (others.length === 0) return first;
  const adds = others.map((other) => `  weir cluster add ${other.name} --wait\n`).join("");
  return `${first}Then start the others with empty data directories, and add each:\n${adds}`;
}

/** Returns the backup's path: the target, or a timestamped name if the target is a directory. */
function targetPath(
  path: string,
  typed: string,
  config: Config,
  { force, keep }: CreateOptions,
): string {
  if (typed.endsWith("/") || (existsSync(path) && statSync(path).isDirectory())) {
    return join(path, timestampedName(config.clusterName, new Date()));
  }
  if (keep !== undefined) {
    throw new WeirError(
      "InvalidArgument",
      `Cannot back up to "${typed}": --keep needs a directory`,
    );
  }
  if (!force && existsSync(path)) {
    throw new WeirError(
      "AlreadyExists",
      `Cannot back up to "${typed}": it exists; choose another name or use --force`,
    );
  }
  if (!existsSync(dirname(path))) {
    throw new WeirError(
      "NotFound",
      `Cannot back up to "${typed}": there is no directory "${dirname(path)}"`,
    );
  }
  return path;
}
