/**
 * Bugs that the fault tests must detect. Each violates a cluster-wide guarantee, usually only
 * under a fault. Some are shared with the mutation tests in test/mutation/.
 */
import { allMutants } from "../../test/mutation/all.ts";
import type { Bug } from "../../test/mutation/mutant.ts";

export interface PlantedBug {
  readonly bug: Bug;
  /** The workload that detects the bug under the faults in `nemesis`. */
  readonly workload: string;
  readonly nemesis: string;
}

export const plantedBugs: readonly PlantedBug[] = [
  // Masters
  {
    bug: mutant("serves reads without confirming leadership"),
    workload: "creates",
    nemesis: "pause-and-cut-leader",
  },
  {
    bug: {
      name: "commits entries without replicating them",
      file: "src/raft/replication/replication.ts",
      find: "id === state.id ? state.durableIndex : (state.progress.get(id)?.match ?? 0),",
      replace: "state.durableIndex,",
    },
    workload: "creates",
    nemesis: "cut-leader,kill-leader",
  },
  {
    bug: mutant("treats an unsynced write by the journal thread as durable"),
    workload: "creates",
    nemesis: "cut-power",
  },
  {
    bug: mutant("keeps a conflicting log suffix"),
    workload: "creates",
    nemesis: "cut-leader,pause-leader",
  },
  {
    bug: {
      name: "sends a commit index beyond the follower's match index",
      file: "src/raft/replication/replication.ts",
      find: '{ kind: "heartbeat", commit, readToken',
      replace: '{ kind: "heartbeat", commit: state.commitIndex, readToken',
    },
    workload: "creates",
    nemesis: "cut-leader",
  },
  {
    bug: {
      name: "ignores the no-replace flag of a rename",
      file: "src/master/state/commands/namespace/entries.ts",
      find: "if (targetEdge !== undefined && command.noReplace) {",
      replace: "if (targetEdge !== undefined && command.noReplace && exchanges) {",
    },
    workload: "names",
    nemesis: "none",
  },
  {
    bug: {
      name: "mounts a UFS at two paths",
      file: "src/master/state/commands/mounts.ts",
      find: "if (overlap === undefined) continue;",
      replace: "if (overlap === undefined || itself === undefined) continue;",
    },
    workload: "mounts",
    nemesis: "none",
  },
  // Clients
  {
    bug: mutant("executes a retried request twice"),
    workload: "sessions",
    nemesis: "kill-leader",
  },
  {
    bug: {
      name: "expires all sessions after a leader change",
      file: "src/master/sessions/expiry.ts",
      find: "session.expiresAtMs <= now ||",
      replace: "context.clock.monotonicMs() - leaderTerm.sinceMs < 1000 ||",
    },
    workload: "sessions",
    nemesis: "kill-leader",
  },
  {
    bug: mutant("applies part of a rejected atomic request"),
    workload: "register",
    nemesis: "none",
  },
  {
    bug: mutant("grants a read lock that conflicts with a write lock"),
    workload: "locks",
    nemesis: "none",
  },
  // FUSE
  {
    bug: {
      name: "unmounts when the FUSE process crashes",
      file: "src/fuse/supervisor/supervisor.ts",
      find: "else this.#replace(server, this.#device, reason);",
      replace: "else this.stop();",
    },
    workload: "descriptors",
    nemesis: "kill-fuse",
  },
  {
    bug: {
      name: "hides that a descriptor lost writes when the FUSE process crashes",
      file: "src/fuse/kernel/saved-handles.ts",
      find: "isDirty: state.isDirty || failed.includes(handle)",
      replace: "isDirty: false",
    },
    workload: "descriptors",
    nemesis: "kill-fuse",
  },
  // Jobs
  {
    bug: {
      name: "gives a recomputed output a new version",
      file: "src/master/state/commands/lineage/attempts.ts",
      find: "const version = lineage.committed ? file.version : file.version + 1;",
      replace: "const version = file.version + 1;",
    },
    workload: "lineage",
    nemesis: "kill-worker",
  },
  // Workers
  {
    bug: {
      name: "stops with dirty data in memory",
      file: "src/worker/main.ts",
      find: "(await starting).prepareStop(skipWriteback.signal),",
      replace: "undefined,",
    },
    workload: "bytes",
    nemesis: "reboot",
  },
  {
    bug: {
      name: "evicts the only replica",
      // Both the index and `isEvictable` keep dirty replicas, so a bug in one of them has no effect.
      file: "src/worker/storage/sink.ts",
      find: "onEnd: () => this.#sinks.delete(key),",
      replace:
        "onEnd: () => this.#sinks.delete(key) && this.#blockStore.tracked.markClean(blockFile, false),",
    },
    workload: "bytes",
    nemesis: "none",
  },
  {
    bug: {
      name: "writes a deleted file back to the UFS",
      file: "src/master/state/writeback/queue-rows.ts",
      find: 'inode.writeback.kind !== "unqueued" || inode.persistedVersion > 0',
      replace: 'inode.writeback.kind === "persisted" || inode.persistedVersion > 0',
    },
    workload: "bytes",
    nemesis: "slow-store",
  },
  {
    bug: {
      name: "overwrites whatever the UFS has, without comparing it with the base version",
      file: "src/worker/writeback/base-checks.ts",
      find: "(isOurs || (await isIdentical(seen))) && seen.fingerprint",
      replace: "seen.fingerprint",
    },
    workload: "outside",
    nemesis: "slow-store",
  },
  // Lineage
  {
    bug: {
      name: "publishes a directory output without its later batches",
      file: "src/master/state/commands/lineage/staging.ts",
      find: "entries.slice(known - from)",
      replace: "from > 0 ? [] : entries.slice(known - from)",
    },
    workload: "pipeline",
    nemesis: "none",
  },
  // Directory leases
  {
    bug: {
      name: "skips the recall of a directory lease",
      file: "src/master/state/directory-leases/user-recalls.ts",
      find: "recallsFor(reader, claims, own);",
      replace: "recallsFor(reader, claims, own).filter((r) => r.keepsShared);",
    },
    workload: "leases",
    nemesis: "none",
  },
  {
    bug: {
      name: "uses an expired directory lease",
      file: "src/client/directory-leases/table.ts",
      find: "Math.max(0, this.#confirmedMs + directoryLeaseMs - suspendMs - nowMs)",
      replace: "directoryLeaseMs",
    },
    workload: "leases",
    nemesis: "isolate-mount",
  },

  // Gateways
  {
    bug: {
      name: "acknowledges uploads that are only in memory",
      file: "src/client/by-path/file-streams.ts",
      find: "if (!isMemoryOnly(handle.status)) await handle.sync();",
      replace: "",
    },
    workload: "s3",
    nemesis: "blackout",
  },

  // Upgrades
  {
    bug: {
      name: "changes the effect of a command without a gate",
      file: "src/master/state/access/permissions.ts",
      find: "chmodMode(context.caller, mode & 0o7777, gid ?? inode.gid)",
      replace: "chmodMode(context.caller, mode & 0o6777, gid ?? inode.gid)",
    },
    workload: "upgrade",
    nemesis: "kill-leader",
  },

  // An operator's mistakes
  {
    bug: {
      name: "deletes dirty data that a restored backup does not know",
      file: "src/worker/storage/tracked-replicas.ts",
      find: "const state = this.unclaimed.get(blockFile);",
      replace: "this.unclaimed.delete(blockFile); const state = this.unclaimed.get(blockFile);",
    },
    workload: "mistakes",
    nemesis: "restore-backup",
  },
  {
    bug: {
      name: "takes masters on old disks for the current ones",
      file: "src/rpc/protocol/cluster-history.ts",
      find: 'if (!hasSameOrigin(seen, history) || reusedFrom !== undefined) return { kind: "rolledBack" };',
      replace: 'return { kind: "continuous" };',
    },
    workload: "mistakes",
    nemesis: "roll-back-masters",
  },
  {
    bug: {
      name: "lets a worker with dirty data join another cluster",
      file: "src/worker/cluster-binding.ts",
      find: "if (dirtyCount > 0) {",
      replace: "if (dirtyCount < 0) {",
    },
    workload: "mistakes",
    nemesis: "wrong-cluster",
  },
  {
    bug: {
      name: "runs two workers on one tier directory",
      file: "src/worker/tiers/directory.ts",
      find: "lock = await takeLock(path);",
      replace: "",
    },
    workload: "mistakes",
    nemesis: "double-worker",
  },
];

function mutant(name: string): Bug {
  const found = allMutants.find((each) => each.name === name);
  if (found === undefined) throw new Error(`Cannot plant "${name}": no mutant has this name`);
  return found;
}
