/** A leader's rate limits and any number of workers' mount tables, on a manual clock. */
import { setImmediate as nextTurn } from "node:timers/promises";
import type { MountId } from "../../../src/lib/ids.ts";
import { rateLimitsOf } from "../../../src/lib/ufs-rate-limits.ts";
import { UfsRateLimits } from "../../../src/master/rate-limits/ufs-rate-limits.ts";
import type { MountTarget } from "../../../src/rpc/protocol/tasks.ts";
import { Throttles } from "../../../src/worker/mounts/throttles.ts";
import { UfsMounts, type UfsMountsOptions } from "../../../src/worker/mounts/ufs-mounts.ts";
import { ManualClock } from "../../support/manual-clock.ts";

export class LimitedCluster {
  readonly clock = new ManualClock();
  mount: MountTarget;
  leader!: UfsRateLimits;
  draws = 0;
  readonly #workers: Throttles[] = [];
  #term = new AbortController();

  constructor(options: MountTarget["options"], more: Partial<MountTarget> = {}) {
    this.mount = { id: 2 as MountId, uri: "s3://bucket", readOnly: false, options, ...more };
    this.elect();
  }

  depose(): void {
    this.#term.abort();
  }

  elect(): void {
    this.depose();
    this.#term = new AbortController();
    this.leader = new UfsRateLimits({
      clock: this.clock,
      limitsOf: () => rateLimitsOf(this.mount),
      workerCount: () => this.#workers.length,
      leaderTerm: this.#term,
    });
  }

  /** Replaces the mount's options, and tells the workers as a heartbeat does. */
  update(options: MountTarget["options"]): void {
    this.mount = { ...this.mount, options };
    for (const each of this.#workers) each.apply(rateLimitsOf(this.mount));
  }

  addWorker(): Throttles {
    const throttles = new Throttles(this.clock, (limit) => (request) => {
      this.draws++;
      return this.leader.take({ ...limit, ...request }, this.#term.signal);
    });
    this.#workers.push(throttles);
    throttles.apply(rateLimitsOf(this.mount));
    return throttles;
  }

  addMounts(open: UfsMountsOptions["open"]): UfsMounts {
    const targets = async () => ({ mounts: [this.mount] });
    const throttles = this.addWorker();
    return new UfsMounts({ targets, open, clock: this.clock, localInFlight: 4, throttles });
  }

  async run(seconds: number, stepMs = 25): Promise<void> {
    await nextTurn();
    for (let ms = 0; ms < 1000 * seconds; ms += stepMs) {
      this.clock.advance(stepMs);
      await nextTurn();
    }
  }

  /** Advances the clock until `work` ends, and returns the simulated seconds. */
  async secondsOf(work: Promise<unknown>): Promise<number> {
    const startMs = this.clock.monotonicMs();
    const ended = work.then(() => true);
    while (!(await Promise.race([ended, nextTurn(false)]))) this.clock.advance(100);
    return (this.clock.monotonicMs() - startMs) / 1000;
  }
}
