/** `weir fuse profile`: summarises a mount's access log while programs use the mount. */
import { spawn } from "node:child_process";
import { once } from "node:events";
import { type FileHandle, open } from "node:fs/promises";
import { join } from "node:path";
import type { Command } from "commander";
import { connectMasters, slowMasterMs } from "../../../client/monitoring/cluster-view.ts";
import { checkHealth } from "../../../client/monitoring/problems.ts";
import { accessLogInode, roundTimes } from "../../../lib/access-log.ts";
import { WeirError } from "../../../lib/errors.ts";
import { isWeirMount, mountAt, pathInTable } from "../../../lib/os/mount-table.ts";
import { type CliContext, type CommonOptions, commandsBelow, configOf } from "../../context.ts";
import { integerUpTo, parseDuration } from "../../format/units.ts";
import {
  type LogLine,
  Profile,
  type ProfileOptions,
  type Summary,
  summaryText,
} from "../../fuse-mounts/profile.ts";
import { printableJson } from "../../../lib/printable.ts";

interface Flags extends CommonOptions, Partial<ProfileOptions> {
  readonly interval?: number;
  readonly duration?: number;
}

const clearScreen = "\u001b[H\u001b[J";
/** Node runs a timer with a longer delay at once. */
const maxDelayMs = 2 ** 31 - 1;

export function registerProfile(fuse: Command, context: CliContext): void {
  commandsBelow(fuse)(
    "profile [dir]",
    "Show where your calls on a mount wait, by operation, process and path; as root, everybody's",
    [
      "profile /mnt/weir",
      "profile /mnt/weir --depth 2",
      "profile --duration 30s --interval 0 --json",
    ],
  )
    .option(
      "--interval <duration>",
      "Time between summaries; 0 prints only the total (default: 2s)",
      parseDuration,
    )
    .option("--duration <duration>", "Stop after this time (default: at Ctrl-C)", parseDuration)
    .option("--top <count>", "Rows in each table (default: 8)", integerUpTo(10_000))
    .option("--depth <count>", "Group paths by this many leading components", integerUpTo(1000))
    .action(async (dir: string | undefined, flags: Flags) => {
      const path = dir ?? configOf(context, flags).fuse.mountPoint;
      const log = await openLog(await pathInTable(context.cwd, path));
      await follow(log, context, flags).finally(() => log.close());
    });
}

/** @throws WeirError `NotFound`, `PermissionDenied`, `Busy` or `NotSupported` */
async function openLog(directory: string): Promise<FileHandle> {
  const operation = `Cannot profile the mount at "${directory}"`;
  const mount = mountAt(directory);
  if (mount === undefined || !isWeirMount(mount)) {
    throw new WeirError(
      "NotFound",
      `${operation}: there is none; \`weir fuse ls\` shows all mounts`,
    );
  }
  const log = await open(join(directory, ".weir/accesslog")).catch((cause: unknown) => {
    const { code } = cause as NodeJS.ErrnoException;
    if (code === "ENOENT" || code === "ENOTDIR") return undefined;
    if (code === "EBUSY")
      throw new WeirError("Busy", `${operation}: you run too many profiles of it`, { cause });
    if (code !== "EACCES") throw cause;
    const reason = "it is closed to you, or cannot tell its users apart. Hint: use sudo";
    throw new WeirError("PermissionDenied", `${operation}: ${reason}`, { cause });
  });
  if (log !== undefined && (await log.stat()).ino === accessLogInode) return log;
  await log?.close();
  const reason = 'it uses libfuse (the native transport), or its root has an entry named ".weir"';
  throw new WeirError("NotSupported", `${operation}: ${reason}`);
}

/** Prints a summary of each interval, and the total when the profile or the mount ends. */
async function follow(log: FileHandle, context: CliContext, flags: Flags): Promise<void> {
  const { interval = 2000, duration = Infinity } = flags;
  const { stdout } = context;
  const print = (summary: Summary) => {
    if (flags.json === true)
      stdout.write(`${printableJson(JSON.stringify(summary, roundTimes))}\n`);
    else stdout.write((stdout.isTTY && interval > 0 ? clearScreen : "") + summaryText(summary));
  };
  const newProfile = () => new Profile({ top: 8, ...flags });
  const total = newProfile();
  let recent = newProfile();
  const endInterval = () => {
    print(recent.summary("interval"));
    recent = newProfile();
  };
  // On an idle mount, a read of the log blocks. Node can neither cancel it nor exit during it.
  const reader = spawn("cat", { stdio: [log.fd, "pipe", "inherit"] });
  const stop = () => void reader.kill("SIGKILL");
  context.interruption().addEventListener("abort", stop);
  const ticker = setInterval(endInterval, Math.min(interval || Infinity, maxDelayMs));
  const timer = setTimeout(stop, Math.min(duration, maxDelayMs));
  let partial = "";
  reader.stdout!.setEncoding("utf8").on("data", (text: string) => {
    const lines = (partial + text).split("\n");
    partial = lines.pop()!;
    for (const line of lines.map(parseLine)) {
      total.add(line);
      recent.add(line);
    }
  });
  try {
    await once(reader, "close");
  } finally {
    clearInterval(ticker);
    clearTimeout(timer);
  }
  const summary = total.summary("total");
  // A profile needs neither a configuration nor credentials, so it must not fail without them.
  const warnings = total.isBoundByUfsMetadata()
    ? await revalidationWarnings(context, flags).catch(() => [])
    : [];
  print({ ...summary, warnings });
  if (reader.exitCode) context.setExitCode(1);
}

/** Asks the leader, because a mount cannot tell a first lookup from the revalidation of a name. */
async function revalidationWarnings(context: CliContext, flags: Flags) {
  const config = configOf(context, flags);
  const masters = connectMasters(config);
  const health = await checkHealth(masters, config, slowMasterMs).finally(() => masters.close());
  return health.warnings.filter(({ kind }) => kind === "slowRevalidation");
}

function parseLine(text: string): LogLine {
  try {
    return JSON.parse(text) as LogLine;
  } catch {
    // A restart of the mount can cut a line short.
    return { lostLines: 1 };
  }
}
