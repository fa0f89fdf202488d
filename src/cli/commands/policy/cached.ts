/** `weir fs cached`: how much of a tree is cached, also as a gate for scripts. */
import { InvalidArgumentError, type Command } from "commander";
import { cachedDataOf } from "../../../api/cache.ts";
import { percentErrorOf } from "../../../client/monitoring/cache.ts";
import { type CacheSurvey, isComplete } from "../../../client/monitoring/cache-survey.ts";
import { bytesText } from "../../../lib/bytes-text.ts";
import { quoteName } from "../../../lib/printable.ts";
import { withPaths } from "../../attempt.ts";
import { type AddCommand, type CliContext, type CommonOptions, forListing } from "../../context.ts";
import { skippedLinkLines } from "../../format/links-text.ts";
import { countOf, printResult } from "../../format/output.ts";
import { parseDuration } from "../../format/units.ts";
import { parsePath, showPath } from "../../paths.ts";
import { printNotice, withProgress } from "../../progress/progress.ts";

interface CachedOptions extends CommonOptions {
  readonly exact?: true;
  readonly wait?: number;
  readonly timeout?: number;
}

const defaultTimeoutMs = 3_600_000;

const notes = `
The percentage is of bytes. Symbolic links are followed as by \`weir fs load\`.
A large tree is sampled, and the result then says "about".
With --wait, the exit status is 0 once an exact count has found the percentage, and 1 at the timeout.`;

export function registerCached(command: AddCommand, context: CliContext): void {
  command("cached <path>", "Show the cached percentage of a file, tree or data set", [
    "cached /data",
    "cached /data --wait 95 --timeout 30min",
  ])
    .option("--exact", "Count every file, and list the UFS where that is due")
    .option("--wait <percent>", "Wait until this percentage is cached", parsePercent)
    .option("--timeout <duration>", "Wait this long (default: 1h; 0 checks once)", parseDuration)
    .addHelpText("after", notes)
    .action((given: string, options: CachedOptions, self: Command) => {
      const { exact, wait: percent, timeout: timeoutMs = defaultTimeoutMs } = options;
      if (percent === undefined && options.timeout !== undefined)
        return self.error("error: option '--timeout' needs '--wait'");
      return withPaths(forListing(context), options, ["measure", given], async (client, output) => {
        const path = parsePath(given);
        const label = percent === undefined ? "Counting" : `Waiting for ${percent}%`;
        const survey: CacheSurvey & { isReached?: boolean } = await withProgress(
          context,
          options,
          { label },
          (progress) => {
            if (percent === undefined) return client.cache.measure(path, { exact });
            const onSurvey = (each: CacheSurvey) => {
              const waitsFor = obstaclesOf(each)[0];
              progress.update({ detail: `${percentText(each)} cached`, waitsFor });
            };
            return client.cache.waitFor(path, { percent, timeoutMs, onSurvey });
          },
        );
        printResult(output, cachedDataOf(path, survey), () => linesOf(path, survey));
        if (survey.isReached !== false) return;
        context.setExitCode(1);
        if (!output.json) printNotice(context.stderr, `${percent}% ${verdictOf(survey, percent!)}`);
      });
    });
}

function parsePercent(text: string): number {
  const value = /^\d+(\.\d+)? ?%?$/.test(text) ? Number.parseFloat(text) : Number.NaN;
  const error = percentErrorOf(value);
  if (error !== undefined) throw new InvalidArgumentError(error);
  return value;
}

/** Says why a wait for `goal` percent has failed, although the survey may show that much. */
function verdictOf(survey: CacheSurvey, goal: number): string {
  if (survey.unreadableDirectories > 0)
    return "cannot be confirmed while you may not list the whole tree";
  if (survey.uncomputedOutputs > 0) return "cannot be confirmed before the jobs have succeeded";
  const isUnconfirmed = survey.isEstimate && survey.percent >= goal;
  return isUnconfirmed ? "is not confirmed by an exact count yet" : "is not reached";
}

function percentText(survey: CacheSurvey): string {
  const { percent, isEstimate, unlistedDirectories, uncomputedOutputs } = survey;
  const isBound = unlistedDirectories + uncomputedOutputs > 0 && percent > 0;
  return `${isBound ? "at most " : ""}${isEstimate ? "about " : ""}${percent}%`;
}

function linesOf(path: string, survey: CacheSurvey): string[] {
  const { bytes, cachedBytes, files } = survey;
  const bound = isComplete(survey) ? "" : "at least ";
  const amounts = `${bytesText(cachedBytes)} of ${bound}${bytesText(bytes)}`;
  return [
    `${quoteName(showPath(path))}: ${percentText(survey)} cached, ${amounts} in ${countOf(files, "file")}`,
    ...(survey.isEstimate ? ["estimated from a sample; --exact counts every file"] : []),
    ...obstaclesOf(survey),
    ...skippedLinkLines(survey.skippedLinks),
  ];
}

function obstaclesOf(survey: CacheSurvey): string[] {
  const { unlistedDirectories: unlisted, unreadableDirectories: unreadable } = survey;
  const directories = (count: number) => countOf(count, "directory", "directories");
  return [
    ...survey.unresponsiveWorkers.map(
      (id) => `worker ${id} does not respond, so its data counts as not cached`,
    ),
    unlisted > 0 && `not cached: the files of ${directories(unlisted)} that Weir has yet to list`,
    survey.uncomputedOutputs > 0 &&
      `not cached: ${countOf(survey.uncomputedOutputs, "output")} of jobs that have yet to succeed`,
    unreadable > 0 && `not counted: ${directories(unreadable)} that you may not list`,
  ].filter((line) => line !== false);
}
