/** The master's RPC methods that list processes and collect their statistics. */
import {
  appended,
  boolean,
  float,
  type Infer,
  list,
  name,
  optional,
  struct,
  unsigned,
  word,
} from "../../../lib/codec/schema.ts";
import { method } from "../../tcp/method.ts";
import { inodeId, workerId } from "../ids.ts";
import { processEntry, registration, relayedCall, relayedResult } from "../process-api.ts";
import { trafficReport, trafficSample, mountSums } from "../traffic.ts";
import { measures } from "../types/activity.ts";
import { appliedIndex, nothing, optionalCaller } from "./fields.ts";

export const maxWindowMs = 300_000;
export const maxTopRows = 1000;
export const topKeys = [...measures, "occupiedBytes"] as const;

const topFields = {
  readBytes: float,
  writtenBytes: float,
  missBytes: float,
  fetchRequests: float,
  occupiedBytes: float,
};
const topCounts = struct(topFields);
export type TopCounts = Infer<typeof topCounts>;

export const monitoringMethods = {
  /**
   * Lists the cluster's processes as this master knows them. It does not check the other masters,
   * so it never reports them as up.
   */
  processes: method("processes", nothing, struct({ appliedIndex, processes: list(processEntry) })),
  /**
   * The long poll through which a gateway or FUSE mount receives diagnostic calls from a master.
   * Each poll registers the process, delivers the results of earlier calls and waits for new ones.
   */
  pollRelay: method(
    "pollRelay",
    struct({ registration, results: list(relayedResult) }),
    struct({ calls: list(relayedCall) }),
  ),
  /** Adds a process's traffic to the leader's statistics. A follower forwards the call. */
  reportTraffic: method("reportTraffic", trafficReport, nothing),
  /**
   * Returns the cluster's traffic samples after `afterMs`, and the total size of unpersisted files.
   */
  trafficHistory: method(
    "trafficHistory",
    struct({ afterMs: unsigned() }),
    struct({
      samples: list(trafficSample),
      unpersistedBytes: unsigned(),
      /** Only for followers. */
      mounts: appended(mountSums),
    }),
  ),
  /** Returns the traffic of the mounts that the caller can reach. */
  mountTraffic: method("mountTraffic", nothing, mountSums),
  /** Sums the recent activity and the stored bytes at and below `directory`, by user and by path. */
  top: method(
    "top",
    struct({
      directory: inodeId,
      /** The most names that a path has below `directory`. */
      depth: unsigned(),
      windowMs: unsigned(),
      limit: unsigned(),
      sortBy: optional(word(...topKeys)),
      caller: optionalCaller,
    }),
    struct({
      total: topCounts,
      /** Without a `uid`: unknown users, and all others unless the caller `seesAllUsers`. */
      users: list(struct({ uid: optional(unsigned()), ...topFields })),
      /** A path is empty or begins with a slash, and is absent for deleted files. */
      paths: list(struct({ path: optional(name), ...topFields })),
      seesAllUsers: boolean,
      /** The workers that are missing from `occupiedBytes`. */
      unresponsive: list(workerId),
    }),
  ),
};
