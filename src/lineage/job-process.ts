/**
 * The process of a job, with all that it starts.
 *
 * Invariants
 * 1. It is a process group of its own; when the run ends, by whatever way, nothing of the group is left.
 * 2. Standard output and standard error never fill up: they go to a file, or are drained into a bounded tail each.
 */
import { type ChildProcess, spawn } from "node:child_process";
import { constants } from "node:os";
import type { Readable } from "node:stream";

/** Status for a job that took too long, as of timeout(1). */
export const timedOutExitCode = 124;
/** The longest delay that setTimeout takes. */
export const maxTimerMs = 2 ** 31 - 1;
/** How long it is waited for the end of its streams, which a process that left the group may hold for ever. */
const streamWaitMs = 500;

export interface ProcessStart {
  /** The program by its path, or as it is found in `environment.PATH`. */
  readonly command: readonly [program: string, ...args: string[]];
  readonly directory: string;
  /** All of it: nothing comes from the worker's own. */
  readonly environment: Readonly<Record<string, string>>;
}

export interface ProcessOptions {
  /** Descriptor that takes standard output; undefined: its end is kept. */
  readonly stdout: number | undefined;
  readonly timeoutMs: number;
  /** Ends it. */
  readonly signal: AbortSignal;
  /** How long it may take to end by itself when it is being ended. */
  readonly killGraceMs: number;
  /** Bytes of each stream that are kept. */
  readonly tailBytes: number;
}

/** Resolves when the process has ended and its group is gone; rejects with the system's error when it cannot be started. */
export function runProcess(
  { command: [program, ...args], directory, environment }: ProcessStart,
  options: ProcessOptions,
): Promise<{ exitCode: number; stdoutTail: string; stderrTail: string }> {
  const { signal, timeoutMs } = options;
  const child = spawn(program, args, {
    cwd: directory,
    env: environment,
    stdio: ["ignore", options.stdout ?? "pipe", "pipe"],
    detached: true,
  });
  const stdout = new Tail(child.stdout, options.tailBytes);
  const stderr = new Tail(child.stderr, options.tailBytes);
  return new Promise((resolve, reject) => {
    let timedOut = false;
    let killTimer: NodeJS.Timeout | undefined;
    const end = () => {
      if (killTimer !== undefined) return;
      killGroup(child, "SIGTERM");
      killTimer = setTimeout(() => killGroup(child, "SIGKILL"), options.killGraceMs);
    };
    const timer = setTimeout(
      () => {
        timedOut = true;
        end();
      },
      Math.min(timeoutMs, maxTimerMs),
    );
    signal.addEventListener("abort", end, { once: true });
    const settle = (act: () => void) => {
      clearTimeout(timer);
      clearTimeout(killTimer);
      signal.removeEventListener("abort", end);
      act();
    };
    child.once("error", (cause) => {
      settle(() => reject(cause));
    });
    child.once("exit", (code, signalName) => {
      // What the program left running has no business any more; it may also hold the streams open.
      killGroup(child, "SIGKILL");
      const giveUp = setTimeout(() => {
        for (const stream of child.stdio) stream?.destroy();
      }, streamWaitMs);
      child.once("close", () => {
        clearTimeout(giveUp);
        if (timedOut) stderr.add(Buffer.from(timeoutNote(timeoutMs)));
        const exitCode = statusOf(code, signalName, timedOut);
        settle(() => resolve({ exitCode, stdoutTail: stdout.text(), stderrTail: stderr.text() }));
      });
    });
    if (signal.aborted) end();
  });
}

/** What is put behind the standard error of a job that took too long. */
export function timeoutNote(timeoutMs: number): string {
  return `\nEnded after ${timeoutMs} ms, its timeout\n`;
}

function statusOf(
  code: number | null,
  signalName: NodeJS.Signals | null,
  timedOut: boolean,
): number {
  if (timedOut) return timedOutExitCode;
  return code ?? 128 + (signalName === null ? 0 : constants.signals[signalName]);
}

function killGroup(child: ChildProcess, signalName: NodeJS.Signals): void {
  if (child.pid === undefined) return;
  try {
    process.kill(-child.pid, signalName);
  } catch {
    // No process of the group is left.
  }
}

/** The last bytes of a stream. */
class Tail {
  readonly #limit: number;
  #bytes: Buffer = Buffer.alloc(0);
  #cut = false;

  constructor(stream: Readable | null, limit: number) {
    this.#limit = limit;
    stream?.on("data", (chunk: Buffer) => this.add(chunk));
    stream?.on("error", () => undefined);
  }

  add(chunk: Buffer): void {
    const whole = Buffer.concat([this.#bytes, chunk.subarray(-this.#limit)]);
    if (whole.length > this.#limit || chunk.length > this.#limit) this.#cut = true;
    // A copy: a view would keep every chunk alive.
    this.#bytes = Buffer.from(whole.subarray(-this.#limit));
  }

  text(): string {
    return (this.#cut ? "…" : "") + this.#bytes.toString("utf8");
  }
}
