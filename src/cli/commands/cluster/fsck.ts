/** `weir fsck`: checks all metadata for inconsistencies. */
import { resolve } from "node:path";
import type { Command } from "commander";
import type { Config } from "../../../lib/config/config.ts";
import { exitCodeOf, WeirError } from "../../../lib/errors.ts";
import { checkOffline } from "../../../master/fsck/offline.ts";
import type { Finding, FsckEnd, FsckProgress } from "../../../rpc/protocol/fsck-items.ts";
import { masterApi } from "../../../rpc/protocol/master-api.ts";
import { withSourceMaster } from "../../source-master.ts";
import {
  type CliContext,
  type CommonOptions,
  configOf,
  outputOf,
  withCommonOptions,
} from "../../context.ts";
import { printResult, countOf, countText } from "../../format/output.ts";
import { parseNumber } from "../../format/units.ts";
import { showMessage, showPath } from "../../paths.ts";
import { withProgress } from "../../progress/progress.ts";

interface FsckOptions extends CommonOptions {
  readonly from?: string;
  readonly rate: number;
  readonly limit: number;
}

/**
 * The default scan rate, in metadata rows per second. At this rate the check uses about a quarter
 * of the master's main thread.
 */
const defaultRate = 50_000;
const defaultLimit = 1000;

export function registerFsck(program: Command, context: CliContext): void {
  const command = program
    .command("fsck [source]")
    .description("Check the metadata for inconsistencies; exit with 65 if there are any")
    .addHelpText(
      "after",
      `
SOURCE is a backup or the data directory of a stopped master. Without it, a running
master checks its own state. Nothing is repaired; each finding includes a hint.

Examples:
  $ weir fsck
  $ weir fsck --from master-2 --rate 0
  $ weir fsck /backups/weir-20260701T020000Z.weirbackup
  $ weir fsck /srv/weir/master --json`,
    );
  withCommonOptions(command)
    .option("--from <master>", "Master that runs the check (default: an up-to-date follower)")
    .option(
      "--rate <rows>",
      "Metadata records to check per second; 0 for no limit",
      parseNumber,
      defaultRate,
    )
    .option("--limit <findings>", "Maximum number of findings to show", parseNumber, defaultLimit)
    .action(async (source: string | undefined, options: FsckOptions) => {
      if (source !== undefined && options.from !== undefined) {
        throw new WeirError(
          "InvalidArgument",
          `Cannot check "${source}" from "${options.from}": give a source or --from, not both`,
        );
      }
      const task = { label: "Checking", unit: "inodes" };
      const end = await withProgress(context, options, task, (progress) => {
        const onProgress = ({ inodes, totalInodes }: FsckProgress) =>
          progress.update({ done: inodes, total: totalInodes });
        return source === undefined
          ? online(configOf(context, options), options, onProgress)
          : checkOffline(resolve(context.cwd, source), { limit: options.limit, onProgress });
      });
      const findings = end.findings.map(({ path, ...rest }) => ({
        ...rest,
        path: path === undefined ? undefined : showPath(path),
      }));
      const output = outputOf(context, options);
      printResult(output, output.json ? { ...end, findings } : end, textOf);
      // Orphaned replicas are removed automatically, so they are not an error.
      if (end.found > end.findings.filter(({ check }) => check === "orphan").length) {
        context.setExitCode(exitCodeOf.Corrupt);
      }
    });
}

async function online(
  config: Config,
  options: FsckOptions,
  onProgress: (progress: FsckProgress) => void,
): Promise<FsckEnd> {
  return await withSourceMaster(config, options.from, async (client) => {
    const { signal } = new AbortController();
    const request = { rowsPerSecond: options.rate, limit: options.limit };
    for await (const item of client.stream(masterApi.fsck, request, { signal })) {
      if (item.kind === "end") return item;
      onProgress(item);
    }
    throw new WeirError("ProtocolError", "Cannot check the metadata: the response was cut short");
  });
}

function textOf(end: FsckEnd): string[] {
  const { findings, found, inodes, index, master } = end;
  const lines = findings.map(lineOf);
  const left = found - findings.length;
  if (left > 0) lines.push(`and ${countOf(left, "more finding")} (--limit)`);
  const counts = [...countsOf(findings)].map(([check, count]) => `${countText(count)} ${check}`);
  const verdict =
    found === 0 ? "no findings" : `${countOf(found, "finding")}: ${counts.join(", ")}`;
  lines.push(`${verdict}; ${countOf(inodes, "inode")}, index ${countText(index)}, by ${master}`);
  return lines;
}

function lineOf({ check, path, subject, is, wanted, hint }: Finding): string {
  const where = path === undefined ? "" : ` (${path})`;
  return showMessage(`${check}: ${subject}${where} ${is}, expected ${wanted}. Hint: ${hint}`);
}

function countsOf(findings: readonly Finding[]): Map<string, number> {
  const counts = new Map<string, number>();
  for (const { check } of findings) counts.set(check, (counts.get(check) ?? 0) + 1);
  return counts;
}
