/**
 * Runs jobs on the nodes of an engine, which see the directory of an attempt at the same path as the worker.
 *
 * Invariants
 * 1. A job has succeeded only if its node and the engine both say so: one that is cancelled from outside may end with 0 and half of
 *    its outputs.
 * 2. No job outlives its lease, which ends with the run and with the worker, whether the engine answers or not.
 * 3. What the engine does to a job is `Unavailable`, for which the leader tries again and does not blame the job.
 */
import { randomBytes } from "node:crypto";
import { join } from "node:path";
import { type ErrorCode, WeirError } from "../../lib/errors.ts";
import type { Logger } from "../../lib/logger.ts";
import {
  capturePath,
  conclude,
  handOver,
  programOf,
  refuseIfAborted,
  removeOutputs,
  startOf,
} from "../attempt-steps.ts";
import { type Confinement, isListed, needPermitted } from "../confinement.ts";
import { placesOf } from "../find-program.ts";
import { maxTimerMs, timedOutExitCode, timeoutNote } from "../job-process.ts";
import type { JobAttempt, JobOutcome, JobRunner } from "../runner.ts";
import type { Engine, EngineOwner } from "./engine.ts";
import { Mailbox } from "./mailbox.ts";
import { nodeCommand, nodeScript, nodeTools, refusals } from "./node-script.ts";
import { type EngineEnd, type EngineTimes, untilEnd, untilQuiet } from "./watch.ts";

export interface EngineRunnerOptions extends Pick<Confinement, "programs"> {
  readonly engine: Engine;
  /** The one that the engine was made for. */
  readonly owner: EngineOwner;
  readonly times: EngineTimes;
  readonly logger: Logger;
}

/** 128 + SIGKILL. */
const killedExitCode = 137;

export class EngineRunner implements JobRunner {
  readonly #options: EngineRunnerOptions;

  constructor(options: EngineRunnerOptions) {
    this.#options = options;
  }

  /**
   * The timeout counts from when the job begins on its node. The duration has the wait for one in it, as a recovery would.
   * @throws WeirError as every runner; `Unavailable` when the engine is away or has lost the job; `NotSupported` for a node that is
   * not set up for jobs; `ConfigInvalid` for settings that the engine does not take
   */
  async run(attempt: JobAttempt): Promise<JobOutcome> {
    refuseIfAborted(attempt);
    const name = `${this.#options.owner.name}-${randomBytes(6).toString("hex")}`;
    const mailbox = await this.#prepare(attempt, name);
    const startedMs = performance.now();
    try {
      const end = await this.#runOnEngine(attempt, name, mailbox);
      const ended = await this.#judge(attempt, end, mailbox);
      const durationMs = Math.round(performance.now() - startedMs);
      return await conclude(attempt, {
        ...ended,
        stdoutTail: await mailbox.tailOf("stdout"),
        durationMs,
      });
    } catch (error) {
      await removeOutputs(attempt);
      refuseIfAborted(attempt);
      throw error;
    }
  }

  async close(): Promise<void> {
    await this.#options.engine.close?.();
  }

  async #prepare(attempt: JobAttempt, name: string): Promise<Mailbox> {
    const { owner, programs, times } = this.#options;
    const { environment, timeoutMs } = attempt.job;
    const start = startOf(attempt);
    const [program] = start.command;
    // Only the node knows which programs it has: it looks in no place but the permitted ones.
    const places = placesOf(program, start).filter(
      (place) => programs === undefined || isListed(place, programs),
    );
    const [path = program] = places;
    needPermitted({ path, realPath: path }, { programs }, environment);
    const script = nodeScript({ ...times, start, places, timeoutMs, stdout: capturePath(attempt) });
    const user = owner.user.uid === process.getuid?.() ? undefined : owner.user;
    await handOver(attempt, start.directory, user);
    return Mailbox.make(join(attempt.root, name), { script, user });
  }

  async #runOnEngine(
    { job, root, signal }: JobAttempt,
    name: string,
    mailbox: Mailbox,
  ): Promise<EngineEnd> {
    const { engine, owner, times, logger } = this.#options;
    const command = nodeCommand(mailbox.scriptPath, owner.user.uid);
    const lifetimeMs = Math.min(job.timeoutMs, maxTimerMs) + times.killGraceMs + times.silenceMs;
    // Apart from the questions to the engine, each of which may take long.
    const renewing = setInterval(() => {
      void (signal.aborted ? mailbox.revokeLease() : mailbox.renewLease());
    }, times.beatMs);
    try {
      await engine.submit({ name, command, root, limits: job, lifetimeMs });
      const stateOf = () => engine.stateOf(name);
      return await untilEnd({ mailbox, stateOf, lifetimeMs, signal }, times);
    } finally {
      clearInterval(renewing);
      await mailbox.revokeLease();
      // The engine is told even if the mailbox cannot be read any more.
      await untilQuiet(mailbox, times).catch(() => undefined);
      await engine.remove(name).catch((error: unknown) => {
        logger.warn(
          { job: name, error: String(error) },
          "job was not taken off its engine; it ends by itself",
        );
      });
    }
  }

  async #judge(
    { job, root }: JobAttempt,
    end: EngineEnd,
    mailbox: Mailbox,
  ): Promise<Pick<JobOutcome, "exitCode" | "stderrTail">> {
    const { title } = this.#options.engine;
    const failure = (code: ErrorCode, why: string) =>
      new WeirError(code, `Cannot run "${programOf(job)}": ${why}`);
    if (end.kind === "lost")
      throw failure("Unavailable", `${title} has not finished it: ${end.detail}`);
    const stderrTail = await mailbox.tailOf("stderr");
    if (end.kind === "outOfMemory") {
      const note = `\nEnded by ${title} for taking more memory than its limit\n`;
      return { exitCode: killedExitCode, stderrTail: stderrTail + note };
    }
    if (end.exitCode !== 0) throw failure(...this.#refusalOf(end.exitCode, root));
    const report = await mailbox.report();
    if (report.runCount !== 1) throw failure(...this.#refusalOf(refusals.stale, root));
    if (report.end === "abandoned")
      throw failure("Unavailable", `its node of ${title} has lost touch with this worker`);
    if (report.end === "late") {
      return { exitCode: timedOutExitCode, stderrTail: stderrTail + timeoutNote(job.timeoutMs) };
    }
    // Without a status its whole group was killed, with the shell that would have written one.
    return { exitCode: report.end ?? killedExitCode, stderrTail };
  }

  /** What a status of the node's script means. */
  #refusalOf(status: number, root: string): [code: ErrorCode, why: string] {
    const { engine, owner, programs } = this.#options;
    const node = `its node of ${engine.title}`;
    switch (status) {
      case refusals.notShared:
        return [
          "NotSupported",
          `${node} cannot read and write "${root}"; wanted worker.scratchDir on a file system that all nodes share with this worker, at the same path`,
        ];
      case refusals.otherUser:
        return [
          "NotSupported",
          `${node} does not run it as uid ${owner.user.uid}; wanted a node that may, or the user that it runs jobs as in worker.jobUser`,
        ];
      case refusals.noTools:
        return [
          "NotSupported",
          `${node} lacks one of ${nodeTools.join(", ")}; wanted coreutils and util-linux there`,
        ];
      case refusals.noProgram:
        return [
          "JobFailed",
          `there is no such program on ${node}${programs === undefined ? "" : " that worker.jobPrograms permits"}`,
        ];
      case refusals.stale:
        return ["Unavailable", `${engine.title} has lost its node, and has begun it again`];
      default:
        return ["Unavailable", `it was cut short on ${node}, with status ${status}`];
    }
  }
}
