/**
 * Limits how much unsent data a writer may buffer, based on recent throughput. With slow workers
 * the buffer stays small, so that it can be flushed within seconds when another client needs the
 * write lease. With fast workers a larger buffer absorbs short pauses, such as those of commits.
 */
import type { Clock } from "../../lib/clock.ts";

const minBytes = 8 * 1024 * 1024;
/**
 * Maximum unsent data per writer. It applies however fast the workers have been, because they may
 * slow down at any time. Only the pause of a commit can raise it.
 */
const maxUnsentBytes = 32 * 1024 * 1024;
/** A writer may always want this much uncommitted data, because each commit costs a Raft log entry. */
const minUncommittedBytes = 64 * 1024 * 1024;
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

  /**
   * The uncommitted bytes that a writer needs to keep its speed. It commits at two thirds of them, so
   * at most once per time window, and the last third absorbs a commit of half a window.
   */
  get wantedBytes(): number {
    this.#advance();
    return Math.max(minUncommittedBytes, 1.5 * this.#takenBefore);
  }

  /** Replaces `unsentLimitBytes` while a commit pauses the upload. */
  get pausedLimitBytes(): number {
    return Math.max(maxUnsentBytes, this.wantedBytes / 3);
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
