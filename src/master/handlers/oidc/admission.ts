/**
 * Limits the requests to the provider that callers without a credential can cause. A provider that
 * throttled the masters would also refuse renewals, and every login would lapse.
 */
import { LRUCache } from "lru-cache";
import type { Clock } from "../../../lib/clock.ts";
import { Overloaded } from "../../../lib/fair-queue.ts";
import { RateLimiter } from "../../runtime/rate-limit.ts";

const maxRunning = 32;
const perSecond = { host: 5, total: 20 };
/** A burst may use up the allowance for this long. */
const burstMs = 4000;

export class LoginAdmission {
  readonly #clock: Clock;
  readonly #total: RateLimiter;
  readonly #hosts = new LRUCache<string, RateLimiter>({ max: 1024 });
  #running = 0;

  constructor(clock: Clock) {
    this.#clock = clock;
    this.#total = new RateLimiter(clock);
  }

  /** Runs a step of a login for `peer` (`host:port`). @throws WeirError `Busy` */
  async run<T>(peer: string, step: () => Promise<T>): Promise<T> {
    const host = peer.replace(/:\d+$/, "");
    const own = this.#hosts.get(host) ?? new RateLimiter(this.#clock);
    if (this.#running >= maxRunning || Math.max(own.restMs, this.#total.restMs) >= burstMs) {
      throw new Overloaded("Cannot sign in: too many others are signing in");
    }
    this.#hosts.set(host, own);
    own.take(1, perSecond.host);
    this.#total.take(1, perSecond.total);
    this.#running++;
    return step().finally(() => this.#running--);
  }
}
