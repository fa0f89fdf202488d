/** Polls the tiers' free disk space. Disks may be shared, or smaller than the tier's quota. */
import { type Clock, sleepOn } from "../../lib/clock.ts";
import type { Tier } from "../storage/block-file.ts";

const pollIntervalMs = 5000;

export async function refreshFreeSpace(tiers: readonly Tier[]): Promise<void> {
  await Promise.all(tiers.flatMap(({ directories }) => directories.map((each) => each.look())));
}

/** Measures the free space of all tiers periodically, until `signal` aborts. */
export async function watchFreeSpace(
  { tiers, clock }: { readonly tiers: readonly Tier[]; readonly clock: Clock },
  signal: AbortSignal,
): Promise<void> {
  while (!signal.aborted) {
    await refreshFreeSpace(tiers);
    await sleepOn(clock, pollIntervalMs, signal);
  }
}
