/** Reads the cluster-wide statistics that the leader collects. */
import type { MasterConnection } from "../../rpc/leader-discovery/master-connection.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { TrafficSample } from "../../rpc/protocol/traffic.ts";

/**
 * Workers prefetch from the UFS, so a cache miss can be counted before the read that it serves. The
 * hit rate attributes a miss to reads that happen up to this much later.
 */
const prefetchLeadMs = 3000;

export interface StatsSample {
  /** End of the sampled second, on the leader's wall clock. */
  readonly timeMs: number;
  readonly readBytesPerSecond: number;
  /** The part of the reads that clients took directly from a worker's files. */
  readonly shortCircuitBytesPerSecond: number;
  readonly writeBytesPerSecond: number;
  readonly ufsReadBytesPerSecond: number;
  readonly ufsWriteBytesPerSecond: number;
  readonly metadataOpsPerSecond: number;
  /** The share of the bytes read that were already cached, from 0 to 1. Null without reads. */
  readonly cacheHitRate: number | null;
  readonly unpersistedBytes: number;
}

export interface ClusterStats {
  /**
   * One sample a second for up to five minutes, oldest first. The newest is about two seconds old.
   * Seconds without a leader are missing.
   */
  readonly samples: StatsSample[];
  /** The hit rate over all retained samples, even those before `afterMs`. Null without reads. */
  readonly cacheHitRate: number | null;
  /** The current size of the files that are not yet in the UFS. */
  readonly unpersistedBytes: number;
}

/**
 * Returns the samples whose `timeMs` is above `afterMs`.
 * @throws WeirError `Unavailable` if there is no leader within `deadlineMs` (default: 3 s)
 */
export async function clusterStats(
  masters: MasterConnection,
  options: { afterMs?: number | undefined; deadlineMs?: number; signal?: AbortSignal } = {},
): Promise<ClusterStats> {
  const { afterMs = 0, deadlineMs = 3000, signal } = options;
  const limits = { deadlineMs, signal, idempotent: true, failsFast: true };
  const history = await masters.call(masterApi.trafficHistory, { afterMs: 0 }, limits);
  const samples = ratesOf(history.samples);
  let [readBytes, hitBytes] = [0, 0];
  for (const { readBytesPerSecond, cacheHitRate } of samples) {
    readBytes += readBytesPerSecond;
    hitBytes += readBytesPerSecond * (cacheHitRate ?? 0);
  }
  return {
    samples: samples.filter(({ timeMs }) => timeMs > afterMs),
    cacheHitRate: readBytes === 0 ? null : hitBytes / readBytes,
    unpersistedBytes: history.unpersistedBytes,
  };
}

function ratesOf(samples: readonly TrafficSample[]): StatsSample[] {
  const hitRates = hitRatesOf(samples);
  return samples.map(({ timeMs, traffic, unpersistedBytes }, index) => ({
    timeMs,
    readBytesPerSecond: Math.round(traffic.readBytes),
    shortCircuitBytesPerSecond: Math.round(traffic.shortCircuitBytes),
    writeBytesPerSecond: Math.round(traffic.writeBytes),
    ufsReadBytesPerSecond: Math.round(traffic.ufsReadBytes),
    ufsWriteBytesPerSecond: Math.round(traffic.ufsWriteBytes),
    metadataOpsPerSecond: Math.round(traffic.metadataOps),
    cacheHitRate: hitRates[index] ?? null,
    unpersistedBytes,
  }));
}

/**
 * Returns each sample's cache hit rate. Because of prefetching, a sample can have more bytes missed
 * than read. The excess is carried over to the following samples.
 */
export function hitRatesOf(samples: readonly TrafficSample[]): (number | null)[] {
  let misses: { timeMs: number; bytes: number }[] = [];
  return samples.map(({ timeMs, traffic: { readBytes, missBytes } }) => {
    misses = misses.filter((miss) => timeMs - miss.timeMs <= prefetchLeadMs);
    misses.push({ timeMs, bytes: missBytes });
    let hitBytes = readBytes;
    for (const miss of misses) {
      const charged = Math.min(hitBytes, miss.bytes);
      miss.bytes -= charged;
      hitBytes -= charged;
    }
    return readBytes === 0 ? null : hitBytes / readBytes;
  });
}
