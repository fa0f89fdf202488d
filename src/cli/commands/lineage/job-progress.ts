/** Measures the progress of running or recomputing jobs. */
import type { WeirClient } from "../../../client/client.ts";
import type { ReproOptions, ReproStep } from "../../../client/lineage/incremental-runs/jobs.ts";
import type { LineageId } from "../../../lib/ids.ts";
import type { CliContext } from "../../context.ts";
import { type Task, withProgress } from "../../progress/progress.ts";
import { estimateOf } from "../../../api/lineage.ts";
import { printWarnings } from "./warnings.ts";
import { type LiveOptions, withLiveOutput } from "./logs.ts";

/**
 * Returns a progress task that counts the jobs still needed to produce `goal`: a file, or a job's
 * first output. If all those jobs have run before, their past durations give the remaining time.
 */
export function jobsTask(label: string, client: WeirClient, goal: string | LineageId): Task {
  // The plan omits an update, because the old outputs are intact meanwhile.
  const minJobs = typeof goal === "string" ? 0 : 1;
  let jobs = 0;
  let changedMs = 0;
  let slots: number | undefined;
  const poll: Task["poll"] = async (progress) => {
    if (typeof goal !== "string") goal = (await client.lineages.get(goal)).outputs[0]!.path;
    const steps = await client.lineages.plan(goal);
    if (steps.length !== jobs) [jobs, changedMs] = [steps.length, performance.now()];
    progress.remaining(Math.max(jobs, minJobs));
    const { totalMs, longestChainMs, unknown } = estimateOf(steps);
    if (unknown > 0) return;
    slots ||= (await client.lineages.bound()).slots;
    const plannedMs = Math.max(longestChainMs, totalMs / Math.max(1, slots));
    const leftMs = Math.round(changedMs + plannedMs - performance.now());
    progress.update({ leftMs: leftMs > 0 ? leftMs : undefined });
  };
  return { label, unit: "jobs", followsPlan: true, poll };
}

/** Brings the selected jobs up to date, showing their output and counting the finished ones. */
export async function reproWithProgress(
  context: CliContext,
  options: LiveOptions,
  client: WeirClient,
  selection: ReproOptions,
): Promise<ReproStep[]> {
  const task = { label: "Running", unit: "finished jobs" };
  const steps = await withProgress(context, options, task, (progress) => {
    let done = 0;
    progress.update({ done });
    return withLiveOutput({ context, client }, options, (watch) =>
      client.jobs.repro({
        ...selection,
        watch,
        onStep: (_, total) => progress.update({ done: ++done, total }),
      }),
    );
  });
  printWarnings(context, steps);
  return steps;
}
