/** Starts a mount process in the background, in its own session and with a log file. */
import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { closeSync, mkdirSync, openSync } from "node:fs";
import { homedir } from "node:os";
import { dirname, join } from "node:path";
import { waitAtMost } from "../../lib/clock.ts";
import { type ErrorCode, exitCodeOf, toWeirError, WeirError } from "../../lib/errors.ts";
import { startupEnvironment, startupReportOf } from "../../lib/os/startup-report.ts";
import { programFile } from "../../lib/package.ts";

/**
 * How long to wait for the mount process to become ready. Only a hung process takes this long; a
 * process that cannot reach the cluster exits sooner with its own error.
 */
const readyTimeoutMs = 180_000;

/** The details that a mount process reports once the file system is mounted. */
export interface MountReady {
  readonly mountPoint: string;
  readonly transport: string;
  /** The process that handles the mount's FUSE requests. */
  readonly pid: number;
  readonly supervisorPid: number;
}

/** Returns a mount's default log path: in /var/log for root, else in the user's state directory. */
export function logOfMount(
  directory: string,
  environment: Readonly<Record<string, string | undefined>>,
): string {
  const state = environment["XDG_STATE_HOME"] ?? join(homedir(), ".local/state");
  const logs = process.geteuid?.() === 0 ? "/var/log/weir" : join(state, "weir");
  return join(logs, `fuse${directory.replaceAll("/", "-")}.log`);
}

/**
 * Resolves once the file system is mounted.
 * @throws WeirError the error and code of the process, if it exits first
 */
export async function mountInBackground(options: {
  readonly args: readonly string[];
  readonly log: string;
  readonly environment: Readonly<Record<string, string | undefined>>;
  readonly signal: AbortSignal;
}): Promise<MountReady> {
  const { args, log: path, environment, signal } = options;
  const log = openLog(path);
  const child = spawn(process.execPath, [programFile("fuse/main"), ...args, "--log", path], {
    // Do not hold on to the caller's working directory or terminal.
    cwd: "/",
    detached: true,
    stdio: ["ignore", log, log, "pipe"],
    env: { ...environment, ...startupEnvironment },
  });
  closeSync(log);
  const exited = once(child, "exit").catch(() => undefined);
  try {
    const outcome = Promise.race([
      startupReportOf<MountReady>(child).then(async (report) => {
        if (report.ready === undefined) await exited;
        return report;
      }),
      once(signal, "abort").then(() => undefined),
    ]);
    const report = signal.aborted ? undefined : await waitAtMost(readyTimeoutMs, outcome);
    signal.throwIfAborted();
    if (report?.ready !== undefined) return report.ready;
    if (report !== undefined) throw failureOf(report.error, child, path);
    throw new WeirError("DeadlineExceeded", `Cannot mount: timed out; see "${path}"`);
  } catch (error) {
    child.kill("SIGTERM");
    throw error;
  } finally {
    child.stdio[3]?.destroy();
    child.unref();
  }
}

function openLog(path: string): number {
  try {
    mkdirSync(dirname(path), { recursive: true });
    return openSync(path, "a+", 0o640);
  } catch (error) {
    throw toWeirError(error, `Cannot write the log "${path}"`);
  }
}

function failureOf(
  error: string | undefined,
  { exitCode, signalCode }: ChildProcess,
  log: string,
): WeirError {
  const codes = Object.keys(exitCodeOf) as ErrorCode[];
  const code = codes.find((each) => exitCodeOf[each] === exitCode) ?? "Internal";
  const exitReason = signalCode ?? `status ${String(exitCode)}`;
  const text = error ?? `Cannot mount: the process ended (${exitReason}); see "${log}"`;
  return new WeirError(code, text);
}
