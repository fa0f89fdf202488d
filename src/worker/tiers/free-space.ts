/**
 * How much the disks of the tiers have free, looked at every few seconds: others may use them as well, and a tier may have a larger
 * quota than its disks have room.
 */
import { type Clock, sleepOn } from "../../lib/clock.ts";
import type { Tier } from "./tiers.ts";

const lookEveryMs = 5000;

export async function lookAtDisks(tiers: readonly Tier[]): Promise<void> {
  await Promise.all(tiers.flatMap(({ directories }) => directories.map((each) => each.look())));
}

/** Runs until the signal ends it. */
export async function watchFreeSpace(
  { tiers, clock }: { readonly tiers: readonly Tier[]; readonly clock: Clock },
  signal: AbortSignal,
): Promise<void> {
  while (!signal.aborted) {
    await lookAtDisks(tiers);
    await sleepOn(clock, lookEveryMs, signal);
  }
}
