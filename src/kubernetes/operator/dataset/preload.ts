/** Applies a Dataset's `preload` and `pin`. The masters do the work, so it outlives the operator. */
import type { WeirClient } from "../../../client/client.ts";
import type { DataJob, TreeOpInfo } from "../../../rpc/protocol/namespace.ts";
import { type DatasetPass, pathOf, warn } from "./resource.ts";

/** A new value of this annotation repeats the preload. */
const reloadAnnotation = "weir.io/reload";

export async function runningJobs(client: WeirClient, path: string, what: DataJob["what"]) {
  return (await client.treeOps.all()).flatMap(({ id, work, state, path: root }) =>
    root === path && state === "running" && work.kind === "data" && work.job.what === what
      ? [{ id, ...work.job }]
      : [],
  );
}

export async function ensurePin({ resource }: DatasetPass, client: WeirClient): Promise<void> {
  const path = pathOf(resource);
  const { pin } = resource.spec;
  const current = (await client.policies.get(path)).own.pin;
  if (pin === undefined) {
    if (current !== undefined) await client.policies.clear(path, ["pin"]);
  } else if (current === undefined || current.medium !== pin.medium) {
    await client.policies.set(path, { pin });
  }
}

/** Starts, follows or cancels the load job, and reports it as the condition `Preloaded`. */
export async function ensurePreload(pass: DatasetPass, client: WeirClient): Promise<void> {
  const { resource, status } = pass;
  const { preload } = resource.spec;
  const revision = JSON.stringify([preload, resource.metadata.annotations?.[reloadAnnotation]]);
  const isCurrent = status.preload?.revision === revision;
  const result = status.conditions?.find(({ type }) => type === "Preloaded");
  if (isCurrent && status.preload?.finished === true && result !== undefined) {
    // Restate the result, because `kubectl wait` ignores a condition of an older generation.
    pass.condition("Preloaded", result.status === "True", result.reason, result.message);
    return;
  }
  const known = (await client.treeOps.all()).find(
    ({ id, path }) => id === status.preload?.job && path === pathOf(resource),
  );
  if (!isCurrent && known?.state === "running") await client.treeOps.cancel(known.id);
  if (preload === undefined) {
    delete status.preload;
    status.conditions = status.conditions?.filter(({ type }) => type !== "Preloaded") ?? [];
    return;
  }
  // Masters forget finished jobs. Repeating one is cheap, because it skips cached files.
  const job = isCurrent && known !== undefined ? known : await startLoad(pass, client);
  status.preload = { job: job.id, revision, finished: job.state !== "running" };
  await report(pass, job);
}

async function startLoad({ resource }: DatasetPass, client: WeirClient): Promise<TreeOpInfo> {
  const path = pathOf(resource);
  const { pattern: glob, bytesPerSecond } = resource.spec.preload ?? {};
  const pattern = glob === undefined ? undefined : Buffer.from(glob).toString("latin1");
  // Look for a running job first. The operator may have started one and stopped before recording
  // it.
  const started = (await runningJobs(client, path, "load")).find(
    (each) => each.pattern === pattern && each.bytesPerSecond === bytesPerSecond,
  );
  if (started !== undefined) return await client.treeOps.get(started.id);
  return await client.treeOps.startDataJob(path, { what: "load", pattern, bytesPerSecond });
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
