/** Schemas of the cluster-wide statistics. */
import * as z from "zod";

export const statsQuery = z.object({
  afterMs: z.coerce.number().int().min(0).optional().describe("Only samples with a later timeMs"),
});

const cacheHitRate = z.number().nullable().describe("From 0 to 1; null if nothing was read");

export const statsSample = z.object({
  timeMs: z.number().describe("End of the sampled second, since the Unix epoch"),
  readBytesPerSecond: z.number(),
  shortCircuitBytesPerSecond: z.number().describe("The part of the reads that bypassed workers"),
  writeBytesPerSecond: z.number(),
  ufsReadBytesPerSecond: z.number(),
  ufsWriteBytesPerSecond: z.number(),
  metadataOpsPerSecond: z.number(),
  cacheHitRate,
  unpersistedBytes: z.number(),
});
export type StatsSample = z.infer<typeof statsSample>;

/** GET /api/v1/stats?afterMs=. One sample a second for the last five minutes, oldest first. */
export const clusterStats = z.object({
  samples: z.array(statsSample),
  cacheHitRate: cacheHitRate.describe("Over the last five minutes; null if nothing was read"),
  unpersistedBytes: z.number(),
});
export type ClusterStats = z.infer<typeof clusterStats>;
