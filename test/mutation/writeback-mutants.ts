/** Mutants of write-back ordering and fencing. */
import type { Mutant } from "./mutant.ts";

export const writebackMutants: readonly Mutant[] = [
  {
    name: "forgets a name that another pending operation still uses",
    file: "src/master/state/writeback/pending-names.ts",
    find: "if (before !== undefined) relink(context, op.mountId, before, role, { after });",
    replace: "",
    suites: [
      [
        "test/master/state/writeback/queue.test.ts",
        "test/master/state/writeback/refused-moves.test.ts",
      ].join(" "),
    ],
  },
  {
    name: "sends a task that was built before a change was merged into its operation",
    file: "src/master/writeback/task-builder.ts",
    find: "return now !== undefined && now.revision === revision;",
    replace: "return now !== undefined;",
    suites: ["test/master/writeback/merging.test.ts"],
  },
  {
    name: "opens a new directory before the changes in it are written back",
    file: "src/master/state/writeback/merging.ts",
    find: "seal(context, persistOpOf(state, above));",
    replace: "",
    suites: ["test/master/writeback/merging.test.ts"],
  },
  {
    name: "unloads a name that is waiting for write-back",
    file: "src/master/state/commands/namespace/load.ts",
    find: "if (isOffLimits(context, at, name) || hasArrival(context, at, name)) return false;",
    replace: "if (isOffLimits(context, at, name)) return false;",
    suites: ["test/master/state/mounts/load.test.ts"],
  },
  {
    name: "treats an operation as finished while a worker may still run it",
    file: "src/master/workers/task-dispatcher.ts",
    find: "if (queued.mayBeRunning === true) return;",
    replace: "",
    suites: ["test/master/workers/task-dispatcher.test.ts"],
  },
  {
    name: "assigns tasks to a worker that follows a newer leader",
    file: "src/master/handlers/workers.ts",
    find: "beat.term !== undefined && beat.term !== leaderTerm.term;",
    replace: "beat.term !== undefined && beat.term < leaderTerm.term;",
    suites: ["test/master/handlers/workers.test.ts"],
  },
  {
    name: "lets an operation overtake those that a new leader is still loading",
    file: "src/master/writeback/queue/loader.ts",
    find: "if (queue.late === undefined) this.#append(queue, op);",
    replace: "if (op !== undefined) this.#add(queue, op);",
    suites: ["test/master/writeback/queue.test.ts"],
  },
  {
    name: "obeys a deposed leader after a worker restart",
    file: "src/worker/tasks/task-table.ts",
    find: "if (term > this.#term) this.#supersede(term);",
    replace: "if (term > this.#term && this.#term > 0) this.#supersede(term);",
    suites: ["test/worker/tasks/task-table.test.ts"],
  },
  {
    name: "overwrites an S3 object without a precondition",
    file: "src/ufs/s3/fence.ts",
    find: 'seen === undefined ? { IfNoneMatch: "*" } : { IfMatch: written(seen) }',
    replace: "{}",
    suites: ["test/ufs/s3/faults.test.ts"],
  },
  // Outside tests, an assertion stops each of the following.
  {
    name: "starts an operation before an earlier one on its parent directory",
    file: "src/master/writeback/path-order.ts",
    find: "latest = Math.max(latest, at.here?.before(id) ?? -1);",
    replace: "if (at === node) latest = Math.max(latest, at.here?.before(id) ?? -1);",
    suites: ["test/master/writeback/mount-queue.test.ts"],
  },
  {
    name: "sends an operation without sealing it",
    file: "src/master/state/writeback/base-versions.ts",
    find: "seal(context, op);",
    replace: "",
    suites: ["test/master/writeback/merging.test.ts"],
  },
  {
    name: "creates a file in the UFS without a condition",
    file: "src/worker/writeback/base-checks.ts",
    find: "if (seen === undefined) return null;",
    replace: "if (seen === undefined) return undefined;",
    suites: ["test/master/writeback/conflicts.test.ts"],
  },
  {
    name: "replaces a dirty file with the listed object",
    file: "src/master/state/commands/namespace/load.ts",
    find: 'if (!isRefreshable(inode) || entry.kind !== "file") return;',
    replace: 'if (inode.source === undefined || entry.kind !== "file") return;',
    suites: ["test/master/state/mounts/load.test.ts"],
  },
  {
    name: "removes a dirty file that a listing lacks",
    file: "src/master/state/commands/namespace/load.ts",
    find: "if (node.childCount > 0 || survivesUfsRemoval(node, mount, { isReplaced })) return false;",
    replace: "if (node.childCount > 0) return false;",
    suites: ["test/master/state/mounts/load.test.ts"],
  },
  {
    name: "records an upload that is older than the persisted version",
    file: "src/master/state/commands/writeback/completion.ts",
    find: "if (written.version < inode.persistedVersion) break;",
    replace: "",
    suites: ["test/master/state/writeback/queue.test.ts"],
  },
  {
    name: "deletes a staging object that is in use",
    file: "src/master/writeback/staging-objects.ts",
    find: "const isUsed = isStagingInUse(reader, id);",
    replace: "const isUsed = false;",
    suites: ["test/master/gc/leftover-sweeper.test.ts"],
  },
];
