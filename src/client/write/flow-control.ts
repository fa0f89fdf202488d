/**
 * Limits how much unsent data a writer may buffer, based on recent throughput. With slow workers
 * the buffer stays small, so that it can be flushed within seconds when another client needs the
 * write lease. With fast workers a larger buffer absorbs short pauses.
 */
import type { Clock } from "../../lib/clock.ts";

const minBytes = 8 * 1024 * 1024;
/**
 * Maximum unsent data per writer. It applies however fast the workers have been, because they may
 * slow down at any time.
 */
export const maxUnsentBytes = 32 * 1024 * 1024;
const windowMs = 100;

export class WriteFlowControl {
  readonly #clock: Pick<Clock, "monotonicMs">;
  #window = 0;
  /** Bytes that workers accepted in the current and the previous time window. */
  #taken = 0;
  #takenBefore = 0;

  constructor(clock: Pick<Clock, "monotonicMs">) {
    this.#clock = clock;
  }

  /**
   * The current limit: as many bytes as workers accepted in the last 100 to 200 ms, but at least 8
   * MiB and at most 32 MiB.
   */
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
