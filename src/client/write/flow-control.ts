/**
 * How far a writer may be ahead of its workers. A lease that is recalled leaves a few seconds to publish what was taken, so that is
 * little where they are slow; where they are fast it is more, or the writer would stand still for each of their short pauses.
 */
import type { Clock } from "../../lib/clock.ts";

const minBytes = 8 * 1024 * 1024;
/** Workers may become slow at any time. */
export const maxUnsentBytes = 32 * 1024 * 1024;
const windowMs = 100;

export class WriteFlowControl {
  readonly #clock: Pick<Clock, "monotonicMs">;
  #window = 0;
  /** Bytes that the workers took in that window, and in the one before it. */
  #taken = 0;
  #takenBefore = 0;

  constructor(clock: Pick<Clock, "monotonicMs">) {
    this.#clock = clock;
  }

  /** As many as the workers have taken in the last tenth of a second or two: 8 to 32 MiB. */
  get unsentLimitBytes(): number {
    this.#advance();
    return Math.min(maxUnsentBytes, Math.max(minBytes, this.#takenBefore + this.#taken));
  }

  taken(bytes: number): void {
    this.#advance();
    this.#taken += bytes;
  }

  #advance(): void {
    const window = Math.floor(this.#clock.monotonicMs() / windowMs);
    if (window === this.#window) return;
    this.#takenBefore = window === this.#window + 1 ? this.#taken : 0;
    this.#taken = 0;
    this.#window = window;
  }
}
