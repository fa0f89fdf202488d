/**
 * Bugs that fault runs must find: each breaks a promise of the whole system in a way that needs a cluster, and most of them a fault,
 * to be seen. Some are planted for suites as well (test/mutation/), where they have their names and places from.
 */
import { allMutants } from "../../test/mutation/all.ts";
import type { Bug } from "../../test/mutation/mutant.ts";

export interface PlantedBug {
  readonly bug: Bug;
  /** What sees it, under which faults. */
  readonly workload: string;
  readonly nemesis: string;
}

export const plantedBugs: readonly PlantedBug[] = [
  // Masters
  {
    bug: mutant("answers reads without asking a quorum"),
    ...{ workload: "creates", nemesis: "cut-leader,pause-leader" },
  },
  {
    bug: {
      name: "acknowledges what no other master has",
      file: "src/raft/replication.ts",
      find: "id === state.id ? state.durableIndex : (state.progress.get(id)?.match ?? 0),",
      replace: "state.durableIndex,",
    },
    ...{ workload: "creates", nemesis: "cut-leader,kill-leader" },
  },
  {
    bug: mutant("takes a write of the thread for durable that is in the page cache"),
    ...{ workload: "creates", nemesis: "cut-power" },
  },
  {
    bug: mutant("keeps a conflicting suffix"),
    ...{ workload: "creates", nemesis: "cut-leader,pause-leader" },
  },
  {
    bug: {
      name: "sends heartbeats that are blind to what a follower has missed in a partition",
      file: "src/raft/replication.ts",
      find: '{ kind: "heartbeat", commit, readToken',
      replace: '{ kind: "heartbeat", commit: state.commitIndex, readToken',
    },
    ...{ workload: "creates", nemesis: "cut-leader" },
  },
  {
    bug: {
      name: "replaces a file that it was told not to",
      file: "src/master/state/namespace/commands.ts",
      find: "if (targetEdge !== undefined && command.noReplace) {",
      replace: "if (targetEdge !== undefined && command.noReplace && exchanges) {",
    },
    ...{ workload: "names", nemesis: "none" },
  },
  {
    bug: {
      name: "mounts a store in two places",
      file: "src/master/state/mounts/commands.ts",
      find: "if (how === undefined) continue;",
      replace: "if (how === undefined || itself === undefined) continue;",
    },
    ...{ workload: "mounts", nemesis: "none" },
  },
  // Clients
  {
    bug: mutant("executes a request a second time"),
    ...{ workload: "sessions", nemesis: "kill-leader" },
  },
  {
    bug: {
      name: "forgets the sessions when another master leads",
      file: "src/master/runtime/housekeeping.ts",
      find: "(of.closing || of.expiresAtMs <= now)",
      replace:
        "(of.closing || this.#options.clock.monotonicMs() - this.#options.leaderTerm.sinceMs < 1000)",
    },
    ...{ workload: "sessions", nemesis: "kill-leader" },
  },
  {
    bug: mutant("keeps the first commands of an atomic request of which a later one is refused"),
    ...{ workload: "register", nemesis: "none" },
  },
  {
    bug: mutant("lets others read what somebody has locked to write"),
    ...{ workload: "locks", nemesis: "none" },
  },
  // FUSE
  {
    bug: {
      name: "unmounts when the FUSE process crashes",
      file: "src/fuse/supervisor/supervisor.ts",
      find: "else this.#replace(server, this.#device, reason);",
      replace: "else this.stop();",
    },
    ...{ workload: "descriptors", nemesis: "kill-fuse" },
  },
  {
    bug: {
      name: "hides that a descriptor lost writes when the FUSE process crashes",
      file: "src/fuse/kernel/saved-handles.ts",
      find: "isDirty: state.isDirty || failed.includes(handle)",
      replace: "isDirty: false",
    },
    ...{ workload: "descriptors", nemesis: "kill-fuse" },
  },
  // Jobs
  {
    bug: {
      name: "commits what a job has made a second time as if it were the first",
      file: "src/master/state/lineage-commands.ts",
      find: "const version = of.committed ? file.version : file.version + 1;",
      replace: "const version = file.version + 1;",
    },
    ...{ workload: "lineage", nemesis: "kill-worker" },
  },
  // Workers
  {
    bug: {
      name: "stops with dirty data in memory",
      file: "src/worker/main.ts",
      find: "(await starting).prepareStop(skipWriteback.signal),",
      replace: "undefined,",
    },
    ...{ workload: "bytes", nemesis: "reboot" },
  },
  {
    bug: {
      name: "evicts the only copy",
      file: "src/worker/tiers/eviction.ts",
      find: "return !candidate.kept && isMovable(candidate);",
      replace: "return isMovable(candidate);",
    },
    ...{ workload: "bytes", nemesis: "none" },
  },
  {
    bug: {
      name: "lets a file be written to its store after it was deleted",
      file: "src/master/state/writeback/queue.ts",
      find: 'return of.persistence !== "none" || of.persistedVersion > 0 || of.persistOp !== undefined;',
      replace: 'return of.persistence === "persisted" || of.persistedVersion > 0;',
    },
    ...{ workload: "bytes", nemesis: "slow-store" },
  },
  {
    bug: {
      name: "overwrites whatever the UFS has, without comparing it with the base version",
      file: "src/worker/writeback/executor.ts",
      find: "const seen = await this.#checks.lookAtTarget(path);",
      replace:
        "const seen = await this.#checks.lookAtTarget(path); if (seen) return seen.fingerprint;",
    },
    ...{ workload: "outside", nemesis: "slow-store" },
  },
];

function mutant(name: string): Bug {
  const found = allMutants.find((each) => each.name === name);
  if (found === undefined) throw new Error(`Cannot plant "${name}": no bug is called so`);
  return found;
}
