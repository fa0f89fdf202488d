/**
 * Limits the work that the change feed does for one ordinary user. Streams bypass the fair queue,
 * and the cost of checking a topic grows with its depth and hard links, which the user chooses.
 */
import type { Schema } from "../../lib/codec/schema.ts";
import type { Clock } from "../../lib/clock.ts";
import type { PointReader } from "../metastore/types.ts";

/** The rows that the feed may read for a user in each window. */
export const rowsPerWindow = 100_000;
export const windowMs = 250;

const exceeded = new Error("The change feed's budget is exceeded");

export class FeedBudget {
  readonly #clock: Clock;
  #window = 0;
  #spent = 0;

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** Returns whether the budget still covers this many rows, and if so, spends them. */
  spend(rows: number): boolean {
    this.#renew();
    if (this.#spent + rows > rowsPerWindow) return false;
    this.#spent += rows;
    return true;
  }

  /** Returns the result of `check`, or undefined if `share` of the budget is spent before it ends. */
  run<T>(reader: PointReader, share: number, check: (reader: PointReader) => T): T | undefined {
    this.#renew();
    const counted = () => {
      if (this.#spent >= share * rowsPerWindow) throw exceeded;
      this.#spent++;
      return reader;
    };
    try {
      return check({
        get: (key) => counted().get(key),
        read: <R>(schema: Schema<R>, key: string) => counted().read(schema, key),
      });
    } catch (thrown) {
      if (thrown !== exceeded) throw thrown;
      return undefined;
    }
  }

  #renew(): void {
    const window = Math.floor(this.#clock.monotonicMs() / windowMs);
    if (window !== this.#window) [this.#window, this.#spent] = [window, 0];
  }
}
