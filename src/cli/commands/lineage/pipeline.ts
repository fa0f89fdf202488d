/** `weir lineage apply`: records all jobs in a pipeline file. */
import { readFile } from "node:fs/promises";
import { resolve } from "node:path";
import { isDeepStrictEqual } from "node:util";
import type { WeirClient } from "../../../client/client.ts";
import { toWeirError, WeirError } from "../../../lib/errors.ts";
import type { LineageId } from "../../../lib/ids.ts";
import type { FileStatus } from "../../../rpc/protocol/namespace.ts";
import { attempt, ignoreMissing } from "../../attempt.ts";
import { type CliContext, type CommonOptions, withClient, type AddCommand } from "../../context.ts";
import { printResult, table } from "../../output.ts";
import { showPath } from "../../paths.ts";
import { parsePipeline, type PipelineJob } from "../../pipeline.ts";
import { type Progress, withProgress } from "../../progress/progress.ts";

/** The client methods needed to record a pipeline. */
interface Recorder {
  readonly stat: (path: string) => Promise<Pick<FileStatus, "lineageId">>;
  readonly lineages: Pick<WeirClient["lineages"], "record" | "get" | "delete">;
}

interface Applied {
  readonly name: string;
  readonly id: LineageId;
  /** False if the job was already recorded. */
  readonly isNew: boolean;
}

export function registerApply(command: AddCommand, context: CliContext): void {
  command("apply <file>", "Record the jobs in a pipeline file, skipping those already recorded", [
    "apply pipeline.yaml",
    "apply pipeline.yaml --run",
  ])
    .option("--run", "Also run the jobs whose outputs are missing")
    .action(async (file: string, options: CommonOptions & { readonly run?: true }) => {
      const text = await readFile(resolve(context.cwd, file), "utf8").catch((error: unknown) => {
        throw toWeirError(error, `Cannot read "${file}"`);
      });
      const jobs = parsePipeline(text, file);
      await withClient(context, options, async (client, output) => {
        const task = (label: string) => ({ label, unit: "jobs", total: async () => jobs.length });
        const applied = await withProgress(context, options, task("Recording"), (progress) =>
          recordAll(client, jobs, progress),
        );
        if (options.run === true) {
          await withProgress(context, options, task("Running"), (progress) =>
            runAll(client, applied, progress),
          );
        }
        printResult(output, applied, () =>
          table(
            ["JOB", "LINEAGE", "RESULT"],
            applied.map(({ name, id, isNew }) => [name, id, isNew ? "recorded" : "unchanged"]),
          ),
        );
      });
    });
}

async function runAll(
  client: WeirClient,
  jobs: readonly Applied[],
  progress: Progress,
): Promise<void> {
  progress.update({ done: 0 });
  await Promise.all(
    jobs.map(async ({ name, id }) => {
      await attempt(["run", name], () => client.lineages.run(id));
      progress.add(1);
    }),
  );
}

/**
 * Records the jobs in order. If one fails, rolls back those that this call recorded.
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
      await attempt(["record", name], async () => {
        const present = await findRecorded(client, job);
        const id = present ?? (await record(client, job));
        applied.push({ name, id, isNew: present === undefined });
        progress?.add(1);
      });
    }
  } catch (thrown) {
    const left: string[] = [];
    for (const { name, id, isNew } of applied.toReversed()) {
      if (isNew) await client.lineages.delete(id).catch(() => left.unshift(`"${name}"`));
    }
    if (left.length === 0) throw thrown;
    const { code, message, outcome } = toWeirError(thrown, "Cannot record the jobs");
    const fullMessage = `${message}; could not roll back: ${left.join(", ")}`;
    throw new WeirError(code, fullMessage, { cause: thrown, outcome });
  }
  return applied;
}

/**
 * Records a new job. A request that fails, for example by timing out, may still have been applied,
 * so this looks for the job before reporting the error.
 */
async function record(client: Recorder, job: PipelineJob): Promise<LineageId> {
  try {
    return await client.lineages.record(job);
  } catch (error) {
    if (!(error instanceof WeirError) || error.outcome === "notApplied") throw error;
    const id = await findRecorded(client, job).catch(() => undefined);
    if (id === undefined) throw error;
    return id;
  }
}

/**
 * Returns the id of an identical recorded job, if any.
 * @throws WeirError `AlreadyExists` if a different job produces the output
 */
async function findRecorded(
  client: Recorder,
  { name, inputs, outputs, job }: PipelineJob,
): Promise<LineageId | undefined> {
  const path = outputs[0]!;
  const status = await client.stat(path).catch(ignoreMissing);
  if (status?.lineageId === undefined) return undefined;
  const found = await client.lineages.get(status.lineageId);
  const pathsOf = (files: readonly { readonly path: string }[]) => files.map((each) => each.path);
  const recorded = [pathsOf(found.inputs), pathsOf(found.outputs), normalized(found.job)];
  if (isDeepStrictEqual(recorded, [inputs, outputs, normalized(job)])) return found.id;
  throw new WeirError(
    "AlreadyExists",
    `Cannot record "${name}": lineage ${found.id} already produces "${showPath(path)}" with a different job definition; remove it (weir lineage rm) or rename the output`,
  );
}

/** Drops undefined fields so that jobs can be compared. */
function normalized(job: PipelineJob["job"]): unknown {
  return JSON.parse(JSON.stringify(job));
}
