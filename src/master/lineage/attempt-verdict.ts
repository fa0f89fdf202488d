/** What is made of a worker's report on an attempt: whether it may be committed, and whose fault it is if not. */
import { type ErrorCode, knownCode } from "../../lib/errors.ts";
import type { TaskResult } from "../../rpc/protocol/tasks.ts";
import type { Lineage } from "../state/core/model.ts";

/** Codes of a failed task that say that the job itself is wrong: trying for ever would not help. */
const codesOfBlame: ReadonlySet<string> = new Set<ErrorCode>([
  "JobFailed",
  "InvalidArgument",
  "Internal",
]);

/** Those of a worker that is not set up for the job. Of one that has run before, the worker that can run it may just be away. */
const codesOfUnfitness: ReadonlySet<string> = new Set<ErrorCode>(["NotSupported", "NotPermitted"]);

/** Why an attempt failed. */
export interface Fault {
  readonly code: ErrorCode;
  readonly error: string;
  readonly exitCode: number | undefined;
  readonly blameless: boolean;
  /** Undefined: as long as the leader waited. */
  readonly durationMs: number | undefined;
}

type JobOutputs = NonNullable<Extract<TaskResult, { kind: "jobDone" }>["outputs"]>;

/** What a job has made, and how long that took. */
export interface Made {
  readonly outputs: JobOutputs;
  readonly durationMs: number;
  /** The end of what it printed. */
  readonly log: string;
}

/** Of each stream of a job that went well: every master keeps them, of all jobs. */
const logCharacters = 500;

/** Whether what a worker reports may be committed: exit code 0, all outputs, equal to those of the first time. */
export function judge(
  result: TaskResult,
  record: Lineage,
): ({ ok: true } & Made) | { ok: false; fault: Fault } {
  if (result.kind === "failed") {
    const { code, message: error } = result;
    const blameless = codesOfUnfitness.has(code) ? record.committed : !codesOfBlame.has(code);
    const fault = { code: knownCode(code), error, blameless };
    return { ok: false, fault: { ...fault, exitCode: undefined, durationMs: undefined } };
  }
  if (result.kind !== "jobDone") {
    const error = `The worker answered with "${result.kind}"`;
    return {
      ok: false,
      fault: {
        ...{ code: "Internal", error, blameless: false },
        ...{ exitCode: undefined, durationMs: undefined },
      },
    };
  }
  const { exitCode, durationMs, outputs } = result;
  const [printed, said] = [result.stdoutTail?.trim() ?? "", result.stderrTail.trim()];
  const refuse = (error: string) => ({
    ok: false as const,
    fault: { code: "JobFailed" as const, error, exitCode, blameless: false, durationMs },
  });
  if (exitCode !== 0) {
    const stderr = said === "" ? "" : ` and said: ${said}`;
    const stdout = printed === "" ? "" : `; its standard output ended with: ${endOf(printed)}`;
    return refuse(`It exited with status ${exitCode}${stderr}${stdout}`);
  }
  for (const wanted of record.outputs) {
    const made = outputs?.find((output) => output.inode === wanted.inode);
    if (made === undefined) return refuse(`It made no ${shownPath(wanted.path)}`);
    if (wanted.size !== undefined && made.size !== wanted.size) {
      return refuse(
        `It made ${shownPath(wanted.path)} with ${made.size} bytes, wanted ${wanted.size} as the first time`,
      );
    }
    if (wanted.hash !== undefined && made.hash !== wanted.hash) {
      return refuse(
        `It made ${shownPath(wanted.path)} with other bytes than the first time (sha256 ${made.hash}, wanted ${wanted.hash})`,
      );
    }
  }
  const log = `${endOf(printed)}\n${endOf(said)}`.trim();
  return { ok: true, outputs: outputs ?? [], durationMs, log };
}

function endOf(text: string): string {
  // Not by the halves of a character, which no entry could hold.
  const characters = Array.from(text);
  return characters.length > logCharacters ? `…${characters.slice(-logCharacters).join("")}` : text;
}

/** A path of bytes, for people. */
export function shownPath(path: string): string {
  return JSON.stringify(Buffer.from(path, "latin1").toString("utf8"));
}
