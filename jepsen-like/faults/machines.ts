/** Clock faults and slow disks. */
import type { Random } from "../../src/lib/clock.ts";
import type { Illness } from "../cluster/machine.ts";
import type { Strikes } from "../nemesis.ts";
import { some, type Victims } from "./victims.ts";

export function machineStrikes({ machines }: Victims) {
  const all = [...machines];
  const make = (random: Random, what: keyof Illness, value: number, how: string) => {
    const struck = some(all, random);
    for (const [, machine] of struck) machine.set({ [what]: value });
    const heal = async () => {
      for (const [, machine] of struck) machine.set({ [what]: 0 });
    };
    return Promise.resolve({ victim: `${struck.map(([name]) => name).join(", ")}: ${how}`, heal });
  };
  return {
    // Moves the clock forward or backward by seconds to days, until healed.
    "skip-clock": (random) => {
      const offsetMs = signOf(random) * 1000 * 10 ** random.below(7);
      return make(random, "clockOffsetMs", offsetMs, `${offsetMs / 1000} s`);
    },
    // The drift ranges from that of a cheap clock up to 5%.
    "drift-clock": (random) => {
      const driftPpm = signOf(random) * 100 * (1 + random.below(500));
      return make(random, "driftPpm", driftPpm, `${driftPpm / 10_000} % too fast`);
    },
    "slow-disk": (random) => {
      const syncDelayMs = 10 * 2 ** random.below(8);
      return make(random, "syncDelayMs", syncDelayMs, `${syncDelayMs} ms for each sync`);
    },
  } satisfies Strikes;
}

function signOf(random: Random): 1 | -1 {
  return random.below(2) === 0 ? 1 : -1;
}
