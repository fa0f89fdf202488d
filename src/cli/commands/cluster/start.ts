/**
 * `weir start`: runs a whole cluster on this machine until Ctrl-C. With --tour it also runs a
 * demonstration, called the tour.
 */
import { once } from "node:events";
import { type Command, InvalidArgumentError, Option } from "commander";
import { WeirClient } from "../../../client/client.ts";
import { hasCode, toWeirError, WeirError } from "../../../lib/errors.ts";
import { silentLogger } from "../../../lib/logger.ts";
import { type CliContext, type CommonOptions, insecureOption, outputOf } from "../../context.ts";
import { type Output, paint, jsonText } from "../../format/output.ts";
import { EventLog } from "../../start/event-log.ts";
import { findHome } from "../../../lib/config/find-config.ts";
import { LocalCluster } from "../../start/local-cluster.ts";
import { type TourOutcome, runTour } from "../../tour/tour.ts";
import { withShutdownProgress } from "../../progress/shutdown.ts";
import { outliveParent, reportStarted, type Started, startDetached } from "../../start/detach.ts";
import {
  createOwnerToken,
  isWorldReadableFile,
  linkTtlMs,
  signInLink,
} from "../../start/sign-in.ts";
import { errorLines } from "../../format/error-text.ts";

interface StartOptions extends CommonOptions {
  readonly tour?: true;
  readonly once?: true;
  readonly ephemeral?: true;
  readonly insecure?: true;
  readonly fuse: boolean;
  readonly gateway: boolean;
  readonly detach?: true;
  /** Set in the background process that --detach starts. */
  readonly detachedChild?: true;
  readonly ports: "default" | "auto";
}

const exitStatusOf = { passed: 0, failed: 1, interrupted: 130 };
const finalizeText =
  "This cluster has the previous release's format, so the new features are off. To turn them on, " +
  "which cannot be undone and must precede the next upgrade, run: weir cluster upgrade finalize";

export function registerStart(program: Command, context: CliContext): void {
  program
    .command("start")
    .description(
      "Start a local cluster (three masters, two workers, a gateway) with a mount at ./mnt and state in ./.weir",
    )
    .addOption(
      new Option(
        "-d, --detach",
        "Run in the background, and return once the cluster is ready",
      ).conflicts("once"),
    )
    .addOption(new Option("--detached-child").hideHelp())
    .option("--tour", "Demonstrate caching, failover and recomputation after starting")
    .option("--once", "Exit after the tour or start-up, non-zero on failure; implies --ephemeral")
    .option("--ephemeral", "Use a temporary state and delete it on exit; saved state is untouched")
    .option("--no-fuse", "Do not mount; the tour uses the CLI and the SDK instead")
    .option("--no-gateway", "Do not serve the REST API, the S3 API and the dashboard")
    .option(
      "--ports <default|auto>",
      "Use the default ports, or choose free ones to run several clusters",
      parsePorts,
      context.environment["WEIR_START_PORTS"] === "0" ? "auto" : "default",
    )
    .option(...insecureOption)
    .option("--json", "Print events and the tour's steps as JSON lines")
    .addHelpText(
      "after",
      `
Examples:
  $ weir start                     Run until Ctrl-C, keeping the files of earlier runs
  $ weir start --detach            Run in the background until weir stop
  $ weir start --tour --once       Run the tour on a temporary cluster, then exit
  $ weir start --ephemeral         Run an empty cluster that is deleted on exit

Settings are read from ./weir.yaml. For example, the tiers of each worker:
  worker: { tiers: [{ medium: MEM, quotaBytes: 4GB }, { medium: SSD, quotaBytes: 100GB }] }`,
    )
    .action((options: StartOptions) => {
      if (!options.detachedChild) noteOuterCluster(context);
      return (options.detach ? detach : start)(options, context);
    });
}

/** Like `git init`, `weir start` acts on the working directory, which may not be what was meant. */
function noteOuterCluster({ cwd, stderr }: CliContext): void {
  try {
    const home = findHome(cwd) ?? cwd;
    if (home !== cwd) stderr.write(`Starting a new cluster here, not the one in "${home}"\n`);
  } catch {
    // Another user's cluster cannot have been meant.
  }
}

async function detach(options: StartOptions, context: CliContext): Promise<void> {
  const switches = ["tour", "ephemeral", "insecure", "json"] as const;
  const started = await startDetached(context, [
    ...switches.filter((name) => options[name]).map((name) => `--${name}`),
    ...(["fuse", "gateway"] as const)
      .filter((name) => !options[name])
      .map((name) => `--no-${name}`),
    `--ports=${options.ports}`,
  ]);
  context.setExitCode(started.status);
  if (started.pid === undefined) return;
  const output = outputOf(context, options);
  printLink(context, output, started);
  printEvent(output, `Running in the background (process ${started.pid}) until weir stop.`, "dim");
}

async function start(options: StartOptions, context: CliContext): Promise<void> {
  const signal = context.interruption();
  const output = outputOf(context, options);
  const events = new EventLog(output);
  if (options.detachedChild) outliveParent((line) => events.add(line));
  let cluster: LocalCluster;
  try {
    cluster = await LocalCluster.start(
      {
        home: context.cwd,
        ports: options.ports,
        fuse: options.fuse,
        gateway: options.gateway,
        insecure: options.insecure === true,
        ephemeral: options.ephemeral === true || options.once === true,
        onEvent: (line) => events.add(line),
      },
      signal,
    );
  } catch (error) {
    throw diskFull(error, context.cwd) ?? error;
  }
  events.writeTo(cluster.layout, cluster.config.logs);
  if (options.insecure === true) {
    printEvent(output, "Security is off: every user of this machine can act as you through Weir.");
  }

  let outcome: TourOutcome = "passed";
  try {
    // A stop must not wait for the token, which takes long if the masters do not respond.
    const stopped = signal.aborted ? undefined : once(signal, "abort").then(() => undefined);
    const token = options.once
      ? undefined
      : await Promise.race([ownerToken(context, cluster, events), stopped]);
    // The tour (the --tour demonstration) erases a worker's data to show recovery, so it runs only
    // on a new cluster, which holds no user data.
    if (options.tour === true && cluster.isNew) {
      // Process events are muted because the tour kills processes on purpose and prints its own
      // messages about that.
      events.quiet = true;
      outcome = await connectAndRunTour(cluster, options, output, signal);
      events.quiet = false;
    } else {
      printEvent(output, readyText(cluster));
      if (await cluster.canBeFinalized()) printEvent(output, finalizeText);
      if (options.tour === true) {
        printEvent(
          output,
          "Using the saved state. To see the tour on a temporary one, add --once.",
        );
      }
    }
    if (options.once !== true && !signal.aborted) {
      const { url, s3Url } = cluster;
      const started = { status: exitStatusOf[outcome], url, s3Url, token };
      if (options.detachedChild) reportStarted(context, started);
      else {
        printLink(context, output, started);
        printEvent(output, "The cluster stays up. Ctrl-C stops it.", "dim");
      }
      await once(signal, "abort");
    }
  } finally {
    printEvent(output, "Stopping. Press Ctrl-C again to skip write-back.", "dim");
    const skipWriteback = secondInterrupt(context);
    const report = await withShutdownProgress(context, options, (onProgress) =>
      cluster.stop({ keepLogs: outcome !== "passed", shutdown: { skipWriteback, onProgress } }),
    );
    for (const line of report.messages) {
      if (options.detachedChild) events.add(line);
      else printEvent(output, line);
    }
    if (!report.isSafe) outcome = "failed";
  }
  context.setExitCode(exitStatusOf[outcome]);
}

/**
 * Creates a dashboard sign-in token, replacing those of earlier runs. A failure is only logged,
 * because the cluster is usable without the token.
 */
async function ownerToken(
  context: CliContext,
  { config, layout, url }: LocalCluster,
  events: EventLog,
): Promise<string | undefined> {
  if (url === undefined || config.security.insecure) return undefined;
  try {
    return await createOwnerToken(context, config, { keep: 0, ttlMs: linkTtlMs, layout });
  } catch (error) {
    events.add(`no sign-in link: ${toWeirError(error, "Cannot create a token").message}`);
    return undefined;
  }
}

function printLink(context: CliContext, output: Output, { url, s3Url, token }: Started): void {
  if (url === undefined) return;
  const isSafe = token === undefined || !isWorldReadableFile(context.stdout);
  const link = isSafe ? signInLink(url, token) : `${url} (for a sign-in link, run: weir dashboard)`;
  printEvent(output, `Dashboard: ${link}`);
  printEvent(output, `S3 API: ${s3Url} (for an access key, run: weir token create --s3)`);
}

/**
 * Returns a signal that aborts on a second Ctrl-C. Listening starts after one second, because npm
 * forwards the first Ctrl-C, which therefore arrives twice.
 */
function secondInterrupt(context: CliContext): AbortSignal {
  const second = new AbortController();
  const listen = () =>
    context.interruption(["SIGINT"]).addEventListener("abort", () => second.abort());
  setTimeout(listen, 1000).unref();
  return second.signal;
}

async function connectAndRunTour(
  cluster: LocalCluster,
  options: StartOptions,
  output: Output,
  signal: AbortSignal,
): Promise<TourOutcome> {
  const client = await WeirClient.connect({
    config: cluster.config,
    logger: silentLogger,
    name: "weir-tour",
  });
  try {
    return await runTour({ cluster, client, output, signal, once: options.once === true });
  } finally {
    await client.close().catch(() => undefined);
  }
}

/** Prints a status line, or a JSON event with --json. */
function printEvent(output: Output, line: string, colour?: "dim"): void {
  const shown = errorLines(line).join("\n");
  if (output.json) output.write(`${jsonText({ event: line })}\n`);
  else output.write(`${colour === undefined ? shown : paint(output, colour, shown)}\n`);
}

function readyText(cluster: LocalCluster): string {
  const seconds = (cluster.upAfterMs / 1000).toFixed(2);
  const mount = cluster.fuse ? `, mounted at ${cluster.layout.mountPoint}` : "";
  return `Up in ${seconds} s: three masters, two workers${mount}. Next: weir status`;
}

function parsePorts(value: string): "default" | "auto" {
  if (value === "default" || value === "auto") return value;
  throw new InvalidArgumentError("expected default or auto");
}

/** Converts an out-of-space error during start-up into a one-line error with a hint. */
function diskFull(error: unknown, home: string): WeirError | undefined {
  const failure = toWeirError(error, "Cannot start");
  if (!hasCode(failure, "NoSpace")) return undefined;
  return new WeirError(
    "DiskFull",
    `Cannot start: the disk of "${home}" is full. Hint: free some space, or start on another disk`,
    { cause: error },
  );
}
