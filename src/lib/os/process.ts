/** Start-up and shutdown code shared by the long-running processes. */
import { readFile } from "node:fs/promises";
import { setAssertionHandler } from "../assert.ts";
import { type Config, loadConfig } from "../config/config.ts";
import { exitCodeOf, toWeirError, WeirError } from "../errors.ts";
import type { Logger } from "../logger.ts";
import { writeOrLose } from "./output.ts";
import { sendStartupReport } from "./startup-report.ts";
import { onStopSignal } from "./stop-signals.ts";

/** Timeout of a graceful stop. Acknowledged data is safe even if the stop is cut short. */
const stopLimitMs = 4500;

/**
 * Loads the configuration from an optional file, the environment and `flags`.
 * @throws WeirError `ConfigInvalid`
 */
export async function configOfProcess(
  path: string | undefined,
  flags: Readonly<Record<string, unknown>> = {},
): Promise<Config> {
  const file = path === undefined ? undefined : { path, text: await readText(path) };
  return loadConfig({ file, environment: process.env, flags });
}

async function readText(path: string): Promise<string> {
  try {
    return await readFile(path, "utf8");
  } catch (cause) {
    const detail = cause instanceof Error ? cause.message : String(cause);
    throw new WeirError("ConfigInvalid", `Cannot read "${path}": ${detail}`, { cause });
  }
}

/** Ends the process with one line on standard error and the exit status of the error's code. */
export function die(thrown: unknown, operation: string): never {
  const error = toWeirError(thrown, operation);
  printErrorLine(error.message);
  process.exit(exitCodeOf[error.code]);
}

/** Calls `end`, which must not return, on an uncaught error or a failed assertion. */
export function endOnBugs(end: (thrown: unknown) => void): void {
  process.on("uncaughtException", end);
  process.on("unhandledRejection", end);
  setAssertionHandler(end);
}

/** Writes a fatal error to standard error, and to a parent that waits for the start. Never throws. */
export function printErrorLine(message: string): void {
  writeOrLose(process.stderr, `${message}\n`);
  sendStartupReport({ error: message });
}

/**
 * Runs `stop` and exits with status 0 on SIGTERM or SIGINT. Returns a function that does the same
 * with a given status. Only the first trigger has an effect.
 */
export function stopOnSignals(options: {
  /**
   * Runs before `stop`, to save data. The shutdown timeout does not apply to it, so it must enforce
   * its own.
   */
  prepare?: () => Promise<void>;
  stop: () => Promise<void>;
  /** Time limit of `stop`; 4.5 s by default. */
  limitMs?: number;
  /** Whether `stop` saves data. Reaching the time limit is then a failure. */
  savesData?: boolean;
  /** Its `isStopping` flag is set when shutdown begins, which makes the readiness probe fail. */
  monitor?: { isStopping: boolean };
  logger: Logger;
  operation: string;
}): (exitCode: number) => void {
  let stopping = false;
  const end = (exitCode: number): void => {
    if (stopping) return;
    stopping = true;
    if (options.monitor !== undefined) options.monitor.isStopping = true;
    options.logger.info({}, "stopping");
    const onTimeout = () => {
      if (options.savesData !== true) process.exit(exitCode);
      printErrorLine(`${options.operation}: stopping timed out, so recent writes may be lost`);
      process.exit(exitCodeOf.DeadlineExceeded);
    };
    const stop = async () => {
      try {
        if (options.prepare !== undefined) await options.prepare();
      } finally {
        setTimeout(onTimeout, options.limitMs ?? stopLimitMs).unref();
        await options.stop();
      }
    };
    stop().then(
      () => process.exit(exitCode),
      (error: unknown) => die(error, options.operation),
    );
  };
  onStopSignal(() => end(0));
  return end;
}

/** Prints the readiness line, and tells a parent that waits for the start. */
export function reportReady(details: Readonly<Record<string, unknown>>): void {
  writeOrLose(process.stdout, `READY ${JSON.stringify(details)}\n`);
  sendStartupReport({ ready: details });
}
