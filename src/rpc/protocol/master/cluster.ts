/** The master's RPC methods for status, membership and backups. */
import {
  appended,
  boolean,
  type Infer,
  list,
  optional,
  struct,
  text,
  unsigned,
  word,
} from "../../../lib/codec/schema.ts";
import { backupItem } from "../backup-items.ts";
import { fsckItem } from "../fsck-items.ts";
import { method, streamMethod } from "../../tcp/method.ts";
import { nothing, optionalCaller } from "./fields.ts";
import { upgradeStatus } from "../upgrade.ts";
import { clusterHistory } from "../cluster-history.ts";

const namedAddress = { name: text, host: text, raftPort: unsigned(), rpcPort: unsigned() };

/** A Raft member. An `outgoing` member votes only until the current membership change ends. */
export const clusterMember = struct({
  nodeId: text,
  ...namedAddress,
  role: word("voter", "learner", "outgoing"),
  promote: boolean,
  isLeader: boolean,
  /** Highest log index known to be replicated to the member; absent until it responds. */
  matchIndex: optional(unsigned()),
  /** Whether the leader heard from the member within an election timeout. */
  isActive: optional(boolean),
});
export type ClusterMember = Infer<typeof clusterMember>;

/** A term's leader, and when a master first saw it, in milliseconds since 1970. */
const election = struct({ term: unsigned(), leader: text, atMs: unsigned() });
export type Election = Infer<typeof election>;

export const clusterMethods = {
  status: method(
    "status",
    /** `exact` flushes the metastore first, so that `hashIndex` covers all applied entries. */
    struct({ exact: optional(boolean), withPauses: appended(boolean) }),
    struct({
      clusterId: text,
      clusterName: text,
      /** Empty if the master has no data. */
      nodeId: text,
      role: word("leader", "follower", "candidate", "learner"),
      leader: optional(text),
      leaderAddress: optional(text),
      term: unsigned(),
      commitIndex: unsigned(),
      appliedIndex: unsigned(),
      flushedIndex: unsigned(),
      /** Hex hash of the state at `hashIndex`. All masters agree at the same index. */
      stateHash: text,
      inodes: unsigned(),
      masters: list(struct({ name: text, address: text })),
      /** The master's software version. */
      version: optional(text),
      /** The log index that `stateHash` belongs to. */
      hashIndex: unsigned(),
      /**
       * Longest event loop stall in the last two to three seconds. Sent only `withPauses`, because
       * asking makes the master sample its event loop 200 times per second. It does not sample
       * otherwise, so ignore the first response.
       */
      longestPauseMs: appended(unsigned()),
      /**
       * Like `longestPauseMs`, but without the time that the process spent waiting for a CPU (in
       * the kernel's run queue, or stolen by the hypervisor).
       */
      longestTurnMs: appended(unsigned()),
      /** The latest leaders that this master has seen since it started, oldest first. */
      elections: appended(list(election)),
      /**
       * Work has recently waited for a rate limit, a reader for a UFS, or a change for the session of a
       * silent holder of a directory lease. Only the leader knows.
       */
      isThrottling: appended(boolean),
      /** As far as this master has applied the log. Absent until the cluster is formed. */
      clusterVersion: appended(unsigned()),
    }),
  ),
  /** Waits up to `waitMs` for a leader whose address differs from `than`. Any master can answer. */
  otherLeader: method(
    "otherLeader",
    struct({ than: text, waitMs: unsigned() }),
    struct({ leaderAddress: optional(text) }),
  ),
  /**
   * Issues a login for the named NATS server. It expires no later than the caller's credential.
   * Needs no leader.
   */
  natsLogin: method(
    "natsLogin",
    struct({ server: text }),
    struct({ connectionId: text, jwt: text }),
  ),
  /** Returns the leader's history, for comparison with a bookmark that an earlier process saved. */
  clusterHistory: method("clusterHistory", nothing, clusterHistory),
  /** Returns the leader's active Raft configuration and each member's replication progress. */
  clusterMembers: method(
    "clusterMembers",
    nothing,
    struct({
      clusterId: text,
      term: unsigned(),
      lastIndex: unsigned(),
      commitIndex: unsigned(),
      members: list(clusterMember),
    }),
  ),
  /**
   * Starts a new cluster, if all configured masters are reachable and empty. Responds before it has
   * a leader. `isNew` is false if the master that coordinates this has data; the others redirect to
   * it with `NotLeader`. Superuser only.
   */
  initCluster: method(
    "initCluster",
    struct({ caller: optionalCaller }),
    struct({ isNew: boolean }),
  ),
  /**
   * Adds an empty master as a learner. With `promote`, it becomes a voter once it has caught up.
   * Responds when the change is committed. Only the superuser may change membership.
   */
  addMember: method(
    "addMember",
    struct({ ...namedAddress, promote: boolean, caller: optionalCaller }),
    struct({ nodeId: text }),
  ),
  /** Removes a member, which may be the leader. Responds once it is out of the quorum. */
  removeMember: method("removeMember", struct({ name: text, caller: optionalCaller }), nothing),
  /** Makes a learner a voter, when it has caught up. */
  promoteMember: method("promoteMember", struct({ name: text, caller: optionalCaller }), nothing),
  /** Replaces a master that lost its data with an empty one of the same name. */
  replaceMember: method(
    "replaceMember",
    struct({ ...namedAddress, caller: optionalCaller }),
    struct({ nodeId: text }),
  ),
  /** Transfers leadership to `to` or the most up-to-date member. Responds after stepping down. */
  transferLeadership: method(
    "transferLeadership",
    struct({ to: optional(text), caller: optionalCaller }),
    struct({ from: text }),
  ),
  /** Returns the cluster version and the releases of all servers and clients. Leader only. */
  upgradeStatus: method("upgradeStatus", struct({ caller: optionalCaller }), upgradeStatus),
  /**
   * Raises the cluster version to the newest format that the servers support. Idempotent, and
   * superuser only. Fails with `NotSupported` while the upgrade has blockers.
   */
  finalizeUpgrade: method(
    "finalizeUpgrade",
    struct({
      /** Fails with `InvalidArgument` unless the result is this version. */
      version: optional(unsigned()),
      /** Ends the sessions of clients that are too old, instead of failing because of them. */
      force: boolean,
      caller: optionalCaller,
    }),
    struct({ from: unsigned(), to: unsigned() }),
  ),
  /** Streams a consistent metadata backup, with credentials, from any master. Superuser only. */
  backup: streamMethod("backup", struct({ caller: optionalCaller }), backupItem),
  /**
   * Checks a snapshot of the state online, on any master. Reads at most `rowsPerSecond` (0:
   * unlimited) and returns at most `limit` findings. Superuser only.
   */
  fsck: streamMethod(
    "fsck",
    struct({ rowsPerSecond: unsigned(), limit: unsigned(), caller: optionalCaller }),
    fsckItem,
  ),
};
