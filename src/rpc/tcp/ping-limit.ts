/**
 * The number of unanswered pings after which a connection is closed. Counting pings rather than time
 * avoids blaming the peer for a pause of this process.
 *
 * The limit doubles each time it is reached. Closing cancels the peer's work and costs it a new
 * handshake, so a fixed limit would keep adding to the load of a peer that is only slow.
 */
import { type Clock, systemClock } from "../../lib/clock.ts";

const minCount = 5;
const maxCount = 20;
/** A raised limit lasts this long. */
const raisedMs = 600_000;

export class PingLimit {
  readonly #clock: Pick<Clock, "monotonicMs">;
  #raised = { count: minCount, untilMs: Number.NEGATIVE_INFINITY };

  constructor(clock: Pick<Clock, "monotonicMs"> = systemClock) {
    this.#clock = clock;
  }

  get count(): number {
    return this.#clock.monotonicMs() < this.#raised.untilMs ? this.#raised.count : minCount;
  }

  reached(): void {
    const count = Math.min(2 * this.count, maxCount);
    this.#raised = { count, untilMs: this.#clock.monotonicMs() + raisedMs };
  }
}
