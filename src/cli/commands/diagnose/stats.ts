/** `weir stats`: one line of cluster-wide rates per second, like vmstat(8). */
import type { Command } from "commander";
import { connectMasters } from "../../../client/monitoring/cluster-view.ts";
import { clusterStats, type StatsSample } from "../../../client/monitoring/stats.ts";
import { sleep } from "../../../lib/clock.ts";
import { hasCode } from "../../../lib/errors.ts";
import type { MasterConnection } from "../../../rpc/leader-discovery/master-connection.ts";
import {
  type CliContext,
  type CommonOptions,
  commandsBelow,
  configOf,
  outputOf,
} from "../../context.ts";
import { bytesText } from "../../../lib/bytes-text.ts";
import { countText, paint, printResult } from "../../format/output.ts";
import { integerUpTo } from "../../format/units.ts";

const pollIntervalMs = 500;
const linesPerHeading = 20;

const columns: Readonly<Record<string, (sample: StatsSample) => string>> = {
  TIME: ({ timeMs }) => new Date(timeMs).toTimeString().slice(0, 8),
  "READ/s": (sample) => bytesText(sample.readBytesPerSecond),
  "LOCAL/s": (sample) => bytesText(sample.shortCircuitBytesPerSecond),
  HIT: ({ cacheHitRate }) => (cacheHitRate === null ? "-" : `${Math.floor(cacheHitRate * 100)}%`),
  "WRITE/s": (sample) => bytesText(sample.writeBytesPerSecond),
  "UFS-RD/s": (sample) => bytesText(sample.ufsReadBytesPerSecond),
  "UFS-WR/s": (sample) => bytesText(sample.ufsWriteBytesPerSecond),
  "META/s": (sample) => countText(sample.metadataOpsPerSecond),
  DIRTY: (sample) => bytesText(sample.unpersistedBytes),
};

const legend = `
Columns:
  READ, WRITE      Bytes that clients read and wrote, without the kernel's page cache
  LOCAL            The part of READ taken directly from a local worker's files
  HIT              The share of READ that workers had cached
  UFS-RD, UFS-WR   Bytes that workers read from and wrote to the UFS
  META             Metadata operations
  DIRTY            Size of the files that are not yet persisted`;

export function registerStats(program: Command, context: CliContext): void {
  commandsBelow(program)(
    "stats",
    "Print the cluster's throughput and cache hit rate every second",
    ["stats", "stats --count 10 --json"],
  )
    .addHelpText("after", legend)
    .option(
      "-n, --count <lines>",
      "Stop after this many lines (default: at Ctrl-C)",
      integerUpTo(1e9),
    )
    .action(async (options: CommonOptions & { readonly count?: number }) => {
      const output = outputOf(context, options);
      const masters = connectMasters(configOf(context, options));
      const signal = context.interruption();
      const heading = `${paint(output, "bold", lineOf(Object.keys(columns)))}\n`;
      const headingInterval = context.stdout.isTTY === true ? linesPerHeading : Infinity;
      let lines = 0;
      try {
        for await (const sample of follow(masters, context, signal)) {
          if (!output.json && lines % headingInterval === 0) output.write(heading);
          printResult(output, sample, () =>
            lineOf(Object.values(columns).map((cell) => cell(sample))),
          );
          if (++lines === options.count) break;
        }
      } catch (error) {
        if (!signal.aborted) throw error;
      } finally {
        masters.close();
      }
    });
}

function lineOf(cells: readonly string[]): string {
  return cells.map((cell) => cell.padStart(8)).join(" ");
}

/**
 * Polls the leader and yields its newest statistics sample, then each new one. Throws if there is
 * no leader at the start; if the leader is lost later, waits for a new one.
 */
async function* follow(masters: MasterConnection, { stderr }: CliContext, signal: AbortSignal) {
  let lastMs: number | undefined;
  let state: "starting" | "following" | "waiting" = "starting";
  for (;;) {
    try {
      const { samples } = await clusterStats(masters, { signal });
      state = "following";
      // Resume after the last sample yielded. Filtering for later timestamps could skip samples,
      // because a new leader's clock may be behind the old leader's.
      const seen = samples.findLastIndex(({ timeMs }) => timeMs === lastMs);
      yield* samples.slice(seen < 0 ? -1 : seen + 1);
      lastMs = samples.at(-1)?.timeMs ?? lastMs;
    } catch (error) {
      if (state === "starting" || !hasCode(error, "Unavailable", "DeadlineExceeded", "NotLeader"))
        throw error;
      if (state === "following") stderr.write("Waiting for a leader; see weir doctor\n");
      state = "waiting";
    }
    await sleep(pollIntervalMs, signal);
  }
}
