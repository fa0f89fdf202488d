/** The messages from which the leader builds cluster-wide statistics. */
import { fieldSince } from "../../lib/codec/additions.ts";
import { float, type Infer, struct, unsigned, appended, list } from "../../lib/codec/schema.ts";
import { mountId } from "./ids.ts";
import { activitySample } from "./types/activity.ts";

const counts = {
  /** Bytes that clients read, including `shortCircuitBytes`. */
  readBytes: float,
  shortCircuitBytes: float,
  writeBytes: float,
  /**
   * Bytes fetched from a UFS because of cache misses; explicit load jobs do not count. A small file
   * that was prefetched counts only when a client reports having read it.
   */
  missBytes: float,
  ufsReadBytes: float,
  ufsWriteBytes: float,
  metadataOps: float,
};

/** Bytes transferred and metadata operations performed during an interval. */
export const traffic = struct(counts);
export type Traffic = Infer<typeof traffic>;

export const trafficKeys = Object.keys(counts) as (keyof Traffic)[];

export function trafficOf(count: (key: keyof Traffic) => number): Traffic {
  return Object.fromEntries(trafficKeys.map((key) => [key, count(key)])) as Traffic;
}

/** The cluster's traffic in the second that ends at `timeMs` on the leader's wall clock. */
export const trafficSample = struct({ timeMs: unsigned(), traffic, unpersistedBytes: unsigned() });
export type TrafficSample = Infer<typeof trafficSample>;

const mountCounts = {
  /** Bytes of UFS objects that clients and jobs read. Transfers between workers do not count. */
  readBytes: float,
  /** The sequential runs among those reads. A direct reader needs at least one request for each. */
  readRequests: float,
  /** The size of the files opened with FUSE passthrough, whose reads only the kernel sees. */
  passthroughBytes: float,
  /** Bytes that workers fetched from the UFS, including read-ahead and load jobs. */
  fetchedBytes: float,
  fetchRequests: float,
  /** All requests to the UFS, with retries, by their kind (ufs/requests.ts). */
  getRequests: fieldSince(18, float),
  headRequests: fieldSince(18, float),
  listRequests: fieldSince(18, float),
  putRequests: fieldSince(18, float),
  deleteRequests: fieldSince(18, float),
};
export const requestKinds = ["get", "head", "list", "put", "delete"] as const;
export const mountTrafficKeys = Object.keys(mountCounts) as (keyof typeof mountCounts)[];

const mountTraffic = struct({ mountId, ...mountCounts });
export type MountTraffic = Infer<typeof mountTraffic>;

/** Each mount's traffic since the Unix time `sinceMs`. */
export const mountSums = struct({ sinceMs: unsigned(), mounts: list(mountTraffic) });
export type MountSums = Infer<typeof mountSums>;

export const maxReportedCount = 2 ** 40;

/** A process's traffic in the `spanMs` before it sent the report. */
export const trafficReport = struct({
  traffic,
  spanMs: unsigned(),
  mounts: appended(list(mountTraffic)),
  activity: fieldSince(18, list(activitySample)),
});
export type TrafficReport = Infer<typeof trafficReport>;
