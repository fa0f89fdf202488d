/**
 * Summarises repeated errors, so that neither a lasting fault nor a remote peer can flood a log.
 *
 * Lines belong to the same series if they have the same level, message and error, apart from
 * numbers, paths and quoted names. A series logs its first lines in full. After that, it logs only
 * its latest line once a minute, with the number of lines that this stands for in `repeated`.
 *
 * Invariants
 * 1. Every line is either logged or counted in a summary.
 * 2. Memory is bounded. Beyond the limits, different errors share a series.
 */
import { type Clock, systemClock } from "../clock.ts";
import type { LogLevel } from "../log-buffer.ts";

/** The same as in logger.ts, which imports this module. */
type Logger = Readonly<Record<LogLevel, (fields: object, message: string) => void>>;

const linesInFull = 10;
const summaryEveryMs = 60_000;
/** A series that has been quiet for this long is over, so its next lines are logged in full. */
const quietMs = 600_000;
/** Limited separately, so that one message with ever new errors cannot hide other messages. */
const maxErrorsPerMessage = 8;
const maxMessages = 256;

interface Series {
  lines: number;
  lastMs: number;
  /** The lines since the last summary that were not logged, and the latest of them. */
  omitted?: { count: number; level: LogLevel; fields: object; message: string } | undefined;
}

export class RepeatSummary implements Logger {
  readonly #output: Logger;
  readonly #clock: Pick<Clock, "monotonicMs">;
  /** By message, and then by error. */
  readonly #series = new Map<string, Map<string, Series>>();
  #sweptMs = -Infinity;
  #timer: NodeJS.Timeout | undefined;

  constructor(output: Logger, clock: Pick<Clock, "monotonicMs"> = systemClock) {
    this.#output = output;
    this.#clock = clock;
  }

  readonly debug = (fields: object, message: string) => this.#output.debug(fields, message);
  readonly warn = (fields: object, message: string) => this.#log("warn", fields, message);
  readonly error = (fields: object, message: string) => this.#log("error", fields, message);
  /** Lines without an error record events, such as logins, and each of them matters. */
  readonly info = (fields: object, message: string) => {
    if (!("err" in fields || "error" in fields)) this.#output.info(fields, message);
    else this.#log("info", fields, message);
  };

  /** Logs the pending summaries now. */
  flush(): void {
    clearTimeout(this.#timer);
    this.#timer = undefined;
    for (const errors of this.#series.values()) {
      for (const series of errors.values()) {
        if (series.omitted === undefined) continue;
        const { count, level, fields, message } = series.omitted;
        series.omitted = undefined;
        this.#output[level]({ ...fields, repeated: count }, message);
      }
    }
  }

  #log(level: LogLevel, fields: object, message: string): void {
    const nowMs = this.#clock.monotonicMs();
    if (nowMs >= this.#sweptMs + summaryEveryMs) this.#forgetQuiet(nowMs);
    const errors = entryOf(this.#series, `${level} ${patternOf(message)}`, maxMessages, newMap);
    const series = entryOf(errors, patternOf(errorOf(fields)), maxErrorsPerMessage, newSeries);
    series.lastMs = nowMs;
    if (++series.lines <= linesInFull) {
      this.#output[level](fields, message);
      return;
    }
    series.omitted = { count: (series.omitted?.count ?? 0) + 1, level, fields, message };
    this.#timer ??= setTimeout(() => this.flush(), summaryEveryMs).unref();
  }

  #forgetQuiet(nowMs: number): void {
    this.#sweptMs = nowMs;
    for (const [message, errors] of this.#series) {
      for (const [error, { lastMs, omitted }] of errors)
        if (omitted === undefined && nowMs >= lastMs + quietMs) errors.delete(error);
      if (errors.size === 0) this.#series.delete(message);
    }
  }
}

/** Returns a function that passes lines of plain text to `write`, and summarises repeated ones. */
export function summarisingLines(write: (line: string) => void): (line: string) => void {
  const log = ({ repeated }: { repeated?: number }, line: string) =>
    write(repeated === undefined ? line : `${line} (${repeated} like this in the last minute)`);
  const summary = new RepeatSummary({ debug: log, info: log, warn: log, error: log });
  return (line) => summary.warn({}, line);
}

const newMap = () => new Map<string, Series>();
const newSeries = (): Series => ({ lines: 0, lastMs: 0 });

/** Returns the entry for `key`. Once the map has `max` entries, further keys share one. */
function entryOf<T>(map: Map<string, T>, key: string, max: number, create: () => T): T {
  const own = map.size < max || map.has(key) ? key : "\0others";
  if (!map.has(own)) map.set(own, create());
  return map.get(own)!;
}

function errorOf(fields: object): string | undefined {
  const { err, error, reason, message } = fields as Record<string, unknown>;
  const found = err ?? error ?? message ?? reason;
  if (found instanceof Error) return found.message;
  return typeof found === "string" ? found : undefined;
}

/** Removes the parts of a text that differ between occurrences of the same error. */
function patternOf(text = ""): string {
  return text
    .slice(0, 2000)
    .replace(/"[^"]*"|'[^']*'|[^\s"']+/g, (word) => (/["'\d/]/.test(word) ? "_" : word))
    .slice(0, 200);
}
