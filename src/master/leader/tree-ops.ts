/** Starts the services that work through directory trees: recursive changes and data jobs. */
import type { InodeId, TreeOpId } from "../../lib/ids.ts";
import { treeOpOf } from "../state/core/queries.ts";
import { resolvePath } from "../state/namespace/path-walk.ts";
import { runDataJob } from "../tree-ops/data-job.ts";
import { scheduleDataPolicies } from "../tree-ops/policy-schedule.ts";
import { runRestore } from "../tree-ops/restore.ts";
import { TreeOps } from "../tree-ops/runner.ts";
import { StepFailures } from "../tree-ops/step-failures.ts";
import { findLoading } from "../ufs-sync/resolve.ts";
import { pendingChangesAt } from "../writeback/pending-changes.ts";
import type { ServiceContext } from "./context.ts";
import type { ReplicationServices } from "./replication.ts";
import type { UfsServices } from "./ufs.ts";
import type { WritebackServices } from "./writeback.ts";

export interface TreeOpServices {
  readonly treeOps: TreeOps;
  readonly stepFailures: StepFailures;
}

export function startTreeOps(
  { shared, workers, drop }: ServiceContext,
  {
    observer,
    writeback,
    hurryWriteback,
    bulkLoader,
    replicas,
  }: UfsServices & WritebackServices & ReplicationServices,
): TreeOpServices {
  void scheduleDataPolicies(shared);
  const stepFailures = new StepFailures(shared);
  const onStepFailure = (id: TreeOpId, thrown: unknown) => stepFailures.add(id, thrown);
  const pendingChanges = (inode: InodeId, lastOp: number | undefined, path?: string) => {
    hurryWriteback();
    return pendingChangesAt(shared.reader, writeback, inode, lastOp, path);
  };
  const treeOps = new TreeOps({
    ...shared,
    onStepFailure,
    isBacklogStuck: (mount) => writeback.isBacklogStuck(mount),
    load: (directory, signal) => observer.loadSinceMove(directory, signal),
    loadAttributes: observer.loadAttributes,
    runDataJob: (id, signal) =>
      treeOpOf(shared.reader, id)?.work.kind === "restore"
        ? runRestore(id, signal, { ...shared, observer, pendingChanges, onStepFailure })
        : runDataJob(id, signal, {
            ...shared,
            drop,
            load: (directory, stop) => observer.load(directory, stop),
            resolve: (path, options, stop) => {
              const find = () => resolvePath(shared.reader, path, options);
              return findLoading({ observer: () => Promise.resolve(observer) }, find, stop);
            },
            isInformed: workers.isInformed,
            onStepFailure,
            loadAttributes: observer.loadAttributes,
            copier: replicas.copier,
            bulkLoader,
            workers: () => workers.staying().length,
            roomOn: workers.roomOn,
            pendingChanges,
          }),
  });
  return { treeOps, stepFailures };
}
