/** RPC handlers for inspecting and running recorded jobs, and for recovering lost files. */
import { WeirError } from "../../../lib/errors.ts";
import type { InodeId, LineageId } from "../../../lib/ids.ts";
import { permission } from "../../../rpc/inode-rules/access.ts";
import { validateJobPaths } from "../../../rpc/protocol/lineage/job-validation.ts";
import { masterApi } from "../../../rpc/protocol/master-api.ts";
import type { Actor } from "../../../rpc/protocol/namespace.ts";
import type { LineageInfo } from "../../../rpc/protocol/lineage/jobs.ts";
import { inodeOf, may } from "../../state/core/queries.ts";
import { lineageInfoOf, lineageOf } from "../../state/core/lineage-queries.ts";
import { versionsOf } from "../../state/lineage/outputs.ts";
import { surplusRunsOf } from "../../state/lineage/surplus-runs.ts";
import { graphOf, maxNodes, nodeOf } from "../../lineage/graph.ts";
import { type Inspection, jobStatuses, newestJobs } from "../../lineage/job-statuses.ts";
import { lossImpactOf } from "../../lineage/recovery/loss-impact.ts";
import { replicaConfirmation } from "../../lineage/replica-confirmation.ts";
import { TimeSlice } from "../../runtime/time-slice.ts";
import {
  maySee,
  type Viewer,
  viewerOf,
  visibleLineage,
  withRedactedError,
} from "../../lineage/visibility.ts";
import { lineagesPage } from "../../reads/listings.ts";
import {
  confirmedLeader,
  type MasterParts,
  type MasterServer,
  nowMsOf,
  readBarrier,
} from "../context.ts";
import { serveJobLogs } from "./job-logs.ts";
import { serveSavedFiles } from "./saved-files.ts";
import { serveHistory } from "./history.ts";
import { serveJobLookup } from "./job-lookup.ts";
import { serveLineageOutputs } from "./outputs.ts";
import {
  requireReachable,
  requireReadable,
  requireSuperuser,
} from "../../auth/read-permissions.ts";

const maxPageSize = 1000;
/** Total time that long job queries may use per event loop iteration before they yield. */
const inspectionSliceMs = 4;

export function serveLineage(server: MasterServer, parts: MasterParts): void {
  const { metastore } = parts;

  serveLineageOutputs(server, parts);
  serveJobLogs(server, parts);
  const time = new TimeSlice(parts.clock, inspectionSliceMs);
  serveSavedFiles(server, parts, time);
  serveHistory(server, parts, time);
  serveJobLookup(server, parts, time);

  const infoOf = (id: LineageId, viewer: Viewer): LineageInfo => {
    const record = visibleLineage(metastore, viewer, id);
    const { historyBytes, historyAgeMs } = parts.config.master;
    const surplus = surplusRunsOf(metastore, { id, record }, historyBytes);
    const [sinceMs] = surplus.values();
    const info = { ...lineageInfoOf(id, record), runtime: record.runtime };
    if (sinceMs === undefined) return info;
    const leftMs = Math.max(0, Math.floor(sinceMs + historyAgeMs - nowMsOf(parts)));
    const runs = [...surplus.keys()].map(
      (run) => lineageOf(metastore, run)!.history!.original ?? run,
    );
    return { ...info, expiring: { runs: [...new Set(runs)], leftMs } };
  };

  const requireRecoverable = (inode: InodeId, caller: Actor): void => {
    const node = inodeOf(metastore, inode);
    if (node === undefined) {
      throw new WeirError("NotFound", `Cannot recover inode ${inode}: it does not exist`);
    }
    // Write permission also allows recovery, because a client that modifies part of a lost file
    // needs the rest of it to be recomputed.
    if (!may(metastore, caller, node, permission.write))
      requireReadable(metastore, caller, inode, false);
  };

  server.handle(masterApi.lineageOf, async ({ lineage, caller }, { signal, principal }) => {
    await readBarrier(parts, "linearizable", { signal });
    const info = infoOf(lineage, viewerOf(principal, caller));
    return { appliedIndex: metastore.appliedIndex, lineage: info };
  });

  server.handle(masterApi.lineages, async (request, { signal, principal }) => {
    const viewer = viewerOf(principal, request.caller);
    await readBarrier(parts, "linearizable", { signal });
    const limit = Math.min(Math.max(request.limit, 1), maxPageSize);
    const appliedIndex = metastore.appliedIndex;
    const { after, labels } = request;
    const page = await lineagesPage(metastore, { after, limit, labels });
    const lineages = page.lineages.filter((job) => !job.isSuperseded && maySee(viewer, job));
    return { appliedIndex, ...page, lineages };
  });

  server.handle(masterApi.lineageGraph, async (request, { signal, principal }) => {
    const { inode, lineage, caller } = request;
    const viewer = viewerOf(principal, caller);
    await readBarrier(parts, "linearizable", { signal });
    const appliedIndex = metastore.appliedIndex;
    if (lineage !== undefined) infoOf(lineage, viewer);
    else if (inode === undefined) {
      throw new WeirError("InvalidArgument", "Cannot show a graph: expected a file or a lineage");
    }
    const start = lineage === undefined ? { inode: inode! } : { lineage };
    return {
      appliedIndex,
      nodes: await graphOf(metastore, start, viewer, () => time.rest(signal)),
    };
  });

  const inspect = async (signal: AbortSignal): Promise<Inspection> => {
    const { layouts, recovery, versions } = await confirmedLeader(parts, signal);
    return { reader: metastore, layouts, recovery, versions, rest: () => time.rest(signal) };
  };

  /** Other jobs read the outputs of the current version, but its update may have other inputs. */
  const liveVersionsOf = (id: LineageId, viewer: Viewer) => {
    const versions = versionsOf(metastore, id, visibleLineage(metastore, viewer, id));
    return [versions?.current, versions?.pending].flatMap((lineage) =>
      lineage ? { lineage } : [],
    );
  };

  server.handle(masterApi.jobStatuses, async (request, { signal, principal }) => {
    const { inode, lineage, limit, caller } = request;
    const viewer = viewerOf(principal, caller);
    const inspection = await inspect(signal);
    const starts = lineage === undefined ? inode && [{ inode }] : liveVersionsOf(lineage, viewer);
    const related: LineageId[] = [];
    for (const start of starts ?? []) {
      const nodes = await graphOf(metastore, start, viewer, inspection.rest);
      related.push(...nodes.map(({ id }) => id).reverse());
    }
    const ids = request.ids ?? (starts ? related : newestJobs(metastore));
    const byVersion = request.ids !== undefined;
    return jobStatuses(inspection, ids, { viewer, limit: Math.min(limit, maxNodes), byVersion });
  });

  server.handle(masterApi.inputChanges, async (request, { signal, principal }) => {
    const { lineage, caller, maxAgeMs } = request;
    const viewer = viewerOf(principal, caller);
    const { inputs, runtimes } = await confirmedLeader(parts, signal);
    const record = visibleLineage(metastore, viewer, lineage);
    const [runtimeChanges, moduleChanges, found] = await Promise.all([
      runtimes.of(record, maxAgeMs),
      runtimes.ofModules(record, maxAgeMs),
      inputs.changes(lineage, caller, signal, maxAgeMs),
    ]);
    const producers = found.producers.filter((id) => maySee(viewer, lineageOf(metastore, id)));
    return { ...found, producers, runtimeChanges, moduleChanges };
  });

  server.handle(masterApi.syncInputs, async ({ paths, caller }, { signal }) => {
    const { inputs } = await confirmedLeader(parts, signal);
    // Recording the job reports what is wrong with its paths.
    if (validateJobPaths(paths) === undefined)
      await inputs.sync([...new Set(paths)], caller, signal);
    return {};
  });

  server.handle(masterApi.recoveries, async ({ caller }, { signal, principal }) => {
    const { recovery } = await confirmedLeader(parts, signal);
    return { recoveries: recovery.history.list(viewerOf(principal, caller)) };
  });

  server.handle(masterApi.lossImpact, async ({ worker, caller }, { signal }) => {
    requireSuperuser(caller, `Cannot examine the files of worker ${worker}`);
    return lossImpactOf(await inspect(signal), worker);
  });

  server.handle(masterApi.recoveryPlan, async ({ inode, caller }, { signal, principal }) => {
    const viewer = viewerOf(principal, caller);
    const { recovery } = await confirmedLeader(parts, signal);
    const appliedIndex = metastore.appliedIndex;
    requireReachable(metastore, caller, inode, "any");
    requireRecoverable(inode, caller);
    const files = await recovery.survey.targetsOf(inode, caller);
    const plan = await withRedactedError(metastore, viewer, files, () =>
      recovery.survey.plan(files),
    );
    const steps = plan.steps.flatMap(({ lineage, after }) => {
      const record = lineageOf(metastore, lineage);
      return maySee(viewer, record) ? nodeOf(metastore, viewer, lineage, record!, after) : [];
    });
    return { appliedIndex, steps };
  });

  server.handle(masterApi.recoveryBound, async ({ caller }, { signal }) => {
    requireSuperuser(caller, "Cannot estimate the recovery time");
    const leader = await confirmedLeader(parts, signal);
    return { appliedIndex: metastore.appliedIndex, bound: leader.checkpoints.bound };
  });

  server.handle(masterApi.runLineage, async (request, { signal, principal }) => {
    const { lineage, caller, watch } = request;
    const viewer = viewerOf(principal, caller);
    const { recovery, watches } = await confirmedLeader(parts, signal);
    const { outputs } = infoOf(lineage, viewer);
    if (watch !== undefined) watches.add(viewer, watch, lineage);
    // `withRedactedError` needs an output inode to find the job and decide which error details the
    // user may see. Prefer one that has not been overwritten, since it still refers to the job.
    const { inode } =
      outputs.find((each) => inodeOf(metastore, each.inode)?.lineage?.producer === lineage) ??
      outputs[0]!;
    await withRedactedError(metastore, viewer, inode, () => recovery.run(lineage, signal, viewer));
    return { lineage: infoOf(lineage, viewer) };
  });

  server.handle(masterApi.recover, async ({ inode, caller, verify }, { signal, principal }) => {
    const viewer = viewerOf(principal, caller);
    await readBarrier(parts, "linearizable", { signal });
    requireRecoverable(inode, caller);
    const { layouts, recovery } = await parts.leader(signal);
    const confirm = verify === true ? replicaConfirmation(parts, layouts, signal) : undefined;
    const files = await recovery.survey.targetsOf(inode, caller, confirm);
    return withRedactedError(metastore, viewer, files, async (isVisible) => {
      const { jobs } = await recovery.recoverAll(files, signal, viewer);
      return { jobs: isVisible() ? jobs : Math.min(jobs, 1) };
    });
  });
}
