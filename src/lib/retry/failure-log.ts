/** Logs the failures of retried work, so that operators see lasting ones and not brief ones. */
import { type Clock, systemClock } from "../clock.ts";
import type { Logger } from "../logger.ts";

/** Longer than an election or a restart, which make all work fail for a moment. */
const graceMs = 10_000;
const warnEveryMs = 60_000;

/**
 * Logs failures at debug level at first. Once the work has failed for 10 s without a success, it
 * logs a warning, at most once a minute, and then one line when the work succeeds again.
 */
export class FailureLog {
  readonly #logger: Logger;
  readonly #clock: Pick<Clock, "monotonicMs">;
  readonly #work: string;
  #failures = 0;
  #sinceMs = 0;
  #warnedAtMs: number | undefined;

  /** @param work Names the work in messages, such as "pack compaction". */
  constructor(
    work: string,
    { logger, clock = systemClock }: { logger: Logger; clock?: Pick<Clock, "monotonicMs"> },
  ) {
    this.#work = work;
    this.#logger = logger;
    this.#clock = clock;
  }

  failed(thrown: unknown, fields: object = {}): void {
    const nowMs = this.#clock.monotonicMs();
    if (this.#failures++ === 0) this.#sinceMs = nowMs;
    const forMs = Math.round(nowMs - this.#sinceMs);
    const error = thrown instanceof Error ? thrown.message : String(thrown);
    const line = { ...fields, error, failures: this.#failures, forMs };
    if (forMs < graceMs || nowMs < (this.#warnedAtMs ?? -Infinity) + warnEveryMs) {
      this.#logger.debug(line, `${this.#work} failed; retrying`);
      return;
    }
    this.#warnedAtMs = nowMs;
    this.#logger.warn(line, `${this.#work} keeps failing; retrying`);
  }

  succeeded(): void {
    if (this.#warnedAtMs !== undefined)
      this.#logger.info({ failures: this.#failures }, `${this.#work} works again`);
    this.#failures = 0;
    this.#warnedAtMs = undefined;
  }
}
