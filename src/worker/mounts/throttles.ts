/** Holds the rate limits of each mount and layer. They outlive a UFS that is opened again. */
import type { Clock } from "../../lib/clock.ts";
import type { MountId } from "../../lib/ids.ts";
import {
  type LimitId,
  type RateLimit,
  type Resource,
  resources,
} from "../../lib/ufs-rate-limits.ts";
import { Allowance, type Draw } from "../../ufs/rate-limits/allowance.ts";
import { Throttle } from "../../ufs/rate-limits/throttle.ts";

export class Throttles {
  /** The total time that calls have waited, by priority. */
  readonly waitedSeconds = { demand: 0, load: 0, writeback: 0 };
  readonly #clock: Clock;
  readonly #drawOf: (limit: LimitId) => Draw;
  readonly #mounts = new Map<MountId, Map<string | undefined, Throttle>>();

  constructor(clock: Clock, drawOf: (limit: LimitId) => Draw) {
    this.#clock = clock;
    this.#drawOf = drawOf;
  }

  of(mount: MountId, layer: string | undefined): Throttle {
    const layers = this.#mounts.get(mount) ?? new Map<string | undefined, Throttle>();
    const allowanceOf = (resource: Resource) =>
      new Allowance({
        clock: this.#clock,
        draw: this.#drawOf({ mount, layer, resource }),
        onWaited: (priority, durationMs) =>
          void (this.waitedSeconds[priority] += durationMs / 1000),
      });
    const throttle = layers.get(layer) ?? new Throttle(allowanceOf);
    this.#mounts.set(mount, layers.set(layer, throttle));
    return throttle;
  }

  /** Turns these limits on. Others stay until the leader says that they are gone. */
  apply(limits: readonly RateLimit[]): void {
    for (const { mount, layer, resource, perSecond } of limits)
      this.of(mount, layer)[resource].limitTo(perSecond);
  }

  isLimited(mount: MountId): boolean {
    for (const each of this.#mounts.get(mount)?.values() ?? []) if (each.isLimited) return true;
    return false;
  }

  /** Counts the calls that wait for each kind of limit. */
  waitingCounts(): Record<Resource, number> {
    const countOf = (resource: Resource) =>
      this.#all().reduce((sum, each) => sum + each[resource].waitingCount, 0);
    return { bytes: countOf("bytes"), requests: countOf("requests") };
  }

  forget(mount: MountId): void {
    this.#mounts.delete(mount);
  }

  close(): void {
    for (const each of this.#all()) for (const resource of resources) each[resource].close();
  }

  #all(): Throttle[] {
    return [...this.#mounts.values()].flatMap((layers) => [...layers.values()]);
  }
}
