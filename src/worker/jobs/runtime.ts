/** Chooses a job's image, and finds the packages that the job would run with on this worker. */
import type { JobRunner, OutputSink } from "../../lineage/runner.ts";
import {
  allowsImage,
  noResources,
  requireResources,
} from "../../rpc/protocol/lineage/job-resources.ts";
import { pythonOf } from "../../rpc/protocol/lineage/job-python.ts";
import type { JobRuntime } from "../../rpc/protocol/lineage/job-runtime.ts";
import type { RunJobTask, Task } from "../../rpc/protocol/tasks.ts";
import type { TaskResult } from "../../rpc/protocol/worker/task-results.ts";
import { type JobUsers, userFor } from "./job-user.ts";

interface RuntimeOptions extends JobUsers {
  readonly runner: JobRunner;
  readonly log?: OutputSink | undefined;
}

/**
 * Returns the image and packages of an attempt that is about to start, if it has either. A rerun
 * gets the image of the original run, unless the admin has withdrawn it. The default may then still
 * give the same outputs, which their hashes decide.
 * @throws WeirError `NotSupported` if this worker lacks a resource that the job names
 */
export async function runtimeOf(
  { job, owner, formerImage }: RunJobTask,
  options: RuntimeOptions,
): Promise<JobRuntime | undefined> {
  const { runner, log } = options;
  const { offer = noResources } = runner;
  requireResources(offer, job);
  const isAllowed = formerImage !== undefined && allowsImage(offer, formerImage);
  const image = job.image ?? (isAllowed ? formerImage : offer.defaultImage);
  if (formerImage !== undefined && image !== formerImage) {
    const note = `weir: the job first ran in the image "${formerImage}", which this worker does not allow (worker.engine.images)\n`;
    log?.write("stderr", Buffer.from(note));
  }
  const python = pythonOf(job);
  const packages = python && (await runner.packagesIn?.(python, userFor(owner, options)));
  return (image ?? packages) === undefined ? undefined : { image, packages };
}

/** Repeated requests for a directory that hangs would otherwise use up the I/O threads. */
const listingsInFlight = new Map<string, Promise<string | undefined>>();

/** @throws WeirError `NotPermitted` if this worker cannot run the owner's jobs */
export async function listPackages(
  { taskId, python, owner }: Extract<Task, { kind: "listPackages" }>,
  options: RuntimeOptions,
): Promise<TaskResult> {
  const user = userFor(owner, options);
  const key = JSON.stringify([user, python]);
  const list = async () => options.runner.packagesIn?.(python, user);
  const packages = await listingsInFlight.getOrInsertComputed(key, () =>
    list().finally(() => listingsInFlight.delete(key)),
  );
  return { kind: "packages", taskId, packages };
}
