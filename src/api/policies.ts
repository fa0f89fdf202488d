/** Converts path policies, migration policies and data jobs to their JSON form. */
import type { WeirClient } from "../client/client.ts";
import type { DataPolicyInfo, DataPolicyRun, TreeOpInfo } from "../rpc/protocol/types/tree-ops.ts";
import type { ShareInfo } from "../rpc/protocol/types/cache-shares.ts";
import { emptyReport, pathInMount } from "../rpc/protocol/types/restores.ts";
import { uidOf } from "../rpc/protocol/namespace.ts";
import type { SkippedLinks } from "../rpc/protocol/links.ts";
import type { PathPolicy as StoredPolicy, PolicySources } from "../rpc/protocol/path-policy.ts";
import { epochMsOf, pick } from "./fields.ts";
import { toApiMessage, toApiPath } from "./paths.ts";
import type { DataJob } from "./schemas/data-jobs.ts";
import type { CacheShare, DataPolicy, PathPolicy } from "./schemas/policies.ts";

/** Reads the policies and the usage of a namespace path. */
export async function policyAt({ policies }: WeirClient, path: string): Promise<PathPolicy> {
  const [{ own, effective, replicas, inactive }, { usage, complete, kept }] = await Promise.all([
    policies.get(path),
    policies.usage(path),
  ]);
  const pathsOf = (sources: PolicySources) =>
    Object.fromEntries(sources.map((at) => [at.key, toApiPath(at.path)]));
  const totals = pick(usage, "bytes", "unpersistedBytes", "files", "directories");
  return {
    own: shownPolicy(own),
    effective: shownPolicy(effective.policy),
    sources: pathsOf(effective.sources),
    inactive: inactive.length === 0 ? undefined : pathsOf(inactive),
    replicas,
    usage: { ...totals, complete },
    kept,
  };
}

/** Leaves out the fields that only Weir sets, so that the result can be set again. */
export function shownPolicy(policy: StoredPolicy): StoredPolicy {
  const { pin, replication } = policy;
  return {
    ...policy,
    pin: pin && { medium: pin.medium },
    replication: replication && { min: replication.min, max: replication.max },
  };
}

export function cacheShareOf({ path, limits, isOvercommitted, ...use }: ShareInfo): CacheShare {
  return { path: path && toApiPath(path), ...limits, overcommitted: isOvercommitted, ...use };
}

export function skippedLinksOf(skipped: SkippedLinks | undefined): DataJob["skippedLinks"] {
  if (skipped === undefined) return undefined;
  const samples = skipped.samples.map(({ path, target, reason }) => ({
    path: toApiPath(path),
    target: toApiPath(target),
    reason: toApiMessage(reason),
  }));
  return { count: skipped.count, samples };
}

export function dataPolicyOf(policy: DataPolicyInfo): DataPolicy {
  const { name, path, migration, everyMs, nextRunAt } = policy;
  return {
    name,
    ...pick(migration, "from", "to", "olderThanMs", "bytesPerSecond"),
    path: path && toApiPath(path),
    copy: migration.keep,
    pattern: migration.pattern && toApiPath(migration.pattern),
    minSizeBytes: migration.atLeastBytes,
    everyMs,
    nextRunAtMs: nextRunAt && epochMsOf(nextRunAt),
    runningJob: policy.running,
    runs: policy.runs.map((run) => ({
      ...progressOf(run),
      id: run.treeOp,
      dryRun: run.isDryRun,
      endedAtMs: epochMsOf(run.endedAt),
    })),
  };
}

export function dataJobOf(treeOp: TreeOpInfo): DataJob {
  const { id, work, path, caller, totalBytes, leftMs } = treeOp;
  const job = work.kind === "data" ? work.job : undefined;
  const settings = work.kind === "migrate" ? work.migration : job;
  const progress = progressOf(treeOp);
  return {
    ...progress,
    id,
    kind: work.kind === "data" ? work.job.what : work.kind,
    path: path && toApiPath(path),
    pattern: settings?.pattern && toApiPath(settings.pattern),
    replicas: job?.replicas,
    bytesPerSecond: settings?.bytesPerSecond,
    dryRun: isDryRun(work),
    uid: uidOf(caller),
    totalBytes,
    totalFiles: treeOp.state === "done" ? progress.matched : treeOp.totalFiles,
    remainingMs: leftMs,
    restore: restoreOf(treeOp),
    skippedLinks: skippedLinksOf(treeOp.skippedLinks),
  };
}

export function isDryRun(work: TreeOpInfo["work"]): boolean {
  return work.kind === "restore" ? work.job.isDryRun : work.kind === "migrate" && work.isDryRun;
}

function restoreOf({ work, restored = emptyReport }: TreeOpInfo): DataJob["restore"] {
  if (work.kind !== "restore") return undefined;
  const skips = restored.skips.map(({ path, reason }) => ({
    path: toApiPath(path),
    reason: toApiMessage(reason),
  }));
  return {
    from: toApiPath(pathInMount(work.job, work.job.source)),
    asOfMs: work.job.asOfMs,
    ...restored,
    skips,
  };
}

export function progressOf(progress: TreeOpInfo | DataPolicyRun) {
  // Recursive remove, chmod and chown have no filter, so the master does not count matches for
  // them. Report every processed entry as matched.
  const matched = Math.max(progress.matched, progress.done + progress.failed);
  return {
    ...pick(progress, "state", "scanned", "done", "failed"),
    matched,
    movedBytes: progress.movedBytes ?? 0,
    startedAtMs: epochMsOf(progress.startedAt),
    processedBytes: progress.matchedBytes,
    failures: progress.failures.map(({ path, code, detail }) => ({
      path: toApiPath(path),
      code,
      detail: toApiMessage(detail, path || undefined),
    })),
    samples: progress.samples.map(toApiPath),
  };
}
