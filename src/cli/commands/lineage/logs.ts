/** `weir lineage logs`, and the live output of the commands that run jobs. */
import { StringDecoder } from "node:string_decoder";
import { type Command, InvalidArgumentError } from "commander";
import type { WeirClient } from "../../../client/client.ts";
import { type Watch, withWatch } from "../../../client/lineage/logs/watch.ts";
import { plainText } from "../../../lib/job-output.ts";
import type { OutputSink } from "../../../lineage/runner.ts";
import {
  type AddCommand,
  type CliContext,
  type CommonOptions,
  withClient,
  writeStdout,
} from "../../context.ts";
import { LogText, type PrintedEntry } from "../../format/log-text.ts";
import { printLive } from "../../progress/progress.ts";
import { jsonText } from "../../format/output.ts";
import { printable } from "../../../lib/printable.ts";

export interface LiveOptions extends CommonOptions {
  readonly quiet?: true;
}

interface LogsOptions extends CommonOptions {
  readonly follow?: true;
  readonly attempt?: number;
  readonly timestamps?: true;
}

export function withQuiet(command: Command): Command {
  return command.option("-q, --quiet", "Do not show what the jobs print");
}

export function registerJobLogs(command: AddCommand, context: CliContext): void {
  command("logs <job>", "Print a job's standard output and error", [
    "logs train",
    "logs train -f",
    "logs 7 --timestamps",
  ])
    .option("-f, --follow", "Keep printing until the job has ended")
    .option("--attempt <epoch>", "Print an earlier attempt, as in weir lineage show", parseEpoch)
    .option("-t, --timestamps", "Begin each line with its time")
    .action((job: string, options: LogsOptions) =>
      withClient(context, options, async (client) => {
        const prefix = ({ timeMs }: PrintedEntry) =>
          options.timestamps ? `${new Date(timeMs).toISOString()} ` : "";
        const text = new LogText({ prefix, redraws: context.stdout.isTTY === true });
        const entries = client.failedRuns.readLog(job, options, () => client.runs.resolve(job));
        for await (const entry of entries) {
          await writeStdout(context, options.json ? `${jsonText(entry)}\n` : text.add(entry));
        }
        await writeStdout(context, text.end());
      }),
    );
}

export function parseEpoch(text: string): number {
  if (/^[1-9]\d{0,14}$/.test(text)) return Number(text);
  throw new InvalidArgumentError("Expected an EPOCH of weir lineage show.");
}

/** Shows the output of the jobs that `run` runs with the watch. */
export function withLiveOutput<T>(
  { context, client }: { readonly context: CliContext; readonly client: WeirClient },
  options: LiveOptions,
  run: (watch: Watch | undefined) => Promise<T>,
): Promise<T> {
  if (options.quiet) return run(undefined);
  return withPrinter(context, options, (print) => withWatch(client.jobLogs, print, run));
}

/** Shows the output of a program that `run` runs on this machine. */
export function withLocalOutput<T>(
  context: CliContext,
  options: LiveOptions & { readonly label: string },
  run: (sink: OutputSink | undefined) => Promise<T>,
): Promise<T> {
  if (options.quiet) return run(undefined);
  const decoders = { stdout: new StringDecoder(), stderr: new StringDecoder() };
  return withPrinter(context, options, (print) =>
    run({
      write(stream, bytes) {
        const text = plainText(decoders[stream].write(bytes));
        print({ label: options.label, timeMs: Date.now(), stream, text });
      },
    }),
  );
}

/** Prints to standard error, so that standard output has only the command's result. */
async function withPrinter<T>(
  { stderr }: CliContext,
  { json }: CommonOptions,
  use: (print: (entry: PrintedEntry) => void) => Promise<T>,
): Promise<T> {
  const text = new LogText({
    prefix: ({ label }) => `${printable(label)} | `,
    redraws: stderr.isTTY === true,
  });
  try {
    return await use((output) =>
      printLive(stderr, json ? `${jsonText({ output })}\n` : text.add(output)),
    );
  } finally {
    printLive(stderr, text.end());
  }
}
