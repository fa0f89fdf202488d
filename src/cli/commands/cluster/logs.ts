/** `weir processes` and `weir logs`. */
import { type Command, Option } from "commander";
import { processOf } from "../../../api/cluster.ts";
import { connectMasters } from "../../../client/monitoring/cluster-view.ts";
import type { LogRecord } from "../../../client/monitoring/log-records.ts";
import { Processes } from "../../../client/monitoring/processes.ts";
import { sleepOn, systemClock } from "../../../lib/clock.ts";
import { hasCode } from "../../../lib/errors.ts";
import { type LogLevel, logLevels } from "../../../lib/log-buffer.ts";
import {
  type CliContext,
  commandsBelow,
  type CommonOptions,
  configOf,
  outputOf,
} from "../../context.ts";
import { type Output, paint, printResult, table, jsonText } from "../../format/output.ts";
import { parseNumber } from "../../format/units.ts";
import { printNotice } from "../../progress/progress.ts";
import { printable } from "../../../lib/printable.ts";

const followEveryMs = 500;
const pageLines = 2000;

interface LogsOptions extends CommonOptions {
  readonly follow?: true;
  readonly lines: number;
  readonly level?: true | LogLevel;
}

export function registerLogs(program: Command, context: CliContext): void {
  const add = commandsBelow(program);

  add("processes", "List the masters, workers, gateways and FUSE mounts", ["processes"]).action(
    (options: CommonOptions) =>
      withProcesses(context, options, async (processes, output) => {
        const listed = await processes.list();
        const rows = listed.map(({ id, isUp, host, address, metricsUrl = "" }) => [
          id,
          isUp ? "up" : "not responding",
          host,
          address,
          metricsUrl,
        ]);
        printResult(output, listed.map(processOf), () =>
          table(["ID", "STATE", "HOST", "ADDRESS", "METRICS"], rows),
        );
      }),
  );

  add("logs", "Print the recent log of a running process, or change its log level", [
    "logs master-1",
    "logs gateway -f",
    "logs worker-1 --level debug",
  ])
    .argument(
      "<process>",
      "Process id from weir processes, or a kind such as gateway if only one is running",
    )
    .option("-f, --follow", "Keep printing new lines, also after the process restarts")
    .option("-n, --lines <count>", "Number of recent lines", parseNumber, 200)
    .addOption(
      new Option(
        "--level [level]",
        "Show the process's log level instead, or change it until the process restarts",
      )
        .choices(logLevels)
        .conflicts(["follow", "lines"]),
    )
    .action((name: string, options: LogsOptions) =>
      withProcesses(context, options, async (processes, output) => {
        const process = await processes.find(name);
        if (options.level !== undefined) {
          if (options.level !== true) await processes.setLogLevel(process, options.level);
          const { level } = await processes.logs(process, { limit: 0 });
          printResult(output, { level }, () => [`${process.id}: ${level}`]);
          return;
        }
        const { records, cursor } = await processes.logs(process, { limit: options.lines });
        printRecords(output, records);
        if (options.follow) await follow(context, processes, output, { id: process.id, cursor });
      }),
    );
}

async function withProcesses(
  context: CliContext,
  options: CommonOptions,
  use: (processes: Processes, output: Output) => Promise<void>,
): Promise<void> {
  const config = configOf(context, options);
  const masters = connectMasters(config);
  try {
    await use(new Processes(masters, config), outputOf(context, options));
  } finally {
    masters.close();
  }
}

async function follow(
  context: CliContext,
  processes: Processes,
  output: Output,
  start: { readonly id: string; readonly cursor: string },
): Promise<void> {
  const signal = context.interruption();
  let after = start.cursor;
  let isReachable = true;
  while (!signal.aborted) {
    try {
      // Resolve the process's address on every poll, because a restarted worker may have a new
      // port.
      const page = await processes.logs(start.id, { after, limit: pageLines });
      if (page.dropped > 0) context.stderr.write(`Skipped ${page.dropped} lines\n`);
      printRecords(output, page.records);
      after = page.cursor;
      isReachable = true;
    } catch (error) {
      if (!hasCode(error, "Unavailable", "NotFound")) throw error;
      if (isReachable)
        printNotice(context.stderr, `Waiting for ${start.id}, which does not respond`);
      isReachable = false;
    }
    await sleepOn(systemClock, followEveryMs, signal);
  }
}

function printRecords(output: Output, records: readonly LogRecord[]): void {
  for (const record of records)
    output.write(`${output.json ? jsonText(record) : recordText(output, record)}\n`);
}

function recordText(output: Output, { time, level, message, fields }: LogRecord): string {
  const details = Object.entries(fields).map(([key, each]) => `${key}=${jsonText(each)}`);
  const label = level.toUpperCase().padEnd(5);
  const shown = level === "warn" || level === "error" ? paint(output, "red", label) : label;
  return `${printable(time)} ${shown} ${printable([message, ...details].join(" "))}`;
}
