/** `weir bench`: a quick I/O benchmark of any directory, with large and small files. */
import { resolve } from "node:path";
import { type Command, Option } from "commander";
import type { PageCache } from "../../bench/page-cache.ts";
import { type BenchResult, type BenchSettings, runBench } from "../../bench/run.ts";
import { type CliContext, examplesText, outputOf } from "../../context.ts";
import { bytesText } from "../../../lib/bytes-text.ts";
import { durationText } from "../../../lib/units.ts";
import { countOf, countText, printResult, rateText, table } from "../../format/output.ts";
import { integerUpTo, parseSize } from "../../format/units.ts";
import { withProgress } from "../../progress/progress.ts";

/** Maximum for --parallel. Node has four I/O threads, so more streams would only queue. */
const maxParallel = 4;

const cacheNotes: Record<PageCache, string> = {
  dropped:
    "The files were dropped from the page cache before reading. Other caches, such as Weir's\n" +
    "workers and the kernel's attribute cache, were warm.",
  memory: "This file system is in memory, so no test reached a disk.",
  kept: "The page cache could not be dropped, so the reads may measure only memory.",
};

export function registerBench(program: Command, context: CliContext): void {
  const size = (flags: string, description: string, preset: string) =>
    new Option(flags, description).argParser(parseSize).default(parseSize(preset), preset);
  program
    .command("bench")
    .description("Measure the speed of any local directory, such as a mount; needs no cluster")
    .argument("<directory>", "Local directory in which to create a temporary subdirectory")
    .addOption(size("--large-size <size>", "Size of the large file of each stream", "256MB"))
    .addOption(size("--small-size <size>", "Size of each small file", "128kB"))
    .option("--small-count <count>", "Number of small files", integerUpTo(1_000_000), 200)
    .option(
      "-p, --parallel <count>",
      `Concurrent streams, up to ${maxParallel}`,
      integerUpTo(maxParallel),
      1,
    )
    .option("--json", "Print JSON instead of text")
    .addHelpText("after", examplesText(program, ["bench mnt", "bench /tmp --large-size 1GB -p 4"]))
    .action(async (directory: string, options: BenchSettings & { readonly json?: true }) => {
      const { largeSize, smallSize, smallCount, parallel } = options;
      const settings = { largeSize, smallSize, smallCount, parallel };
      const task = { label: "Measuring", unit: "bytes" };
      const result = await withProgress(context, options, task, (progress) =>
        runBench(resolve(context.cwd, directory), settings, {
          signal: context.interruption(),
          onProgress: (done, total) => progress.update({ done, total }),
        }),
      );
      printResult(outputOf(context, options), result, benchText);
    });
}

function benchText(result: BenchResult): string {
  const { directory, parallel, largeSize, smallSize, smallCount, pageCache } = result;
  const rows = result.tests.map(({ name, files, bytes, durationMs, p50Ms, p99Ms }) => {
    const perSecond = (files / durationMs) * 1000;
    return [
      name,
      bytes === 0 ? "-" : rateText(bytes, durationMs),
      perSecond < 10 ? perSecond.toFixed(2) : countText(Math.round(perSecond)),
      ...[p50Ms, p99Ms].map((ms) => (ms < 1 ? `${ms.toFixed(2)} ms` : durationText(ms))),
    ];
  });
  return [
    `${directory}: ${countOf(parallel, "file")} of ${bytesText(largeSize)}, ` +
      `${countOf(smallCount, "file")} of ${bytesText(smallSize)}, ${countOf(parallel, "stream")}\n`,
    table(["TEST", "THROUGHPUT", "FILES/s", "MEDIAN", "P99"], rows),
    "Writes include an fsync of each file. Reads verified every byte.",
    cacheNotes[pageCache],
  ].join("\n");
}
