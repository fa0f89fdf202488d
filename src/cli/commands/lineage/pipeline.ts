/** `weir lineage apply`: records all jobs in a pipeline file. */
import { dirname, resolve } from "node:path";
import type { Command } from "commander";
import type { WeirClient } from "../../../client/client.ts";
import { withLocalCode } from "../../../client/lineage/code-snapshots/snapshot.ts";
import type { Submitted } from "../../../client/lineage/incremental-runs/versions.ts";
import { toWeirError, WeirError } from "../../../lib/errors.ts";
import { readTextFile } from "../../../lib/user-text.ts";
import { attempt } from "../../attempt.ts";
import { type CliContext, withClient, type AddCommand } from "../../context.ts";
import { printResult, table } from "../../format/output.ts";
import { parsePipeline, type PipelineJob } from "../../pipeline-file/pipeline.ts";
import { type Progress, withProgress } from "../../progress/progress.ts";
import { collectPairs } from "../mounts/ufs-options.ts";
import { forceOption } from "./job-options.ts";
import { reproWithProgress } from "./job-progress.ts";
import { type LiveOptions, withQuiet } from "./logs.ts";

/** The client methods needed to record a pipeline. */
interface Recorder {
  readonly jobs: Pick<WeirClient["jobs"], "submit">;
  readonly lineages: Pick<WeirClient["lineages"], "delete">;
}

interface Applied extends Submitted {
  readonly name: string;
}

export interface PipelineOptions extends LiveOptions {
  readonly param?: Record<string, string>;
  readonly force?: true;
}

/** Adds the options that `repro` and `apply` share. */
export function withParams(command: Command): Command {
  return withQuiet(command).option(
    "--param <key=value>",
    "Override a parameter of the pipeline, such as top=5 or train.trees=50 (repeatable)",
    collectPairs,
  );
}

export function registerApply(command: AddCommand, context: CliContext): void {
  withParams(
    command("apply <file>", "Record the new jobs in a pipeline file, and update the changed ones", [
      "apply pipeline.yaml",
      "apply pipeline.yaml --param top=5 --run",
    ]),
  )
    .addOption(forceOption())
    .option("--run", "Also run the stale jobs")
    .action(async (file: string, options: PipelineOptions & { readonly run?: true }) => {
      const definitions = await loadPipeline(context, file, options);
      const { force } = options;
      await withClient(context, options, async (client, output) => {
        const task = { label: "Recording", unit: "jobs", total: async () => definitions.length };
        const applied = await withProgress(context, options, task, (progress) =>
          recordAll(
            client,
            definitions.map((each) => ({ ...each, force })),
            progress,
          ),
        );
        const steps =
          options.run === true
            ? await reproWithProgress(context, options, client, { definitions, force })
            : [];
        // Use the ids of the job versions that actually ran. A job gets a new version, and thus a
        // new id, if its upstream jobs changed its inputs.
        const ran = new Map(
          steps
            .filter(({ result }) => result === "ran" || result === "reused")
            .map((step) => [step.name, step]),
        );
        const rows = applied.map(({ name, id: submitted, action }) => {
          const id = ran.get(name)?.id ?? submitted;
          return {
            name,
            id,
            action: action === "unchanged" && id !== submitted ? "updated" : action,
          };
        });
        printResult(output, rows, () =>
          table(
            ["JOB", "LINEAGE", "RESULT"],
            rows.map(({ name, id, action }) => [
              name,
              id,
              ran.has(name) ? `${action}, ${ran.get(name)!.result}` : action,
            ]),
          ),
        );
      });
    });
}

/** Reads a pipeline file, and snapshots its jobs' code relative to the file's directory. */
export async function loadPipeline(
  context: CliContext,
  file: string,
  { param }: PipelineOptions,
): Promise<PipelineJob[]> {
  const path = resolve(context.cwd, file);
  const text = readTextFile(path, `Cannot read "${file}"`);
  const jobs: PipelineJob[] = [];
  for (const each of parsePipeline(text, file, param)) {
    const local = { cwd: dirname(path), code: each.code, env: context.environment };
    jobs.push({
      ...each,
      job: await attempt(["use", each.name], () => withLocalCode(each.job, local)),
    });
  }
  return jobs;
}

/**
 * Submits the jobs in order. If one fails, rolls back those that this call recorded or updated.
 * @throws WeirError the failed job's error, naming any jobs that could not be rolled back
 */
export async function recordAll(
  client: Recorder,
  jobs: readonly PipelineJob[],
  progress?: Progress,
): Promise<readonly Applied[]> {
  const applied: Applied[] = [];
  try {
    for (const job of jobs) {
      const { name } = job;
      applied.push({ name, ...(await attempt(["record", name], () => client.jobs.submit(job))) });
      progress?.add(1);
    }
  } catch (thrown) {
    const left: string[] = [];
    for (const { name, id, action, isReversible } of applied.toReversed()) {
      if (isReversible) await client.lineages.delete(id).catch(() => left.unshift(`"${name}"`));
      else if (action !== "unchanged") left.unshift(`"${name}"`);
    }
    if (left.length === 0) throw thrown;
    const { code, message, outcome } = toWeirError(thrown, "Cannot record the jobs");
    const fullMessage = `${message}; could not roll back: ${left.join(", ")}`;
    throw new WeirError(code, fullMessage, { cause: thrown, outcome });
  }
  return applied;
}
