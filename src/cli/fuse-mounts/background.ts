/** Starts a mount process in the background, in its own session and with a log file. */
import { type ChildProcess, spawn } from "node:child_process";
import { closeSync, fstatSync, mkdirSync, openSync, readSync } from "node:fs";
import { homedir } from "node:os";
import { dirname, join } from "node:path";
import { type ErrorCode, exitCodeOf, toWeirError, WeirError } from "../../lib/errors.ts";
import { nodeArguments } from "../../lib/package.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";

/**
 * How long to wait for the mount process to become ready. Only a hung process takes this long; a
 * process that cannot reach the cluster exits sooner with its own error.
 */
const readyTimeoutMs = 180_000;
const maxLogBytes = 256 * 1024;

/** The details that a mount process logs in its READY line once the file system is mounted. */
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
  let offset = fstatSync(log).size;
  const child = spawn(process.execPath, [...nodeArguments("fuse/main"), ...args, "--log", path], {
    // Do not hold on to the caller's working directory or terminal.
    cwd: "/",
    detached: true,
    stdio: ["ignore", log, log],
    env: { ...environment },
  });
  child.on("error", () => undefined);
  child.unref();
  try {
    const retry = new Retry(policies.localPoll, { signal, timeoutMs: readyTimeoutMs });
    do {
      const hasEnded =
        child.pid === undefined || child.exitCode !== null || child.signalCode !== null;
      // The process rotates a full log when it starts.
      if (fstatSync(log).size < offset) offset = 0;
      const logText = textFrom(log, offset);
      const ready = readinessIn(logText, child.pid);
      if (ready !== undefined) return ready;
      if (hasEnded) throw failureOf(logText, child, path);
    } while (await retry.again());
    signal.throwIfAborted();
    throw new WeirError("DeadlineExceeded", `Cannot mount: timed out; see "${path}"`);
  } catch (error) {
    child.kill("SIGTERM");
    throw error;
  } finally {
    closeSync(log);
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

function textFrom(log: number, offset: number): string {
  const buffer = Buffer.alloc(maxLogBytes);
  return buffer.toString("utf8", 0, readSync(log, buffer, 0, buffer.length, offset));
}

/**
 * Finds the READY line that belongs to the mount supervisor with this `pid`. The pid is compared
 * because other mount processes may write to the same log.
 */
export function readinessIn(logText: string, pid: number | undefined): MountReady | undefined {
  for (const [, details] of logText.matchAll(/^READY (\{.*\})$/gm)) {
    const ready = JSON.parse(details!) as MountReady;
    if (ready.supervisorPid === pid) return ready;
  }
  return undefined;
}

/** Extracts the last plain-text error, which may span lines, from a log of JSON lines. */
export function lastErrorIn(logText: string): string | undefined {
  const lines = logText.split("\n");
  const start = lines.findLastIndex((line) => line.startsWith("Cannot "));
  if (start < 0) return undefined;
  const rest = lines.slice(start);
  const end = rest.findIndex((line) => line === "" || line.startsWith("{"));
  return rest.slice(0, end < 0 ? undefined : end).join("\n");
}

function failureOf(
  logText: string,
  { exitCode, signalCode }: ChildProcess,
  log: string,
): WeirError {
  const codes = Object.keys(exitCodeOf) as ErrorCode[];
  const code = codes.find((each) => exitCodeOf[each] === exitCode) ?? "Internal";
  const exitReason = signalCode ?? `status ${String(exitCode)}`;
  const text =
    lastErrorIn(logText) ?? `Cannot mount: the process ended (${exitReason}); see "${log}"`;
  return new WeirError(code, text);
}
