/** Logs the failures of retried work, so that operators see lasting ones and not brief ones. */
import { type Clock, systemClock } from "../clock.ts";
import type { Logger } from "../logger.ts";

/** Longer than an election or a restart, which make all work fail for a moment. */
const defaultGraceMs = 10_000;
const warnEveryMs = 60_000;
const maxItems = 1000;
/** An item that has not failed for this long may have gone, so a new one can take its place. */
const evictAfterMs = 600_000;

interface Series {
  failures: number;
  readonly sinceMs: number;
  lastMs: number;
  hasWarned: boolean;
}

/**
 * Logs failures at debug level at first. Once the work has failed for 10 s without a success, it
 * logs a warning, at most once a minute, and then one line when the work succeeds again.
 *
 * Work on many items names the `item`, so that the success of others cannot hide its failures.
 */
export class FailureLog {
  readonly #logger: Logger;
  readonly #clock: Pick<Clock, "monotonicMs">;
  readonly #work: string;
  readonly #hint: string | undefined;
  readonly #graceMs: number;
  readonly #series = new Map<unknown, Series>();
  #warnedAtMs = -Infinity;

  /**
   * @param work Names the work in messages, such as "pack compaction".
   * @param hint Tells the operator what to check, in each warning.
   * @param graceMs Pass 0 for work whose next attempt is hours away, or that has none.
   */
  constructor(
    work: string,
    { logger, clock = systemClock }: { logger: Logger; clock?: Pick<Clock, "monotonicMs"> },
    { hint, graceMs = defaultGraceMs }: { hint?: string; graceMs?: number } = {},
  ) {
    this.#work = work;
    this.#logger = logger;
    this.#clock = clock;
    this.#hint = hint;
    this.#graceMs = graceMs;
  }

  failed(thrown: unknown, fields: object = {}, item?: unknown): void {
    const nowMs = this.#clock.monotonicMs();
    const series = this.#seriesOf(item, nowMs);
    const failures = ++series.failures;
    const forMs = Math.round(nowMs - series.sinceMs);
    const error = thrown instanceof Error ? thrown.message : String(thrown);
    const line = { ...fields, error, failures, forMs };
    if (forMs < this.#graceMs || nowMs < this.#warnedAtMs + warnEveryMs) {
      this.#logger.debug(line, `${this.#work} failed; retrying`);
      return;
    }
    this.#warnedAtMs = nowMs;
    series.hasWarned = true;
    const message = `${this.#work} ${failures === 1 ? "failed" : "keeps failing; retrying"}`;
    this.#logger.warn({ ...line, hint: this.#hint }, message);
  }

  succeeded(item?: unknown): void {
    const { failures, hasWarned } = this.#series.get(item) ?? {};
    if (hasWarned === true) this.#logger.info({ failures }, `${this.#work} works again`);
    this.#series.delete(item);
  }

  #seriesOf(item: unknown, nowMs: number): Series {
    const known = this.#series.get(item);
    const series = known ?? { failures: 0, sinceMs: nowMs, lastMs: nowMs, hasWarned: false };
    series.lastMs = nowMs;
    this.#series.delete(item);
    // The map is in the order of the latest failures. Evicting a recent one would hide all items,
    // if more than fit fail in turn.
    const [oldest] = this.#series.size < maxItems ? [] : this.#series;
    if (oldest && nowMs >= oldest[1].lastMs + evictAfterMs) this.#series.delete(oldest[0]);
    if (this.#series.size < maxItems) this.#series.set(item, series);
    return series;
  }
}
