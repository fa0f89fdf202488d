/** Starts the process of a mount in the background: a session of its own, its output in a log file. */
import { type ChildProcess, spawn } from "node:child_process";
import { closeSync, fstatSync, mkdirSync, openSync, readSync } from "node:fs";
import { homedir } from "node:os";
import { dirname, join } from "node:path";
import { sleep } from "../../lib/clock.ts";
import { type ErrorCode, exitCodeOf, toWeirError, WeirError } from "../../lib/errors.ts";
import { argumentsOf } from "../start/programs.ts";

/** The process gives up by itself long before, where the cluster does not answer. */
const readyLimitMs = 180_000;
const maxLogBytes = 256 * 1024;

/** What the process said when it was mounted. */
export interface MountReady {
  readonly mountPoint: string;
  readonly transport: string;
  /** The serving process. */
  readonly pid: number;
  readonly supervisorPid: number;
}

/** Where the log of a mount lies by default: of root's below /var/log, of others' in their home. */
export function logOfMount(
  directory: string,
  environment: Readonly<Record<string, string | undefined>>,
): string {
  const state = environment["XDG_STATE_HOME"] ?? join(homedir(), ".local/state");
  const logs = process.geteuid?.() === 0 ? "/var/log/weir" : join(state, "weir");
  return join(logs, `fuse${directory.replaceAll("/", "-")}.log`);
}

/**
 * Resolves when the mount is there.
 * @throws WeirError what the process said when it ended, with its code
 */
export async function mountInBackground(options: {
  readonly args: readonly string[];
  readonly log: string;
  readonly environment: Readonly<Record<string, string | undefined>>;
  readonly signal: AbortSignal;
}): Promise<MountReady> {
  const { args, log: path, environment, signal } = options;
  const log = openLog(path);
  const offset = fstatSync(log).size;
  const child = spawn(process.execPath, [...argumentsOf("fuse"), ...args], {
    // It is to hold no directory, and no terminal.
    cwd: "/",
    detached: true,
    stdio: ["ignore", log, log],
    env: { ...environment },
  });
  child.on("error", () => undefined);
  child.unref();
  try {
    for (const endMs = performance.now() + readyLimitMs; ; ) {
      const hasEnded =
        child.pid === undefined || child.exitCode !== null || child.signalCode !== null;
      const said = textFrom(log, offset);
      const ready = readinessIn(said, child.pid);
      if (ready !== undefined) return ready;
      if (hasEnded) throw failureOf(said, child, path);
      if (performance.now() > endMs) {
        throw new WeirError("DeadlineExceeded", `Cannot mount: no answer in time; see "${path}"`);
      }
      await sleep(20, signal);
    }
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

/** Exported for its test: others may write to the same log. */
export function readinessIn(said: string, pid: number | undefined): MountReady | undefined {
  for (const [, details] of said.matchAll(/^READY (\{.*\})$/gm)) {
    const ready = JSON.parse(details!) as MountReady;
    if (ready.supervisorPid === pid) return ready;
  }
  return undefined;
}

/** What a process says last is for people, and may have several lines; all else in the log is JSON. */
export function complaintIn(said: string): string | undefined {
  const lines = said.split("\n");
  const start = lines.findLastIndex((line) => line.startsWith("Cannot "));
  if (start < 0) return undefined;
  const rest = lines.slice(start);
  const end = rest.findIndex((line) => line === "" || line.startsWith("{"));
  return rest.slice(0, end < 0 ? undefined : end).join("\n");
}

function failureOf(said: string, { exitCode, signalCode }: ChildProcess, log: string): WeirError {
  const codes = Object.keys(exitCodeOf) as ErrorCode[];
  const code = codes.find((each) => exitCodeOf[each] === exitCode) ?? "Internal";
  const how = signalCode ?? `status ${String(exitCode)}`;
  const text = complaintIn(said) ?? `Cannot mount: the process ended (${how}); see "${log}"`;
  return new WeirError(code, text);
}
