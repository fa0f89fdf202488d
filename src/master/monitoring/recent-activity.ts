/**
 * Keeps the activity samples of the last five minutes, in the leader's memory. It reads no metadata, so
 * it costs little while nobody runs `weir top`.
 *
 * Invariant: a bucket has at most twice `maxSamples` for each measure.
 */
import { thinned } from "../../rpc/activity-counters.ts";
import { maxWindowMs } from "../../rpc/protocol/master/monitoring.ts";
import type { ActivitySample, Measure } from "../../rpc/protocol/types/activity.ts";

const bucketMs = 5000;
export const maxSamples = 1024;

export class RecentActivity {
  /** By their start on the monotonic clock, oldest first. */
  readonly #buckets = new Map<number, Map<Measure, ActivitySample[]>>();

  add(samples: readonly ActivitySample[], nowMs: number): void {
    for (const each of samples) {
      const bucket = this.#buckets.getOrInsertComputed(nowMs - (nowMs % bucketMs), () => new Map());
      const all = bucket.getOrInsert(each.measure, []);
      if (all.push(each) === 2 * maxSamples) bucket.set(each.measure, condensed(all));
    }
  }

  prune(nowMs: number): void {
    for (const startMs of this.#buckets.keys())
      if (startMs + bucketMs <= nowMs - maxWindowMs) this.#buckets.delete(startMs);
  }

  /** Returns at most `maxSamples` from the buckets that end after `sinceMs`, the earlier uses first. */
  since(sinceMs: number, measure: Measure): ActivitySample[] {
    const recent = [...this.#buckets].filter(([startMs]) => startMs + bucketMs > sinceMs);
    return condensed(recent.flatMap(([, bucket]) => bucket.get(measure) ?? []));
  }
}

/** Merges the samples of each user and file. Keeping each user's together keeps their totals close. */
function condensed(all: readonly ActivitySample[]): ActivitySample[] {
  const merged = new Map<string, ActivitySample>();
  for (const each of all) {
    const key = `${each.uid} ${each.mountId} ${each.inode}`;
    merged.set(key, { ...each, amount: each.amount + (merged.get(key)?.amount ?? 0) });
  }
  if (merged.size <= maxSamples) return [...merged.values()];
  const byUser = Map.groupBy(merged.values(), ({ uid }) => uid);
  return thinned([...byUser.values()].flat(), maxSamples);
}
