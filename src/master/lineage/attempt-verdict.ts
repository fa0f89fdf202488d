/**
 * Decides from a worker's report whether a job attempt can be committed, and classifies failures.
 */
import { type ErrorCode, knownCode } from "../../lib/errors.ts";
import type { LineageId } from "../../lib/ids.ts";
import { beforeJobOutput } from "../../lib/job-output.ts";
import { shellWord } from "../../lib/shell-word.ts";
import type { JobIo } from "../../rpc/protocol/lineage/job-io.ts";
import type { JobRuntime } from "../../rpc/protocol/lineage/job-runtime.ts";
import type { TaskResult } from "../../rpc/protocol/worker/task-results.ts";
import type { Lineage } from "../state/core/records/lineage.ts";
import { stagedOutputOf } from "../state/lineage/outputs.ts";

/** Error codes that indicate a fault in the job itself, so retries must be limited. */
const jobFaultCodes: ReadonlySet<string> = new Set<ErrorCode>([
  "JobFailed",
  "InvalidArgument",
  "Internal",
]);

/**
 * Error codes from a worker that is not configured for the job. They do not count against a job
 * that has succeeded before, because a suitable worker may only be temporarily down.
 */
const unsuitableWorkerCodes: ReadonlySet<string> = new Set<ErrorCode>([
  "NotSupported",
  "NotPermitted",
]);

/** Why an attempt failed. */
export interface Fault {
  readonly code: ErrorCode;
  readonly error: string;
  readonly exitCode?: number | undefined;
  readonly blameless: boolean;
  /** True if another attempt would fail in the same way. */
  readonly isFinal?: boolean;
  /**
   * The job's run time as reported by the worker. If absent, the leader uses its own measurement.
   */
  readonly durationMs?: number;
  readonly io?: JobIo | undefined;
}

/** The exit statuses of a program that was ended by SIGHUP, SIGKILL or SIGTERM. */
const killedStatuses: readonly (number | undefined)[] = [129, 137, 143];

/**
 * Returns whether the program itself has failed, so that another attempt would only repeat that. A
 * job that has succeeded with the same inputs probably failed because of its machine. So did one
 * that was killed, for example at a shutdown, unless its own memory limit can explain it.
 */
export function isOwnFailure({ code, exitCode }: Fault, { committed, job }: Lineage): boolean {
  if (committed || (code !== "JobFailed" && code !== "InvalidArgument")) return false;
  return !killedStatuses.includes(exitCode) || (exitCode === 137 && job.memoryBytes !== undefined);
}

type JobOutputs = NonNullable<Extract<TaskResult, { kind: "jobDone" }>["outputs"]>;

/** The result of a successful job attempt. */
export interface AttemptOutput {
  readonly outputs: JobOutputs;
  readonly unrecordedCode?: readonly string[] | undefined;
  readonly durationMs: number;
  readonly io?: JobIo | undefined;
  readonly metrics: string | undefined;
  readonly runtime?: JobRuntime | undefined;
}

/**
 * Checks that the job exited with 0 and that all outputs exist.
 * @param source The earlier run whose outputs the attempt must reproduce, if any.
 */
export function evaluateAttempt(
  result: TaskResult,
  record: Lineage,
  source: Lineage | undefined,
): ({ ok: true } & AttemptOutput) | { ok: false; fault: Fault } {
  if (result.kind === "failed") {
    const { code, message } = result;
    // The error is replicated, so it must not contain the job's output.
    const error = beforeJobOutput(message);
    const { copies } = record.history ?? {};
    // If an earlier result could not be reused, the next attempt runs the job.
    if (!record.committed && copies === "matching" && record.history?.source !== undefined) {
      return { ok: false, fault: { code: "Unavailable", error, blameless: true } };
    }
    const blameless = unsuitableWorkerCodes.has(code) ? record.committed : !jobFaultCodes.has(code);
    return { ok: false, fault: { code: knownCode(code), error, blameless } };
  }
  if (result.kind !== "jobDone") {
    const error = `The worker returned an unexpected "${result.kind}" result`;
    return { ok: false, fault: { code: "Internal", error, blameless: false } };
  }
  const { exitCode, durationMs, io, outputs } = result;
  const refuse = (error: string) => ({
    ok: false as const,
    fault: { code: "JobFailed" as const, error, exitCode, blameless: false, durationMs, io },
  });
  if (exitCode !== 0) return refuse(`The job exited with status ${exitCode}`);
  for (const [index, expected] of record.outputs.entries()) {
    const actual = outputs?.find((output) => output.inode === expected.inode);
    if (actual === undefined) return refuse(`The job did not create ${shownPath(expected.path)}`);
    const original = source?.outputs[index]!.hash;
    if (record.history?.isRerun === true && actual.hash !== original) {
      const { fault } = refuse(
        `The job ran on the inputs of run ${record.history.source!}, but created ${shownPath(expected.path)} with different content (blake3 ${actual.hash}, expected ${original}), so it is not deterministic`,
      );
      return { ok: false, fault: { ...fault, isFinal: true } };
    }
    const differs =
      record.committed && (actual.hash !== expected.hash || actual.size !== expected.size);
    // A rerun whose output differs from the original fails here, unless the output was staged
    // (written to a hidden location). The commit keeps a staged output for the user to accept.
    if (differs && stagedOutputOf(record, index) === undefined) {
      return refuse(
        `The job created ${shownPath(expected.path)} with different content than the original run (blake3 ${actual.hash}, expected ${expected.hash})`,
      );
    }
  }
  const { unrecordedCode, metrics, runtime } = result;
  return { ok: true, outputs: outputs ?? [], unrecordedCode, metrics, runtime, durationMs, io };
}

/** Decodes a byte-string path as UTF-8 and quotes it for display. */
export function shownPath(path: string): string {
  return JSON.stringify(Buffer.from(path, "latin1").toString("utf8"));
}

export function shownOutputs(record: Pick<Lineage, "outputs">): string {
  const [first, ...others] = record.outputs;
  const shown = first === undefined ? "a lineage" : shownPath(first.path);
  return others.length === 0 ? shown : `${shown} and ${others.length} more`;
}

const refusalPrefix = "Cannot publish ";

/** Describes an attempt whose job succeeded, but whose outputs were refused. */
export function refusalOf(record: Lineage, detail: string): string {
  return `${refusalPrefix}${shownOutputs(record)}: ${detail}`;
}

/**
 * Explains why a job in the `failed` state is not being retried, and what its owner can do.
 * `quotation` is the end of its last attempt's output, from `quoteJobOutput`.
 */
export function failureOf(id: LineageId, record: Lineage, quotation = ""): string {
  const last = record.attempts.findLast((attempt) => attempt.error !== undefined);
  const error = last?.error ?? "no error was recorded";
  if (error.startsWith(refusalPrefix)) return error;
  const operation = `Cannot rebuild ${shownOutputs(record)}`;
  if (record.diverged === undefined || record.diverged.epoch !== last?.epoch) {
    const times = record.failures === 1 ? "" : ` ${record.failures} times, the last time`;
    const command = `weir lineage show ${shellWord(record.name ?? String(id))} --failed --save DIR`;
    const hint = last?.logPath === undefined ? "" : `. Hint: ${command} fetches its log and files`;
    return `${operation}: its job failed${times}: ${error}${hint}${quotation}`;
  }
  const differing = shownOutputs({ outputs: record.diverged.outputs.map(({ output }) => output) });
  const result = `${operation}: its job created ${differing} with different content than the original run`;
  if (record.isSuperseded === true) {
    return `${result}. Hint: the job has a newer version; to use it, run weir repro`;
  }
  return `${result}. The new result was kept for review. Hint: to use it, run weir lineage accept ${id}`;
}
