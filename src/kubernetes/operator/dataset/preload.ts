/**
 * Applies a Dataset's `preload` and `pin`. The masters do the work, so it outlives the operator.
 *
 * A preload is repeated when the workers change, and not when the cached share drops. Otherwise
 * Datasets that do not fit in the cache would evict and load each other forever.
 */
import type { WeirClient } from "../../../client/client.ts";
import type { DataJob, TreeOpInfo } from "../../../rpc/protocol/types/tree-ops.ts";
import type { Pin } from "../../../rpc/protocol/path-policy.ts";
import { identityOf, pathOf } from "./identity.ts";
import { type DatasetPass, refreshMs, warn } from "./resource.ts";
import { areSettled, fingerprintOf, type Worker } from "./workers.ts";
import type { RetryPolicy } from "../../../lib/retry/policies.ts";
import { backoffMs } from "../../../lib/retry/retry.ts";

/** A load can take hours, and may itself be what makes the workers restart. */
const interrupted: RetryPolicy = { firstMs: refreshMs, maxMs: 6 * 3_600_000 };

/** A new value of this annotation repeats the preload. */
const reloadAnnotation = "weir.io/reload";

export async function runningJobs(client: WeirClient, path: string, what: DataJob["what"]) {
  return (await client.treeOps.all()).flatMap(({ id, work, state, path: root }) =>
    root === path && state === "running" && work.kind === "data" && work.job.what === what
      ? [{ id, ...work.job }]
      : [],
  );
}

export async function cancelLoads(client: WeirClient, path: string): Promise<void> {
  for (const { id } of await runningJobs(client, path, "load")) await client.treeOps.cancel(id);
}

export async function ensurePin(
  client: WeirClient,
  path: string,
  pin: Pin | undefined,
): Promise<void> {
  const current = (await client.policies.get(path)).own.pin;
  if (pin === undefined) {
    if (current !== undefined) await client.policies.clear(path, ["pin"]);
  } else if (current === undefined || current.medium !== pin.medium) {
    // A team's links may lead anywhere, and the operator may pin everything.
    await client.policies.set(path, { pin }, { followsLinks: false });
  }
}

/** Starts, follows or cancels the load job, and reports it as the condition `Preloaded`. */
export async function ensurePreload(
  pass: DatasetPass,
  client: WeirClient,
  workers: readonly Worker[],
): Promise<void> {
  const { resource, status } = pass;
  const { preload } = resource.spec;
  const revision = JSON.stringify([preload, resource.metadata.annotations?.[reloadAnnotation]]);
  const fingerprint = fingerprintOf(workers);
  const last = status.preload?.revision === revision ? status.preload : undefined;
  if (last?.finished === true) {
    if (last.workers === fingerprint && restate(pass)) return;
    if (!areSettled(workers) || Date.now() < last.notBeforeMs) {
      awaitWorkers(pass);
      return;
    }
  }
  const known = await unfinishedJob(pass, client);
  if (last === undefined && known?.state === "running") await client.treeOps.cancel(known.id);
  if (preload === undefined) {
    delete status.preload;
    status.conditions = status.conditions?.filter(({ type }) => type !== "Preloaded") ?? [];
    return;
  }
  let job = last && known;
  if (job === undefined) {
    // Masters forget finished jobs. Repeating one is cheap, because it skips cached files.
    job = await startLoad(pass, client);
    const fresh = { job: job.id, revision, finished: false, workers: fingerprint };
    status.preload = { interruptions: 0, notBeforeMs: 0, ...last, ...fresh };
  }
  await follow(pass, job, fingerprint);
}

/**
 * Repeats the last job's result, because `kubectl wait` ignores a condition of an older generation.
 * Returns false if the condition no longer has that result.
 */
function restate(pass: DatasetPass): boolean {
  const result = pass.status.conditions?.find(({ type }) => type === "Preloaded");
  if (result?.reason !== "Loaded" && result?.reason !== "LoadFailed") return false;
  pass.condition("Preloaded", result.status === "True", result.reason, result.message);
  return true;
}

function awaitWorkers(pass: DatasetPass): void {
  const message = "The files will be loaded again once the workers are stable";
  pass.condition("Preloaded", false, "WorkersChanged", message);
}

/** Returns the job that was running at the previous pass, if the masters still know it. */
async function unfinishedJob({ resource, status: { preload } }: DatasetPass, client: WeirClient) {
  if (preload?.finished !== false) return undefined;
  const jobs = await client.treeOps.all();
  return jobs.find(({ id, path }) => id === preload.job && path === pathOf(resource.metadata));
}

async function follow(pass: DatasetPass, job: TreeOpInfo, fingerprint: string): Promise<void> {
  const state = pass.status.preload!;
  state.finished = job.state !== "running";
  if (state.finished && state.workers !== fingerprint) {
    state.notBeforeMs = Date.now() + backoffMs(interrupted, state.interruptions++);
    awaitWorkers(pass);
    return;
  }
  if (state.finished) state.interruptions = 0;
  await report(pass, job);
}

async function startLoad({ resource }: DatasetPass, client: WeirClient): Promise<TreeOpInfo> {
  const path = pathOf(resource.metadata);
  const { pattern: glob, bytesPerSecond } = resource.spec.preload ?? {};
  const pattern = glob === undefined ? undefined : Buffer.from(glob).toString("latin1");
  // Look for a running job first. The operator may have started one and stopped before recording
  // it.
  const started = (await runningJobs(client, path, "load")).find(
    (each) => each.pattern === pattern && each.bytesPerSecond === bytesPerSecond,
  );
  if (started !== undefined) return await client.treeOps.get(started.id);
  // With the operator's rights, a team's link would load another's files, and the status would name them.
  const asOwner = client.as({ ...identityOf(resource).owner, groups: [] });
  return await asOwner.treeOps.startDataJob(path, { what: "load", pattern, bytesPerSecond });
}

async function report(pass: DatasetPass, job: TreeOpInfo): Promise<void> {
  const progress = `Files loaded: ${job.done}`;
  if (job.state === "running") {
    pass.condition("Preloaded", false, "Loading", progress);
  } else if (job.state === "done" && job.failed === 0) {
    pass.condition("Preloaded", true, "Loaded", progress);
    await pass.event("Normal", "Loaded", progress);
  } else {
    const [first] = job.failures;
    const cause = first ? `"${first.path}": ${first.detail}` : "the job was cancelled";
    await warn(pass, "Preloaded", {
      code: "LoadFailed",
      message: `${progress}, failed: ${job.failed} (${cause}). Hint: change the annotation ${reloadAnnotation} to retry`,
    });
  }
}
