/**
 * `weir slurm run`: creates a cluster in the batch script's process, has srun join every node to it,
 * runs the user's command, persists its data and stops.
 *
 * Invariants
 * 1. The master outlives the nodes, and the nodes outlive the command.
 * 2. State is removed only if all data is known to be in the UFS.
 */
import { type ChildProcess, spawn } from "node:child_process";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { constants, hostname } from "node:os";
import { join, resolve } from "node:path";
import { createInterface } from "node:readline";
import type { WeirClient } from "../../client/client.ts";
import { waitAtMost } from "../../lib/clock.ts";
import { readConfig } from "../../lib/config/find-config.ts";
import { toWeirError, WeirError } from "../../lib/errors.ts";
import { makePrivateDirectory } from "../../lib/os/private-files.ts";
import { programFile } from "../../lib/package.ts";
import { policies } from "../../lib/retry/policies.ts";
import { pollUntil } from "../../lib/retry/retry.ts";
import { durationText } from "../../lib/units.ts";
import { readTextFile } from "../../lib/user-text.ts";
import { readSettingsFile, type Values } from "../host/settings.ts";
import { startingUser } from "../start/local-config.ts";
import { inheritedEnvironment } from "../start/settings.ts";
import { ensureOwner } from "../start/sign-in.ts";
import { type Cli, type JobHost, startJobHost } from "./host.ts";
import { jobLayoutOf, type NodeOrder, removeHost } from "./node.ts";
import { persistAll, reportLeft } from "./persist.ts";
import { JobEnd, TimeLimit } from "./time-limit.ts";
import { printNotice } from "../progress/progress.ts";

export interface JobOptions {
  readonly root: string;
  readonly rootOption?: Readonly<Record<string, string>>;
  readonly settings?: string;
  readonly scratch?: string;
  readonly reserve?: number;
  readonly host?: string;
  readonly fuse: boolean;
}

const maxDefaultReserveMs = 600_000;
const nodeStartMs = 300_000;
/** How long the command's processes get between SIGTERM and SIGKILL. */
const commandGraceMs = 10_000;
/** EX_IOERR of sysexits.h, and the status of timeout(1). */
const [notPersistedStatus, timedOutStatus] = [74, 124];

export async function runJob(given: Cli, command: string[], options: JobOptions): Promise<void> {
  // The user's settings for another cluster must not apply to this one.
  const environment = inheritedEnvironment();
  delete environment["WEIR_ENDPOINT"];
  const cli = { ...given, context: { ...given.context, environment } };
  const { context } = cli;
  const say = (line: string) => printNotice(context.stderr, `weir: ${line}`);
  const { SLURM_JOB_ID: jobId, SLURM_JOB_NUM_NODES: nodeCount } = environment;
  if (jobId === undefined || nodeCount === undefined) {
    const hint = "Hint: run this command from a script that you submit with sbatch";
    throw new WeirError("InvalidArgument", `Cannot find a Slurm allocation. ${hint}`);
  }
  const cancelled = context.interruption();
  const limit = await TimeLimit.of(jobId);
  const reserveMs = options.reserve ?? Math.min(maxDefaultReserveMs, limit.leftMs / 4);
  if (reserveMs >= limit.leftMs) {
    const reason = `the job has only ${durationText(limit.leftMs)} left`;
    throw new WeirError("InvalidArgument", `Cannot use --reserve: ${reason}`);
  }
  const scratch = options.scratch ?? (environment["SLURM_TMPDIR"] || environment["TMPDIR"]);
  const name = `weir-${jobId}-${randomBytes(4).toString("hex")}`;
  const directory = resolve(context.cwd, scratch || "/tmp", name);
  const layout = jobLayoutOf(directory);
  makePrivateDirectory(directory);

  const end = new JobEnd(limit, reserveMs, cancelled);
  let master: JobHost | undefined;
  let client: WeirClient | undefined;
  let nodes: Nodes | undefined;
  let isPersisted = true;
  try {
    const args = createArguments(layout.master.home, options, context.cwd);
    master = await startJobHost(cli, args, cancelled);
    const config = readConfig(context, layout.master.config);
    client = await context.connect(config);
    const clientConfig = await issueClientConfig(cli, client, directory);
    const { address: masterAddress = "", workerToken: joinToken = "" } = master.fields;
    const order = { directory, masterAddress, joinToken, hasMount: options.fuse, clientConfig };
    nodes = startNodes(Number(nodeCount), order, environment);
    await Promise.race([nodes.ready, aborted(cancelled)]);
    cancelled.throwIfAborted();
    say(`Started on ${nodeCount} nodes, in ${directory}`);

    isPersisted = false;
    const variables = {
      ...environment,
      WEIR_CONFIG: layout.clientConfig,
      WEIR_SCRATCH: layout.scratch,
      WEIR_MOUNT: options.fuse ? layout.mountPoint : undefined,
    };
    const status = await runCommand(command, variables, end, say);
    const hasTimedOut = end.commandMustEnd.aborted && !cancelled.aborted;
    if (hasTimedOut) say(`Ended the command, because only ${durationText(limit.leftMs)} is left`);
    context.setExitCode(hasTimedOut ? timedOutStatus : status);

    const report = () => reportLeft(client!, config, say).catch(() => false);
    await persistAll(client, say, AbortSignal.any([end.waitMustEnd, cancelled]));
    if (await end.hasSlurmSignalled()) {
      // The node may be taken away sooner than expected, so first say what would be lost.
      say("Slurm is ending the job. Persisting for as long as it allows");
      await report();
    }
    if (cancelled.aborted) await persistAll(client, say, end.waitMustEnd);
    if (end.waitMustEnd.aborted) say("Time has run out");
    isPersisted = await report();
    if (isPersisted) {
      await nodes.stop();
      // A process outside the command's group may have written until the mounts ended.
      isPersisted = await report();
    }
    say(
      isPersisted
        ? "Everything is persisted"
        : `Some data was NOT persisted. It stays in ${directory} on the nodes; the master was on ${hostname()}`,
    );
    if (!isPersisted) context.setExitCode(notPersistedStatus);
  } finally {
    end.close();
    await nodes?.stop();
    await client?.close().catch(() => undefined);
    await master?.stop();
    if (isPersisted) removeHost(directory, "master");
  }
}

function createArguments(home: string, options: JobOptions, cwd: string): string[] {
  const { root, rootOption, settings, host } = options;
  const given = settings === undefined ? {} : readSettingsFile(resolve(cwd, settings));
  // Otherwise a bucket would belong to root, and the job's mounts could not write to it.
  const hasOwner = (given["master"] as Values | undefined)?.["defaultOwner"] !== undefined;
  const owner = hasOwner ? undefined : startingUser();
  return [
    ...["cluster", "create", "--dir", home, "--name", "master", "--root", root],
    ...Object.entries(rootOption ?? {}).flatMap((pair) => ["--root-option", pair.join("=")]),
    ...(settings === undefined ? [] : ["--settings", settings]),
    ...(host === undefined ? [] : ["--host", host]),
    ...(owner === undefined ? [] : ["--set", `master.defaultOwner=${owner}`]),
  ];
}

async function issueClientConfig({ context, runWeir }: Cli, client: WeirClient, directory: string) {
  const { name } = await ensureOwner(client.users);
  const silent = { write: () => undefined };
  await runWeir({ ...context, stdout: silent, stderr: silent }, [
    ...["cert", "issue", "client", "--name", name, "--ttl", "365d", "--out", directory],
    ...["--config", jobLayoutOf(directory).master.config],
  ]);
  return JSON.parse(readTextFile(join(directory, "weir.yaml"))) as NodeOrder["clientConfig"];
}

interface Nodes {
  /** Rejects if any node fails to start. */
  readonly ready: Promise<void>;
  stop(): Promise<void>;
}

function startNodes(count: number, order: NodeOrder, env: NodeJS.ProcessEnv): Nodes {
  const args = [
    // The step takes no resources away from the command's own steps.
    ...["--overlap", "--whole", "--cpu-bind=none", "--mpi=none", "--job-name=weir"],
    ...[`--nodes=${count}`, `--ntasks=${count}`, "--ntasks-per-node=1"],
    ...["--quiet", "--export=ALL", "--input=all", "--kill-on-bad-exit=0", "--wait=0"],
    ...[process.execPath, programFile("cli/main"), "slurm", "node"],
  ];
  // Its own process group keeps Ctrl-C from it.
  const srun = spawn("srun", args, { env, stdio: ["pipe", "pipe", "inherit"], detached: true });
  const ended = statusOf(srun);
  srun.stdin.on("error", () => undefined).write(`${JSON.stringify(order)}\n`);
  const allAnswer = async () => {
    let readyCount = 0;
    for await (const line of createInterface({ input: srun.stdout })) {
      if (line.endsWith("failed")) break;
      if (line.endsWith("ready") && ++readyCount === count) return true;
    }
    return false;
  };
  const ready = async () => {
    if (await waitAtMost(nodeStartMs, allAnswer())) return;
    const hint = "Hint: see the errors above. Where users cannot use FUSE, pass --no-fuse";
    throw new WeirError("Unavailable", `Cannot start Weir on every node. ${hint}`);
  };
  const stop = async () => {
    srun.stdin.end();
    srun.stdout.resume();
    await ended.catch(() => undefined);
  };
  return { ready: ready(), stop };
}

/** Runs the command until it exits or the job must end, and then ends its background processes. */
async function runCommand(
  [program, ...args]: string[],
  env: NodeJS.ProcessEnv,
  end: JobEnd,
  say: (line: string) => void,
): Promise<number> {
  const child = spawn(program!, args, { env, stdio: "inherit", detached: true });
  const status = statusOf(child).catch((error: unknown) => {
    say(toWeirError(error, `Cannot run "${program!}"`).message);
    return 127;
  });
  await Promise.race([status, aborted(end.commandMustEnd)]);
  const signalGroup = (name: NodeJS.Signals | 0) => {
    try {
      return child.pid !== undefined && process.kill(-child.pid, name);
    } catch {
      return false;
    }
  };
  // A second SIGTERM could interrupt the handler of the first.
  if (!(await end.hasSlurmSignalled())) signalGroup("SIGTERM");
  await pollUntil(policies.localPoll, { timeoutMs: commandGraceMs }, () => !signalGroup(0));
  signalGroup("SIGKILL");
  // A process that waits on a mount may not die, and must not keep the data from being persisted.
  return (await waitAtMost(commandGraceMs, status)) ?? 128 + constants.signals.SIGKILL;
}

async function aborted(signal: AbortSignal): Promise<void> {
  if (!signal.aborted) await once(signal, "abort");
}

/** Returns the exit status, as a shell would. */
async function statusOf(child: ChildProcess): Promise<number> {
  const [code, signal] = (await once(child, "exit")) as [number | null, NodeJS.Signals];
  return code ?? 128 + constants.signals[signal];
}
