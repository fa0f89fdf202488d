/**
 * Runs jobs on an external compute engine, such as Kubernetes or Dask. The engine's nodes must see
 * the job's scratch directory at the same path as the worker does.
 *
 * Invariants
 * 1. A job succeeds only if both its node and the engine report success. A job cancelled externally
 *    may exit with 0 and partial outputs.
 * 2. A job runs only while the worker keeps renewing its lease file. It therefore stops when it is
 *    cancelled or the worker dies, even if the engine is down.
 * 3. Engine failures are `Unavailable`, so the leader retries without counting a job failure.
 */
import { randomBytes } from "node:crypto";
import { join } from "node:path";
import { type ErrorCode, WeirError } from "../../lib/errors.ts";
import type { Logger } from "../../lib/logger.ts";
import { openRegular } from "../../lib/os/open-regular.ts";
import { requireResources, type ResourceOffer } from "../../rpc/protocol/lineage/job-resources.ts";
import {
  capturePath,
  conclude,
  prepareDirectory,
  programOf,
  reclaimTree,
  throwIfCancelled,
  removeOutputs,
  startOf,
} from "../attempt-steps.ts";
import { type Confinement, isListed, requirePermittedProgram } from "../sandbox/confinement.ts";
import { candidatesOf } from "../find-program.ts";
import type { JobPython } from "../../rpc/protocol/lineage/job-python.ts";
import { installedPackages } from "../installed-packages.ts";
import { maxTimerMs, timedOutExitCode, timeoutNote } from "../job-process.ts";
import { OutputTails } from "../output-tails.ts";
import type { JobAttempt, JobOutcome, JobRunner, JobUser, OpenHostFile } from "../runner.ts";
import type { Engine, EngineOwner } from "./engine.ts";
import { Mailbox } from "./mailbox.ts";
import { nodeCommand, nodeScript, nodeTools, refusals } from "./node-script.ts";
import { type EngineEnd, type EngineTimes, untilEnd, untilStopped } from "./watch.ts";

export interface EngineRunnerOptions extends Pick<Confinement, "programs"> {
  readonly engine: Engine;
  /** This worker's name and default user on the engine. Must match what `engine` was given. */
  readonly owner: EngineOwner;
  readonly times: EngineTimes;
  readonly logger: Logger;
}

interface NodeLink {
  readonly mailbox: Mailbox;
  readonly output: OutputTails;
}

/** The exit status that a shell reports for a process killed by SIGKILL (128 + 9). */
const killedExitCode = 137;

export class EngineRunner implements JobRunner {
  readonly offer: ResourceOffer;
  readonly #options: EngineRunnerOptions;

  constructor(options: EngineRunnerOptions) {
    this.#options = options;
    this.offer = options.engine.offer;
  }

  /**
   * A pod has the files of its image, and a node has its own system Python. Other engines run only
   * admins' jobs, so nothing is hidden.
   */
  async packagesIn({ prefix }: JobPython): Promise<string | undefined> {
    const isShared = prefix !== undefined && this.offer.defaultImage === undefined;
    return isShared ? installedPackages(prefix) : undefined;
  }

  /** As `packagesIn`. A node may have files that the worker lacks. */
  async hostFilesOf(): Promise<OpenHostFile | undefined> {
    return this.offer.defaultImage === undefined ? openRegular : undefined;
  }

  /**
   * Runs a job. Time in the engine's queue does not count toward the job's timeout. It does count
   * toward the reported duration, because a recovery would have to queue too.
   * @throws WeirError as `JobRunner.run`; `Unavailable` if the engine is down or lost the job;
   *   `NotSupported` for a misconfigured node; `ConfigInvalid` if the engine rejects the settings
   */
  async run(attempt: JobAttempt): Promise<JobOutcome> {
    throwIfCancelled(attempt);
    requireResources(this.offer, attempt.job);
    const name = `${this.#options.owner.name}-${randomBytes(6).toString("hex")}`;
    const mailbox = await this.#prepare(attempt, name);
    const startedMs = performance.now();
    try {
      const output = new OutputTails(attempt.log);
      const end = await this.#runOnEngine(attempt, name, { mailbox, output });
      const exitCode = await this.#exitCodeOf(attempt, end, { mailbox, output });
      const durationMs = Math.round(performance.now() - startedMs);
      if (exitCode === 0 && this.#otherUserOf(attempt) !== undefined) await reclaimTree(attempt);
      return await conclude(attempt, { exitCode, ...output.texts(), durationMs });
    } catch (error) {
      const end = (await mailbox.report().catch(() => undefined))?.end;
      await removeOutputs(attempt, typeof end === "number" ? end : undefined, error);
      throwIfCancelled(attempt);
      throw error;
    }
  }

  async close(): Promise<void> {
    await this.#options.engine.close?.();
  }

  async #prepare(attempt: JobAttempt, name: string): Promise<Mailbox> {
    const { engine, programs, times } = this.#options;
    const { environment, timeoutMs } = attempt.job;
    const start = startOf(attempt);
    const [program] = start.command;
    // The program is looked up on the remote node, where we cannot check the result. So pass only
    // the candidate paths that `worker.jobPrograms` allows.
    const candidates = candidatesOf(program, start).filter(
      (candidate) => programs === undefined || isListed(candidate, programs),
    );
    const [path = program] = candidates;
    requirePermittedProgram({ path, realPath: path }, { programs }, environment);
    const shortensTmp = environment["TMPDIR"] === undefined;
    const script = nodeScript({
      ...times,
      start,
      candidates,
      timeoutMs,
      shortensTmp,
      checkpointDirectory: attempt.checkpointDirectory,
      inherited: engine.nodeVariablesOf?.(attempt.job),
      stdout: capturePath(attempt),
    });
    const user = this.#otherUserOf(attempt);
    await prepareDirectory(attempt, start.directory, user);
    return Mailbox.make(join(attempt.root, name), { script, user });
  }

  /** Returns the job's user, unless that is the worker's. */
  #otherUserOf({ user = this.#options.owner.user }: JobAttempt): JobUser | undefined {
    return user.uid === process.getuid?.() ? undefined : user;
  }

  async #runOnEngine(
    { job, root, signal, user = this.#options.owner.user }: JobAttempt,
    name: string,
    { mailbox, output }: NodeLink,
  ): Promise<EngineEnd> {
    const { engine, times, logger } = this.#options;
    const command = nodeCommand(mailbox.scriptPath, user.uid);
    const lifetimeMs =
      job.timeoutMs === undefined
        ? undefined
        : Math.min(job.timeoutMs, maxTimerMs) + times.killGraceMs + times.heartbeatTimeoutMs;
    // Renew the job's lease on a separate timer, so that a slow engine call cannot let it expire.
    const renewing = setInterval(() => {
      void (signal.aborted ? mailbox.revokeLease() : mailbox.renewLease());
    }, times.beatMs);
    try {
      await engine.submit({ name, command, root, user, limits: job, lifetimeMs });
      const stateOf = () => engine.stateOf(name);
      return await untilEnd({ mailbox, output, stateOf, lifetimeMs, signal }, times);
    } finally {
      clearInterval(renewing);
      await mailbox.revokeLease();
      // Remove the job from the engine even if its status files cannot be read.
      await untilStopped(mailbox, times).catch(() => undefined);
      await mailbox.copyOutput(output);
      await engine.remove(name).catch((error: unknown) => {
        logger.warn(
          { job: name, error: String(error) },
          "cannot remove the job from its engine; it stops when its lease expires",
        );
      });
    }
  }

  async #exitCodeOf(
    attempt: JobAttempt,
    end: EngineEnd,
    { mailbox, output }: NodeLink,
  ): Promise<number> {
    const { job } = attempt;
    const { title } = this.#options.engine;
    const failure = (code: ErrorCode, reason: string) =>
      new WeirError(code, `Cannot run "${programOf(job)}": ${reason}`);
    if (end.kind === "lost")
      throw failure("Unavailable", `${title} did not finish it: ${end.detail}`);
    if (end.kind === "outOfMemory") {
      output.note(`Ended by ${title} for using more memory than its limit`);
      return killedExitCode;
    }
    if (end.exitCode !== 0) throw failure(...this.#errorOfStatus(end.exitCode, attempt));
    const report = await mailbox.report();
    if (report.runCount !== 1) throw failure(...this.#errorOfStatus(refusals.stale, attempt));
    if (report.end === "abandoned")
      throw failure("Unavailable", `its ${title} node lost contact with this worker`);
    if (report.end === "late") {
      output.note(timeoutNote(job.timeoutMs!));
      return timedOutExitCode;
    }
    // If no exit status was recorded, the wrapper script was killed along with the job.
    return report.end ?? killedExitCode;
  }

  /** Maps the exit status of the job's shell wrapper on the compute node to an error. */
  #errorOfStatus(status: number, { root, user }: JobAttempt): [code: ErrorCode, reason: string] {
    const { engine, owner, programs } = this.#options;
    const node = `its ${engine.title} node`;
    switch (status) {
      case refusals.notShared:
        return [
          "NotSupported",
          `${node} cannot read and write "${root}"; expected worker.scratchDir on a file system that all nodes share with this worker, at the same path`,
        ];
      case refusals.otherUser:
        return [
          "NotSupported",
          `${node} does not run it as uid ${(user ?? owner.user).uid}; allow that on the node, or set the node's user in worker.jobUser`,
        ];
      case refusals.noTools:
        return [
          "NotSupported",
          `${node} lacks one of ${nodeTools.join(", ")}; expected coreutils and util-linux there`,
        ];
      case refusals.noProgram:
        return [
          "JobFailed",
          `there is no such program on ${node}${programs === undefined ? "" : " that worker.jobPrograms permits"}`,
        ];
      case refusals.stale:
        return ["Unavailable", `${engine.title} lost its node and restarted it`];
      default:
        return ["Unavailable", `it was interrupted on ${node}, with status ${status}`];
    }
  }
}
