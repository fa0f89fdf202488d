/**
 * Reports the progress of long commands on standard error. A terminal gets one line that is redrawn
 * and finally erased. Logs get a line every five seconds, as JSON with --json. Short commands print
 * nothing and make no extra requests. WEIR_PROGRESS=0 turns the reports off.
 */
import { setImmediate } from "node:timers/promises";
import { type Clock, systemClock } from "../../lib/clock.ts";
import type { CliContext, CommonOptions } from "../context.ts";
import { type Amounts, Estimator, reportText } from "./estimate.ts";
import { printable } from "../../lib/printable.ts";
import { jsonText } from "../format/output.ts";
import { toApiMessage } from "../../api/paths.ts";

type Terminal = Pick<CliContext, "stderr" | "environment">;
type Format = { readonly json?: CommonOptions["json"] | false };

export interface Task {
  /** What the command is doing, such as `Uploading`. */
  readonly label: string;
  /** The unit in which work is counted: `bytes`, or another plural noun such as `jobs`. */
  readonly unit?: string;
  /** Whether `leftMs` comes from the work's earlier runs, and not from its progress so far. */
  readonly followsPlan?: boolean;
  /** Computes the total amount of work in the background. Retried while it returns undefined. */
  readonly total?: (signal: AbortSignal) => Promise<number | undefined>;
  /** Called about once a second to update the progress of work that runs in another process. */
  readonly poll?: (progress: Progress) => Promise<void>;
}

const tickMs = 250;
const longestTurnMs = 20;
const quietMs = 500;
const pollMs = 1000;
const logIntervalMs = 5000;
const eraseLine = "\r\u001b[K";
/** The terminals whose last line is a progress report. */
const drawn = new WeakSet<Terminal["stderr"]>();
/** The streams whose last line is unfinished output of a job. Reports wait until it ends. */
const midLine = new WeakSet<Terminal["stderr"]>();

/** Writes formatted text, such as a job's output, to standard error, first erasing any progress line. */
export function printLive(stderr: Terminal["stderr"], text: string): void {
  if (text === "") return;
  stderr.write(`${drawn.delete(stderr) ? eraseLine : ""}${text}`);
  if (text.endsWith("\n")) midLine.delete(stderr);
  else midLine.add(stderr);
}

/** Writes a message as one line to standard error, first erasing any progress line. */
export function printNotice(stderr: Terminal["stderr"], line: string): void {
  stderr.write(`${drawn.delete(stderr) ? eraseLine : ""}${printable(line)}\n`);
}

/** Reports progress while `use` runs. Print the command's result afterwards. */
export async function withProgress<T>(
  context: Terminal,
  format: Format,
  task: Task,
  use: (progress: Progress) => Promise<T>,
): Promise<T> {
  const progress = new Progress(context, format, task);
  try {
    return await use(progress);
  } finally {
    progress.close();
  }
}

export class Progress {
  readonly #stderr: Terminal["stderr"];
  readonly #style: "terminal" | "lines" | "json";
  readonly #task: Task;
  readonly #clock: Clock;
  readonly #startedMs: number;
  readonly #estimator: Estimator;
  readonly #closed = new AbortController();
  readonly #amounts: { -readonly [Key in keyof Amounts]: Amounts[Key] } = {};
  #loggedMs = 0;
  #nextPollMs = 0;
  #yieldedMs = 0;
  #cancelTick: () => void;

  constructor({ stderr, environment }: Terminal, format: Format, task: Task, clock = systemClock) {
    const canRedraw = stderr.isTTY === true && environment["TERM"] !== "dumb";
    this.#style = format.json === true ? "json" : canRedraw ? "terminal" : "lines";
    this.#stderr = stderr;
    this.#task = task;
    this.#estimator = new Estimator(task);
    this.#clock = clock;
    this.#startedMs = clock.monotonicMs();
    this.#cancelTick = clock.after(quietMs, () => this.#tick());
    if (environment["WEIR_PROGRESS"] === "0") this.close();
  }

  /** Updates the progress figures. The rate is measured from the first `done` value reported. */
  update(amounts: Amounts): void {
    if (this.#amounts.done === undefined) this.#estimator.sample(this.#elapsedMs(), amounts);
    Object.assign(this.#amounts, amounts);
  }

  /** Sets the reason for the wait, which may quote a UFS's error and file names. */
  waitsFor(reason: string | undefined): void {
    this.#amounts.waitsFor = reason && toApiMessage(reason);
  }

  add(count: number): void {
    this.update({ done: (this.#amounts.done ?? 0) + count });
  }

  /** Sets the size of a backlog. A decrease counts as work done, and an increase as new work. */
  remaining(count: number): void {
    const { done = 0, total = 0 } = this.#amounts;
    const all = Math.max(total, done + count);
    this.update({ done: all - count, total: all });
  }

  /** Passes a stream through, counting its bytes. */
  async *count(source: AsyncIterable<Uint8Array>): AsyncGenerator<Uint8Array> {
    for await (const chunk of source) {
      this.add(chunk.length);
      yield chunk;
      // Yield to the event loop now and then. Reads from a local worker can be synchronous, and
      // would otherwise keep the progress timer from firing.
      if (this.#elapsedMs() - this.#yieldedMs < longestTurnMs) continue;
      await setImmediate();
      this.#yieldedMs = this.#elapsedMs();
    }
  }

  /** Prints a report now. */
  print(): void {
    if (this.#closed.signal.aborted || midLine.has(this.#stderr)) return;
    const { label, unit } = this.#task;
    const elapsedMs = (this.#loggedMs = this.#elapsedMs());
    const progress = {
      label,
      unit,
      ...this.#estimator.sample(elapsedMs, this.#amounts),
      elapsedMs,
    };
    if (this.#style === "json") this.#stderr.write(`${jsonText({ progress })}\n`);
    else if (this.#style === "lines") this.#stderr.write(`${printable(reportText(progress))}\n`);
    else {
      // Cut the line to the terminal's width, because a wrapped line could not be erased later.
      const width = (this.#stderr.columns || 80) - 1;
      // The end of a long line is kept too, because the cause of an error comes last.
      const text = printable(reportText(progress));
      const keepsEnd = progress.waitsFor !== undefined && text.length > width;
      const end = keepsEnd ? `…${text.slice(-Math.ceil(width * 0.6))}` : "";
      this.#stderr.write(eraseLine + text.slice(0, width - end.length) + end);
      drawn.add(this.#stderr);
    }
  }

  close(): void {
    this.#closed.abort();
    this.#cancelTick();
    if (drawn.delete(this.#stderr)) this.#stderr.write(eraseLine);
  }

  #elapsedMs(): number {
    return Math.round(this.#clock.monotonicMs() - this.#startedMs);
  }

  #tick(): void {
    this.#cancelTick = this.#clock.after(tickMs, () => this.#tick());
    const nowMs = this.#elapsedMs();
    if (nowMs >= this.#nextPollMs) void this.#poll();
    if (this.#style === "terminal" || nowMs - this.#loggedMs >= logIntervalMs) this.print();
  }

  async #poll(): Promise<void> {
    this.#nextPollMs = Infinity;
    const { total, poll } = this.#task;
    try {
      if (total !== undefined) this.#amounts.total ??= await total(this.#closed.signal);
      await poll?.(this);
    } catch {
      // A failed measurement must not fail the command, which reports its own errors.
    }
    this.#nextPollMs = this.#elapsedMs() + pollMs;
  }
}
