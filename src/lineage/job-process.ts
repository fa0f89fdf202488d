/**
 * Runs a job's process and cleans up its descendants.
 *
 * Invariants
 * 1. The job has its own process group, which is killed however the run ends.
 * 2. Standard output and error never block: they go to a file or to an `OutputSink`.
 * 3. The job inherits none of the worker's environment variables and open files.
 */
import { type ChildProcess, spawn } from "node:child_process";
import { closeSync, fchownSync, openSync, readdirSync, readFileSync } from "node:fs";
import { constants } from "node:os";
import type { Readable } from "node:stream";
import { finished } from "node:stream/promises";
import { closeOnExec, openPipe, type Pipe } from "../lib/os/pipe.ts";
import { durationText } from "../lib/units.ts";
import type { OutputTails } from "./output-tails.ts";
import type { JobUser } from "./runner.ts";

/** Exit status after a timeout, as in timeout(1). */
export const timedOutExitCode = 124;
/** The longest delay that setTimeout takes. */
export const maxTimerMs = 2 ** 31 - 1;
/**
 * How long to wait for stdout and stderr to close after the job exits. A child that left the
 * process group could keep them open forever.
 */
const streamWaitMs = 500;
let masks: ReturnType<typeof maskInheritedFiles> | undefined;

export interface ProcessStart {
  /** The program is a path, or a name to look up in `environment.PATH`. */
  readonly command: readonly [program: string, ...args: string[]];
  readonly directory: string;
  /** The complete environment. Nothing is inherited from the worker. */
  readonly environment: Readonly<Record<string, string>>;
}

export interface ProcessOptions {
  /** Descriptor to which standard output is written, instead of to `output`. */
  readonly stdout: number | undefined;
  /** The user that the command switches to, who must own the output pipes to reopen them. */
  readonly user?: JobUser | undefined;
  /** Undefined for no limit. */
  readonly timeoutMs: number | undefined;
  /** Terminates the process when aborted. */
  readonly signal: AbortSignal;
  /** Delay between SIGTERM and SIGKILL. */
  readonly killGraceMs: number;
  readonly output: OutputTails;
}

type ProcessEnd = { exitCode: number };

/**
 * Resolves when the process has ended and its group is gone; rejects with the system's error when
 * it cannot be started.
 */
export async function runProcess(
  { command: [program, ...args], directory, environment }: ProcessStart,
  options: ProcessOptions,
): Promise<ProcessEnd> {
  const { stdout, user } = options;
  let out: Pipe | undefined, err: Pipe | undefined;
  let ended: Promise<ProcessEnd>;
  try {
    if (stdout === undefined) out = await openPipe();
    err = await openPipe();
    for (const pipe of [out, err]) if (pipe && user) fchownSync(pipe.writeFd, user.uid, user.gid);
    masks ??= maskInheritedFiles();
    const child = spawn(program, args, {
      cwd: directory,
      env: environment,
      stdio: ["ignore", stdout ?? out?.writeFd ?? "pipe", err?.writeFd ?? "pipe", ...masks],
      detached: true,
    });
    ended = supervise(child, [out?.reader ?? child.stdout, err?.reader ?? child.stderr], options);
  } finally {
    for (const pipe of [out, err]) if (pipe) closeSync(pipe.writeFd);
  }
  return ended;
}

function supervise(
  child: ChildProcess,
  streams: readonly [stdout: Readable | null, stderr: Readable | null],
  options: ProcessOptions,
): Promise<ProcessEnd> {
  const { signal, timeoutMs, output } = options;
  for (const [index, name] of (["stdout", "stderr"] as const).entries()) {
    streams[index]?.on("data", (chunk: Buffer) => output.write(name, chunk));
    streams[index]?.on("error", () => undefined);
  }
  const drained = Promise.allSettled(streams.flatMap((each) => (each ? finished(each) : [])));
  return new Promise((resolve, reject) => {
    let timedOut = false;
    let killTimer: NodeJS.Timeout | undefined;
    const end = () => {
      if (killTimer !== undefined) return;
      killGroup(child, "SIGTERM");
      killTimer = setTimeout(() => killGroup(child, "SIGKILL"), options.killGraceMs);
    };
    const timer =
      timeoutMs === undefined
        ? undefined
        : setTimeout(
            () => {
              timedOut = true;
              end();
            },
            Math.min(timeoutMs, maxTimerMs),
          );
    signal.addEventListener("abort", end, { once: true });
    const cleanUp = () => {
      clearTimeout(timer);
      clearTimeout(killTimer);
      signal.removeEventListener("abort", end);
    };
    child.once("error", (cause) => {
      cleanUp();
      reject(cause);
    });
    child.once("exit", (code, signalName) => {
      // Kill leftover children, which could also hold the streams open.
      killGroup(child, "SIGKILL");
      const streamTimer = setTimeout(() => {
        for (const stream of streams) stream?.destroy();
      }, streamWaitMs);
      void drained.then(() => {
        clearTimeout(streamTimer);
        if (timedOut) output.note(timeoutNote(timeoutMs!));
        const status = code ?? 128 + (signalName === null ? 0 : constants.signals[signalName]);
        const exitCode = timedOut ? timedOutExitCode : status;
        cleanUp();
        resolve({ exitCode });
      });
    });
    if (signal.aborted) end();
  });
}

/**
 * Returns extra `stdio` entries that keep a job from inheriting the worker's open files, by
 * replacing each with /dev/null. Only descriptors without O_CLOEXEC need this, such as those that
 * the worker itself inherited.
 */
function maskInheritedFiles(): (number | "ignore")[] {
  const inherited = readdirSync("/proc/self/fdinfo").map(Number).filter(isInheritable);
  return Array.from({ length: Math.max(2, ...inherited) - 2 }, (_, index) =>
    inherited.includes(index + 3) ? openSync("/dev/null", "r") : "ignore",
  );
}

function isInheritable(fd: number): boolean {
  try {
    const [, flags] = /^flags:\s*(\d+)/m.exec(readFileSync(`/proc/self/fdinfo/${fd}`, "utf8"))!;
    return (Number.parseInt(flags!, 8) & closeOnExec) === 0;
  } catch {
    // The descriptor was closed after it was listed, so the job cannot inherit it.
    return false;
  }
}

/** Returns the text appended to standard error after a timeout. */
export function timeoutNote(timeoutMs: number): string {
  return `Ended after ${durationText(timeoutMs)}, its timeout`;
}

function killGroup(child: ChildProcess, signalName: NodeJS.Signals): void {
  if (child.pid === undefined) return;
  try {
    process.kill(-child.pid, signalName);
  } catch {
    // No process of the group is left.
  }
}

/** Returns whether a program chose its end, rather than a signal, a timeout or the loss of its node. */
export function hasExited(exitCode: number | undefined): boolean {
  return exitCode !== undefined && exitCode < 128 && exitCode !== timedOutExitCode;
}
