/**
 * Runs jobs as local processes, without a shell unless the job requests one.
 *
 * Invariants
 * 1. No process of a job survives the end of its run (job-process.ts).
 * 2. A failed or cancelled job leaves no outputs, so none can be published by mistake.
 * 3. A limit or sandbox that cannot be enforced is an error and is never ignored.
 */
import { type FileHandle, rm } from "node:fs/promises";
import { WeirError } from "../lib/errors.ts";
import { openRegular } from "../lib/os/open-regular.ts";
import type { JobPython } from "../rpc/protocol/lineage/job-python.ts";
import {
  noResources,
  requireResources,
  type ResourceOffer,
} from "../rpc/protocol/lineage/job-resources.ts";
import { pythonPrefixOf } from "../rpc/protocol/lineage/job-runtime.ts";
import {
  capturePath,
  conclude,
  createFor,
  prepareDirectory,
  programOf,
  reclaimTree,
  throwIfCancelled,
  startOf,
} from "./attempt-steps.ts";
import { codePathsOf } from "./code-tree.ts";
import {
  confined,
  type Confinement,
  inGroup,
  requirePermittedProgram,
} from "./sandbox/confinement.ts";
import { findProgram } from "./find-program.ts";
import { type GpuLease, GpuPool } from "./gpus.ts";
import { installedPackages, systemPackages } from "./installed-packages.ts";
import { locateHidden } from "./sandbox/hidden-paths.ts";
import { hasLimits, type JobGroup, type JobGroups } from "./sandbox/job-groups.ts";
import { listAs, lookUp, openAs } from "./sandbox/look-up.ts";
import { MountNamespaces } from "./sandbox/mount-namespaces.ts";
import { type ProcessStart, runProcess } from "./job-process.ts";
import { OutputTails } from "./output-tails.ts";
import { environmentsOf } from "./sandbox/python-environment.ts";
import type { JobAttempt, JobOutcome, JobRunner, JobUser, OpenHostFile } from "./runner.ts";
import { linkTo, sandboxTmp } from "./temporary-directory.ts";
import { rerunOptions } from "./trace/strace-log.ts";
import { findStrace } from "./trace/traced-run.ts";

const tooLongHint = "; its arguments are too long, so pass a directory instead of its files";
/** The time that a resumable job has for a last checkpoint after SIGTERM. */
const checkpointGraceMs = 30_000;

export interface LocalRunnerOptions {
  /** Delay between SIGTERM and SIGKILL. */
  readonly killGraceMs?: number;
  readonly confinement?: Confinement;
  /** Enforces CPU and memory limits. Without it, jobs that have limits are rejected. */
  readonly groups?: JobGroups;
  /** Default: no GPUs. */
  readonly gpus?: GpuPool;
  readonly namespaces?: MountNamespaces;
}

export class LocalRunner implements JobRunner {
  readonly showsMount: boolean = true;
  readonly offer: ResourceOffer;
  readonly #gpus: GpuPool;
  readonly #namespaces: MountNamespaces;
  readonly #killGraceMs: number;
  readonly #confinement: Confinement;
  readonly #groups: JobGroups | undefined;

  constructor(options: LocalRunnerOptions = {}) {
    this.#killGraceMs = options.killGraceMs ?? 2000;
    this.#confinement = options.confinement ?? {};
    this.#groups = options.groups;
    this.#gpus = options.gpus ?? new GpuPool();
    this.#namespaces = options.namespaces ?? new MountNamespaces();
    this.offer = { ...noResources, gpus: this.#gpus.keys() };
  }

  mountPointProblem(): Promise<string | undefined> {
    return this.#namespaces.problem();
  }

  async packagesIn(python: JobPython, user: JobUser | undefined): Promise<string | undefined> {
    const { prefix } = python;
    const seen = await this.#viewOf(prefix, user);
    if (user === undefined || seen === undefined)
      return prefix === undefined ? systemPackages(python) : installedPackages(prefix);
    const list = (path: string) => listAs(path, user, seen);
    if (prefix !== undefined) return installedPackages(prefix, list);
    return systemPackages(python, list, async (path) => (await lookUp(path, user, seen))?.realPath);
  }

  async hostFilesOf(prefix: string | undefined, user: JobUser | undefined): Promise<OpenHostFile> {
    const seen = await this.#viewOf(prefix, user);
    return user && seen ? (path) => openAs(path, user, seen) : openRegular;
  }

  /** Returns undefined for a job without a sandbox. */
  async #viewOf(prefix: string | undefined, user: JobUser | undefined) {
    const { view } = this.#confinement;
    if (user === undefined || view === undefined) return undefined;
    const environments = await environmentsOf({ prefix }, user, view);
    return { ...(await locateHidden(view)), environments };
  }

  async run(attempt: JobAttempt): Promise<JobOutcome> {
    const { job, signal, log } = attempt;
    requireResources(this.offer, job);
    const onWait = () => log?.write("stderr", Buffer.from("weir: waiting for GPUs on this host\n"));
    const gpus = await this.#gpus.take(job.gpus ?? 0, { signal, onWait });
    try {
      throwIfCancelled(attempt);
      return await this.#run(attempt, gpus!);
    } finally {
      gpus?.release();
    }
  }

  async #run(attempt: JobAttempt, gpus: GpuLease): Promise<JobOutcome> {
    const { job, signal } = attempt;
    const program = programOf(job);
    const stdout = capturePath(attempt);
    const confinement = await this.#confinementOf(attempt);
    const isSandboxed = confinement.view !== undefined;
    const problem = job.mount && !isSandboxed ? await this.mountPointProblem() : undefined;
    if (problem !== undefined) {
      const operation = `Cannot show the job's files at "${job.mount!.point}"`;
      const otherwise = "Jobs that name their files with {in} and {out} need no namespace";
      throw new WeirError("NotSupported", `${operation}: ${problem}. ${otherwise}`);
    }
    const group = await this.#groupFor(attempt);
    let capture: FileHandle | undefined;
    let outcome: JobOutcome;
    const link = isSandboxed ? undefined : await linkTo(attempt.directory);
    try {
      // Create the stdout file now. Once the directory belongs to the job's user, that user could
      // plant a symlink at this path.
      if (stdout !== undefined) capture = await createFor(confinement.user, stdout);
      await capture?.chmod(0o644);
      const tmp = isSandboxed ? sandboxTmp : link;
      const start = await this.#startOf(attempt, confinement, { tmp, gpus });
      await attempt.inputMounts?.attach();
      const startedMs = performance.now();
      const output = new OutputTails(attempt.log);
      const killGraceMs = job.resumable === true ? checkpointGraceMs : this.#killGraceMs;
      const options = { killGraceMs, output, stdout: capture?.fd };
      const ended = await runProcess(group === undefined ? start : inGroup(start, group.path), {
        ...options,
        user: confinement.user,
        timeoutMs: job.timeoutMs,
        signal,
      }).catch((cause: unknown) => {
        const reason = cause instanceof Error ? cause.message : String(cause);
        const hint = (cause as NodeJS.ErrnoException).code === "E2BIG" ? tooLongHint : "";
        throw new WeirError("JobFailed", `Cannot run "${program}": ${reason}${hint}`, { cause });
      });
      const limitHit = ended.exitCode === 0 ? undefined : await group?.limitHit();
      if (limitHit !== undefined) output.note(limitHit);
      const durationMs = Math.round(performance.now() - startedMs);
      outcome = { ...ended, ...output.texts(), durationMs };
    } finally {
      if (link !== undefined) await rm(link, { force: true }).catch(() => undefined);
      await capture?.close();
      await group?.remove();
      await attempt.inputMounts?.detach();
    }
    if (confinement.user !== undefined && outcome.exitCode === 0) await reclaimTree(attempt);
    return conclude(attempt, outcome);
  }

  async #confinementOf(attempt: JobAttempt): Promise<Confinement> {
    const { user = this.#confinement.user } = attempt;
    const { programs, view } = this.#confinement;
    const isUnprivileged = process.getuid?.() !== 0;
    if (user === undefined || view === undefined) return { programs, user, isUnprivileged };
    const { job, root } = attempt;
    const mounts = job.mount === undefined ? [root] : [root, job.mount.point];
    const prefix = pythonPrefixOf(job.environment);
    const environments = await environmentsOf({ prefix, mounts }, user, view);
    return {
      programs,
      user,
      isUnprivileged,
      view: { ...(await locateHidden(view)), environments },
    };
  }

  /** Prepares the job's files and returns its sandboxed command. */
  async #startOf(
    attempt: JobAttempt,
    confinement: Confinement,
    { tmp, gpus }: { tmp: string | undefined; gpus: GpuLease },
  ): Promise<ProcessStart> {
    const start = startOf(attempt, tmp);
    const [program, ...args] = start.command;
    const inputs = [...attempt.inputs, ...codePathsOf(attempt).map((path) => ({ path }))];
    const search = { ...start, view: confinement.view, user: confinement.user, inputs };
    const found = await findProgram(program, search);
    requirePermittedProgram(found, confinement, attempt.job.environment);
    await prepareDirectory(attempt, start.directory, confinement.user);
    let command: ProcessStart["command"] = [found.path, ...args];
    if (attempt.traceLog !== undefined) {
      await (await createFor(confinement.user, attempt.traceLog)).close();
      command = [await findStrace(), ...rerunOptions, "-o", attempt.traceLog, "--", ...command];
    }
    const variables = { ...start.variables, ...gpus.variables };
    return confined(
      { ...start, command, variables, devices: gpus.devices },
      attempt.root,
      confinement,
    );
  }

  async #groupFor({ job }: JobAttempt): Promise<JobGroup | undefined> {
    if (!hasLimits(job)) return undefined;
    if (this.#groups !== undefined) return this.#groups.make(job);
    throw new WeirError(
      "NotSupported",
      "Cannot run the job: this worker cannot enforce its limits",
    );
  }
}
