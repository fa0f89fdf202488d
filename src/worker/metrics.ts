/** The metrics of a worker. */
import { checksummedBytes } from "../lib/codec/crc32.ts";
import { toWeirError } from "../lib/errors.ts";
import type { Metrics } from "../metrics/registry.ts";
import type { ShareReport } from "../rpc/protocol/types/cache-shares.ts";
import type { UfsObserver } from "../ufs/timed.ts";
import type { WorkerBlockService } from "./block-service.ts";
import type { HotStripes } from "./read/hot-stripes.ts";
import type { BlockLoader } from "./ufs-load/block-loader.ts";
import type { BlockStore } from "./storage/block-store.ts";
import type { BlockFileWriters } from "./storage/sink.ts";
import type { TaskExecutor } from "./tasks/executor.ts";
import type { DataThreads } from "./threads/data-threads.ts";
import type { Throttles } from "./mounts/throttles.ts";

interface WorkerParts {
  readonly blockStore: BlockStore;
  readonly service: WorkerBlockService;
  readonly hot: HotStripes;
  readonly loader: BlockLoader;
  readonly writers: BlockFileWriters;
  readonly executor: TaskExecutor;
  readonly throttles: Throttles;
  readonly dataThreads: DataThreads;
}

export function collectWorker(metrics: Metrics, parts: WorkerParts): void {
  const {
    blockStore,
    service,
    hot,
    loader,
    writers,
    executor,
    throttles,
    dataThreads: threads,
  } = parts;
  const byMedium = (field: "quotaBytes" | "usedBytes") => () => {
    const sums: Record<string, number> = {};
    for (const tier of blockStore.usage) sums[tier.medium] = (sums[tier.medium] ?? 0) + tier[field];
    return sums;
  };
  metrics.collect("weir_worker_streamed_bytes_total", () => service.streamedBytes);
  metrics.collect("weir_worker_redirected_bytes_total", () => hot.redirectedBytes);
  metrics.collect("weir_worker_written_bytes_total", () => writers.writtenBytes);
  metrics.collect("weir_worker_tier_written_bytes_total", () => {
    const sums: Record<string, number> = {};
    for (const { medium, writtenBytes } of blockStore.tiers.flatMap((tier) => tier.directories))
      sums[medium] = (sums[medium] ?? 0) + writtenBytes;
    return sums;
  });
  metrics.collect(
    "weir_worker_checksummed_bytes_total",
    () => checksummedBytes() + threads.checksummedBytes,
  );
  metrics.collect("weir_worker_data_threads", () => threads.pool.threads.size);
  metrics.collect("weir_worker_data_thread_bytes_total", () => threads.movedBytes);
  metrics.collect("weir_worker_loaded_bytes_total", () => loader.storeBytes);
  metrics.collect("weir_worker_tier_capacity_bytes", byMedium("quotaBytes"));
  metrics.collect("weir_worker_tier_used_bytes", byMedium("usedBytes"));
  metrics.collect("weir_worker_unpersisted_bytes", () => blockStore.dirtyBytes);
  metrics.collect("weir_worker_block_files", () => blockStore.count);
  metrics.collect("weir_worker_full", () => blockStore.isFull);
  metrics.collect(
    "weir_worker_failing_directories",
    () => blockStore.diskTrouble?.failing.length ?? 0,
  );
  metrics.collect("weir_worker_damaged_blocks_total", () => blockStore.checks.damagedBlocks);
  metrics.collect("weir_worker_evictions_total", () => blockStore.space.evictions);
  const byShare = (valueOf: (report: ShareReport) => number) => () =>
    Object.fromEntries(blockStore.space.shares.reports.map((each) => [each.id, valueOf(each)]));
  metrics.collect(
    "weir_worker_share_used_bytes",
    byShare((each) => each.bytes + each.copyBytes),
  );
  metrics.collect(
    "weir_worker_share_evicted_bytes_total",
    byShare((each) => each.evictedBytes),
  );
  metrics.collect("weir_worker_refused_bytes_total", () => blockStore.uses.refusedBytes);
  metrics.collect("weir_worker_jobs_total", () => executor.jobsRun);
  metrics.collect("weir_ufs_limit_wait_seconds_total", () => throttles.waitedSeconds);
  metrics.collect("weir_ufs_limit_waiting_calls", () => throttles.waitingCounts());
}

export function ufsObserver(metrics: Metrics): UfsObserver {
  const durations = metrics.histogram("weir_ufs_duration_seconds");
  const errors: Record<string, number> = { PermissionDenied: 0, Unavailable: 0 };
  metrics.collect("weir_ufs_errors_total", () => errors);
  return ({ scheme, operation, durationMs, error }) => {
    durations.observe(durationMs, scheme, operation);
    if (error === undefined) return;
    const { code } = toWeirError(error, operation);
    errors[code] = (errors[code] ?? 0) + 1;
  };
}
