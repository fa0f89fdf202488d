/** Limits the streams that users have open on one worker, so that no user can starve the others. */
import { Overloaded } from "../../lib/fair-queue.ts";
import { CreditPool } from "./credit.ts";

export const maxStreamsPerUser = 4096;
const maxStreamsOfAllUsers = 16_384;
/**
 * Maximum concurrent write streams per user: three quarters of the worker's total. Further writes
 * wait until one of that user's streams ends.
 */
export const maxWritesPerUser = 384;

export class UserStreams {
  readonly #byUser = new Map<string, { count: number; readonly writes: CreditPool }>();
  #count = 0;

  /**
   * Runs `serve`, counting it against the user's stream limit. `serve` receives a pool that limits
   * this user's concurrent writes, and must open a stream in that pool before it writes.
   * @throws WeirError `Busy` if there are too many streams
   */
  async run(user: string, serve: (writes: CreditPool) => Promise<void>): Promise<void> {
    const own = this.#byUser.get(user) ?? {
      count: 0,
      writes: new CreditPool({ streams: maxWritesPerUser }),
    };
    if (own.count >= maxStreamsPerUser || this.#count >= maxStreamsOfAllUsers) {
      const reason = `too many streams are open on this worker (${own.count} by this user, ${this.#count} in total)`;
      throw new Overloaded(`Cannot open a block stream: ${reason}`);
    }
    this.#byUser.set(user, own);
    own.count++;
    this.#count++;
    try {
      await serve(own.writes);
    } finally {
      this.#count--;
      if (--own.count === 0) this.#byUser.delete(user);
    }
  }
}
