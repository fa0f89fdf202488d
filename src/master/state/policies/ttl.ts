/** TTL arithmetic and clock drift detection. Pure. */
import type { Timestamp } from "../../../rpc/protocol/namespace.ts";
import type { StateClock } from "../core/model.ts";

/**
 * How far wall time may drift from cluster time before the wall clock is no longer trusted. Cluster
 * time advances only while there is a leader, so downtime counts as drift.
 */
export const clockToleranceMs = 24 * 3_600_000;

/** Returns the elapsed wall time minus the elapsed cluster time. */
export function clockDriftMs(from: StateClock, to: StateClock): number {
  const wallMs = milliseconds(to.wallTime) - milliseconds(from.wallTime);
  return wallMs - (to.clusterTimeMs - from.clusterTimeMs);
}

/**
 * Returns whether the wall clock has stayed within `clockToleranceMs` of cluster time since the
 * reference reading `from`. False if there is no such reading yet.
 */
export function isClockTrusted(from: StateClock | undefined, now: StateClock): boolean {
  return from !== undefined && Math.abs(clockDriftMs(from, now)) <= clockToleranceMs;
}

function milliseconds({ sec, nsec }: Timestamp): number {
  return sec * 1000 + Math.floor(nsec / 1_000_000);
}

/** Returns whether `seconds` have passed since `changed`. */
export function hasElapsed(changed: Timestamp, seconds: number, now: Timestamp): boolean {
  const end = changed.sec + seconds;
  return end < now.sec || (end === now.sec && changed.nsec <= now.nsec);
}
