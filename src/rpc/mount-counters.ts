/** Counts reads and UFS fetches by mount. Their difference is what the cache has saved. */
import type { MountId } from "../lib/ids.ts";
import { mountTrafficKeys, type MountTraffic } from "./protocol/traffic.ts";

type Counts = { -readonly [Key in keyof MountTraffic]-?: NonNullable<MountTraffic[Key]> };

export class MountCounters {
  readonly #counts = new Map<MountId, Counts>();

  /** Returns a mount's counters. Increment them at once, because `take` detaches them. */
  of(mountId: MountId): Counts {
    let counts = this.#counts.get(mountId);
    if (counts === undefined) {
      const zeros = Object.fromEntries(mountTrafficKeys.map((key) => [key, 0]));
      this.#counts.set(mountId, (counts = { mountId, ...zeros } as Counts));
    }
    return counts;
  }

  add(all: readonly MountTraffic[]): void {
    for (const more of all) {
      const counts = this.of(more.mountId);
      for (const key of mountTrafficKeys) counts[key] += more[key] ?? 0;
    }
  }

  /** Returns all counters and resets them. */
  take(): MountTraffic[] {
    const all = [...this.#counts.values()];
    this.#counts.clear();
    return all;
  }

  retain(isKept: (mount: MountId) => boolean): void {
    for (const id of this.#counts.keys()) if (!isKept(id)) this.#counts.delete(id);
  }
}
