/**
 * A supervised process with a log file and a pid file. It restarts with backoff after a crash.
 *
 * Invariants
 * 1. At most one process runs at a time, and only while `shouldRun` is true.
 * 2. The pid file exists exactly while a process may run, so that the children of a killed
 *    supervisor can be found.
 */
import { type ChildProcess, spawn } from "node:child_process";
import { closeSync, openSync } from "node:fs";
import { systemClock } from "../../lib/clock.ts";
import { WeirError } from "../../lib/errors.ts";
import { type Layout, logOf } from "../../lib/config/local-layout.ts";
import { summarisingLines } from "../../lib/logs/repeats.ts";
import { RotatedLog, type Rotation } from "../../lib/logs/rotation.ts";
import { removePidFile, writePidFile } from "../../lib/os/pid-file.ts";
import { startupEnvironment, startupReportOf } from "../../lib/os/startup-report.ts";
import { durationText } from "../../lib/units.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import { inheritedEnvironment } from "./settings.ts";
import { stopSignal } from "../../lib/os/stop-signals.ts";

export interface ChildSpec {
  readonly name: string;
  readonly program: string;
  readonly args: readonly string[];
  readonly environment: Readonly<Record<string, string | undefined>>;
  readonly logs: Rotation;
  /** Runs before each start, to clean up after a crash. */
  readonly beforeStart?: (() => Promise<void>) | undefined;
}

/** The information that a process reports when it becomes ready. */
export interface Readiness {
  readonly port?: number;
  /** The base URL of a gateway. */
  readonly url?: string;
  readonly s3Url?: string;
}

/** The directories for the processes to run in, for their logs and for their pid files. */
type Directories = Pick<Layout, "home" | "logs" | "run">;

/** The backoff resets once a process has run for this long. */
const stableAfterMs = 10_000;
/** `ready` rejects after this many failed starts. */
const attemptsToBecomeReady = 3;

export class SupervisedChild {
  readonly spec: ChildSpec;
  readonly #layout: Directories;
  readonly #onEvent: (line: string) => void;
  readonly #rotation: RotatedLog;
  #shouldRun = false;
  #process: ChildProcess | undefined;
  #readiness: Readiness | undefined;
  #startupError: string | undefined;
  readonly #restarts = new Retry(policies.restart);
  #hasExitedCleanly = false;
  #cancelRestart: (() => void) | undefined;

  constructor(spec: ChildSpec, layout: Directories, onEvent: (line: string) => void) {
    this.spec = spec;
    this.#layout = layout;
    this.#onEvent = summarisingLines(onEvent);
    this.#rotation = new RotatedLog(this.log, spec.logs);
  }

  get name(): string {
    return this.spec.name;
  }

  get log(): string {
    return logOf(this.#layout, this.spec.name);
  }

  /** The pid while the process runs. */
  get pid(): number | undefined {
    return this.#process?.pid;
  }

  /** Starts the process and keeps it running. */
  async start(): Promise<void> {
    this.#shouldRun = true;
    this.#restarts.reset();
    this.#rotation.start();
    if (this.#process === undefined) await this.#spawn();
  }

  /** Disables restarts without stopping the running process. */
  suspend(): void {
    this.#shouldRun = false;
    this.#cancelRestart?.();
  }

  /** Simulates a crash with SIGKILL and waits for the process to exit. */
  async kill(): Promise<void> {
    const child = this.#process;
    if (child === undefined) return;
    child.kill("SIGKILL");
    await ended(child);
  }

  /**
   * Waits until the process reports that it is ready.
   * @throws WeirError `Unavailable` with its last error if it keeps exiting or times out
   */
  async ready(timeoutMs: number, signal?: AbortSignal): Promise<Readiness> {
    const retry = new Retry(policies.localPoll, { signal, timeoutMs });
    do {
      const readiness = this.readiness();
      if (readiness !== undefined) return readiness;
      if (this.#restarts.failures >= attemptsToBecomeReady)
        throw this.#failure("it exited immediately");
    } while (await retry.again());
    signal?.throwIfAborted();
    throw this.#failure(`it was not ready within ${durationText(timeoutMs)}`);
  }

  /** Returns the running process's readiness report, or undefined if it is not ready. */
  readiness(): Readiness | undefined {
    return this.#process && this.#readiness;
  }

  /** Sends `signal`, then SIGKILL after `graceMs`. Returns whether the process exited with 0. */
  async stop(graceMs: number, signal = stopSignal()): Promise<boolean> {
    this.suspend();
    this.#rotation.stop();
    const child = this.#process;
    if (child === undefined) return this.#hasExitedCleanly;
    child.kill(signal);
    child.kill("SIGCONT");
    const cancel = systemClock.after(graceMs, () => {
      this.#onEvent(`${this.name} did not exit within ${durationText(graceMs)} and was killed`);
      child.kill("SIGKILL");
    });
    await ended(child);
    cancel();
    return child.exitCode === 0;
  }

  async #spawn(): Promise<void> {
    await this.spec.beforeStart?.();
    await this.#rotation.check();
    if (!this.#shouldRun || this.#process !== undefined) return;
    const log = openSync(this.log, "a", 0o600);
    try {
      this.#readiness = undefined;
      const startedMs = performance.now();
      const child = spawn(this.spec.program, this.spec.args, {
        cwd: this.#layout.home,
        env: { ...inheritedEnvironment(), ...this.spec.environment, ...startupEnvironment },
        stdio: ["ignore", log, log, "pipe"],
        // Give the child its own process group, so that Ctrl-C reaches only the supervisor, which
        // then stops the children in the right order.
        detached: true,
      });
      this.#process = child;
      void startupReportOf<Readiness>(child).then(({ ready, error }) => {
        if (this.#process === child) this.#readiness = ready;
        this.#startupError = ready === undefined ? (error ?? this.#startupError) : undefined;
      });
      child.once("error", (error) => this.#ended(child, error.message, startedMs));
      child.once("exit", (status, signal) => {
        this.#ended(child, signal ?? `status ${String(status)}`, startedMs);
      });
      if (child.pid !== undefined) writePidFile(this.#layout.run, this.name, child.pid);
    } finally {
      closeSync(log);
    }
  }

  #ended(child: ChildProcess, exitReason: string, startedMs: number): void {
    if (this.#process !== child) return;
    this.#process = undefined;
    this.#hasExitedCleanly = child.exitCode === 0;
    removePidFile(this.#layout.run, this.name);
    if (!this.#shouldRun) return;
    if (performance.now() - startedMs > stableAfterMs) this.#restarts.reset();
    const delayMs = this.#restarts.nextPauseMs();
    this.#onEvent(`${this.name} exited (${exitReason}); restarting in ${durationText(delayMs)}`);
    this.#cancelRestart = systemClock.after(delayMs, () => {
      this.#spawn().catch((error: unknown) => {
        this.#onEvent(`${this.name} cannot start: ${String(error)}`);
      });
    });
  }

  #failure(reason: string): WeirError {
    const detail = this.#startupError === undefined ? "" : `: ${this.#startupError}`;
    return new WeirError(
      "Unavailable",
      `Cannot start ${this.name}: ${reason}${detail}. Log: ${this.log}`,
    );
  }
}

function ended(child: ChildProcess): Promise<void> {
  return new Promise((resolve) => {
    if (child.exitCode !== null || child.signalCode !== null || child.pid === undefined) resolve();
    else child.once("exit", () => resolve());
  });
}
