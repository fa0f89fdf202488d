/** `weir lineage apply`: the jobs of a file, recorded together. */
import { readFile } from "node:fs/promises";
import { resolve } from "node:path";
import { isDeepStrictEqual } from "node:util";
import type { Command } from "commander";
import type { WeirClient } from "../../../client/client.ts";
import { hasCode, toWeirError, WeirError } from "../../../lib/errors.ts";
import type { LineageId } from "../../../lib/ids.ts";
import type { FileStatus } from "../../../rpc/protocol/namespace.ts";
import { attempt } from "../../attempt.ts";
import { type CliContext, type CommonOptions, withClient } from "../../context.ts";
import { answer, table } from "../../output.ts";
import { showPath } from "../../paths.ts";
import { parsePipeline, type PipelineJob } from "../../pipeline.ts";

/** What it takes of a client. */
interface Recorder {
  readonly stat: (path: string) => Promise<Pick<FileStatus, "lineageId">>;
  readonly lineages: Pick<WeirClient["lineages"], "record" | "get" | "delete">;
}

interface Applied {
  readonly name: string;
  readonly id: LineageId;
  /** False: it was there already. */
  readonly isNew: boolean;
}

export function registerApply(
  command: (name: string, description: string, examples: readonly string[]) => Command,
  context: CliContext,
): void {
  command(
    "apply <file>",
    "record all jobs of a pipeline, but for those that are recorded already",
    ["apply pipeline.yaml", "apply pipeline.yaml --run"],
  )
    .option("--run", "run them, as far as what they make is not there")
    .action(async (file: string, options: CommonOptions & { readonly run?: true }) => {
      const text = await readFile(resolve(context.cwd, file), "utf8").catch((error: unknown) => {
        throw toWeirError(error, `Cannot read "${file}"`);
      });
      const jobs = parsePipeline(text, file);
      await withClient(context, options, async (client, output) => {
        const applied = await recordAll(client, jobs);
        if (options.run === true) {
          await Promise.all(
            applied.map(({ name, id }) =>
              attempt({ verb: "run", subjects: [name] }, () => client.lineages.run(id)),
            ),
          );
        }
        answer(output, applied, () =>
          table(
            ["JOB", "LINEAGE", "WAS"],
            applied.map(({ name, id, isNew }) => [name, id, isNew ? "recorded" : "there already"]),
          ),
        );
      });
    });
}

/**
 * Records them in their order; where one cannot be, none is left that was not there before.
 * @throws WeirError that of the one that cannot be, with the names of those that could not be taken back
 */
export async function recordAll(
  client: Recorder,
  jobs: readonly PipelineJob[],
): Promise<readonly Applied[]> {
  const applied: Applied[] = [];
  try {
    for (const job of jobs) {
      const { name } = job;
      await attempt({ verb: "record", subjects: [name] }, async () => {
        const present = await presentOf(client, job);
        const id = present ?? (await record(client, job));
        applied.push({ name, id, isNew: present === undefined });
      });
    }
  } catch (thrown) {
    const left: string[] = [];
    for (const { name, id, isNew } of applied.toReversed()) {
      if (isNew) await client.lineages.delete(id).catch(() => left.unshift(`"${name}"`));
    }
    if (left.length === 0) throw thrown;
    const { code, message, outcome } = toWeirError(thrown, "Cannot record the jobs");
    const why = `${message}; recorded all the same, and not taken back: ${left.join(", ")}`;
    throw new WeirError(code, why, { cause: thrown, outcome });
  }
  return applied;
}

/** Records one that was not there before. What was recorded though no answer came is looked up. */
async function record(client: Recorder, job: PipelineJob): Promise<LineageId> {
  try {
    return await client.lineages.record(job);
  } catch (error) {
    if (!(error instanceof WeirError) || error.outcome === "notApplied") throw error;
    const id = await presentOf(client, job).catch(() => undefined);
    if (id === undefined) throw error;
    return id;
  }
}

/** The lineage that is recorded for the same job already. @throws WeirError `AlreadyExists` where another one makes its outputs */
async function presentOf(
  client: Recorder,
  { name, inputs, outputs, job }: PipelineJob,
): Promise<LineageId | undefined> {
  const path = outputs[0]!;
  const status = await client.stat(path).catch((error: unknown) => {
    if (!hasCode(error, "NotFound", "NotDirectory")) throw error;
    return undefined;
  });
  if (status?.lineageId === undefined) return undefined;
  const found = await client.lineages.get(status.lineageId);
  const pathsOf = (files: readonly { readonly path: string }[]) => files.map((each) => each.path);
  const recorded = [pathsOf(found.inputs), pathsOf(found.outputs), said(found.job)];
  if (isDeepStrictEqual(recorded, [inputs, outputs, said(job)])) return found.id;
  throw new WeirError(
    "AlreadyExists",
    `Cannot record "${name}": lineage ${String(found.id)} makes "${showPath(path)}" in another way: forget it first (weir lineage rm), or give the output another name`,
  );
}

/** All that a job says, without what it leaves out. */
function said(job: PipelineJob["job"]): unknown {
  return JSON.parse(JSON.stringify(job));
}
