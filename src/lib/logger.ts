/** A small logging interface over pino, so that pure modules do not depend on pino. */
import { pino } from "pino";
import { decodeMessage } from "./codec/names-in-text.ts";
import { jsonWithoutJobOutput } from "./job-output.ts";
import { LineOutput } from "./os/output.ts";
import { LogBuffer, type LogLevel } from "./log-buffer.ts";
import { RepeatSummary } from "./logs/repeats.ts";
import { printableJson } from "./printable.ts";

export interface Logger {
  debug(fields: object, message: string): void;
  info(fields: object, message: string): void;
  warn(fields: object, message: string): void;
  error(fields: object, message: string): void;
}

/** The logger that `createLogger` returned last. A process creates only one. */
let current: (Logger & { level: string }) | undefined;
let output: LineOutput | undefined;

/** Lets the diagnostics service read this process's recent log lines and change its log level. */
export const processLog = {
  recent: new LogBuffer(),
  /** Logs a finished JSON line, which includes its newline. */
  append(line: string): void {
    processLog.recent.add(line);
    output?.write(line);
  },
  get level(): LogLevel {
    return (current?.level ?? "info") as LogLevel;
  },
  setLevel(level: LogLevel): void {
    if (current === undefined) return;
    const from = current.level;
    // Switch to "info" briefly, so that the change is logged whatever the old and new levels are.
    current.level = "info";
    current.info({ from, to: level }, "log level changed");
    current.level = level;
  },
};

/**
 * Returns a logger that writes JSON lines, tagged with `component`, to standard output. Lines that
 * cannot be written are dropped and counted. It uses `LineOutput` because pino's default output
 * hangs on a full disk. Repeated errors are summarised, except at the debug level.
 */
export function createLogger(component: string, level = "info"): Logger {
  // Registered first, so that the output still writes the summaries when it flushes at exit.
  process.on("exit", () => summary.flush());
  output = new LineOutput(process.stdout, (lines) => logger.warn({ lines }, "log lost lines"));
  const options = {
    level,
    base: { component, pid: process.pid },
    timestamp: pino.stdTimeFunctions.isoTime,
  };
  // Any field or error can hold a name, so the whole line is decoded, and not by its caller.
  const write = (record: string) =>
    processLog.append(printableJson(decodeMessage(jsonWithoutJobOutput(record))));
  const logger = pino(options, { write });
  current = logger;
  const summary = new RepeatSummary(logger);
  const at = (level: LogLevel) => (fields: object, message: string) =>
    (logger.level === "debug" ? logger : summary)[level](fields, message);
  return { debug: at("debug"), info: at("info"), warn: at("warn"), error: at("error") };
}

export const silentLogger: Logger = {
  debug: () => undefined,
  info: () => undefined,
  warn: () => undefined,
  error: () => undefined,
};
