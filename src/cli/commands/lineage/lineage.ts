/** `weir lineage`: records the jobs that produce files, so that lost files can be recomputed. */
import type { Command } from "commander";
import { declaredPath } from "../../../client/lineage/incremental-runs/definition.ts";
import type { Job, LineageInfo, RecoveryBound } from "../../../rpc/protocol/namespace.ts";
import {
  type CliContext,
  type CommonOptions,
  withClient,
  commandsBelow,
  addGroup,
} from "../../context.ts";
import { attempt, withPaths } from "../../attempt.ts";
import { bytesText } from "../../../lib/bytes-text.ts";
import {
  printResult,
  countOf,
  countText,
  durationText,
  sheet,
  table,
  type Output,
} from "../../format/output.ts";
import { parsePath, showPath } from "../../paths.ts";
import { type JobOptions, lineageOf, withJobOptions } from "./job-options.ts";
import { registerLineageGraph } from "./graph.ts";
import { registerApply } from "./pipeline.ts";
import { registerOutputs } from "./outputs.ts";
import { registerRepro } from "./repro.ts";
import { collectPairs } from "../mounts/ufs-options.ts";
import { withProgress } from "../../progress/progress.ts";
import { persistingTask } from "../../progress/tasks.ts";
import { jobsTask } from "./job-progress.ts";

export function registerLineage(program: Command, context: CliContext): void {
  const lineage = addGroup(
    program,
    "lineage",
    "Record the jobs that produce files, and recompute lost files",
    ["record --in /a --out /b -- sort -o {out} {in}", "ls"],
  );
  const command = commandsBelow(lineage);

  withJobOptions(
    command(
      "record <argv...>",
      "Record or update a job without running it; {in}, {out}, {in:N} and {out:N} expand to its file paths",
      [
        "record --in /logs --out /logs.sorted -- sort -o {out} {in}",
        "record --in /logs --out /logs.gz --stdout -- gzip -n -c {in}",
      ],
    ),
  ).action(async (argv: string[], options: JobOptions) => {
    const lineage = await lineageOf(argv, options, context);
    await withClient(context, options, async (client, output) => {
      const { id, action } = await withProgress(
        context,
        options,
        { label: "Persisting inputs" },
        () => client.jobs.submit(lineage),
      );
      const recorded = await client.lineages.get(id);
      const verb = { recorded: "Recorded", updated: "Updated", unchanged: "Already recorded" }[
        action
      ];
      printResult(output, { ...lineageValue(recorded), action }, () => `${verb} as lineage ${id}`);
    });
  });
  command("run <job>", "Run a recorded job, first computing any missing inputs", ["run 1"]).action(
    (job: string, options: CommonOptions) =>
      withClient(context, options, async (client, output) => {
        const id = await client.jobs.resolve(job);
        const task = jobsTask("Running", client, id);
        const run = () => client.lineages.run(id);
        printLineage(output, await withProgress(context, options, task, run));
      }),
  );
  command("ls", "List the recorded jobs", ["ls", "ls --label stage=map"])
    .option("--label <key=value>", "List only jobs with this label (repeatable)", collectPairs)
    .action((options: CommonOptions & { readonly label?: Record<string, string> }) =>
      withClient(context, options, async (client, output) => {
        const all: LineageInfo[] = [];
        for await (const each of client.lineages.all(options.label)) all.push(each);
        printResult(output, all.map(lineageValue), () =>
          table(
            ["LINEAGE", "NAME", "STATE", "OUTPUTS", "INPUTS", "JOB"],
            all.map((each) => [
              each.id,
              each.name ?? "-",
              each.state,
              each.outputs.map(declaredPath).map(showPath).join(" "),
              each.inputs.map(declaredPath).map(showPath).join(" ") || "-",
              each.job.argv.join(" "),
            ]),
          ),
        );
      }),
    );
  command("show <job>", "Show a recorded job with its attempts", ["show 1", "show sort"]).action(
    (job: string, options: CommonOptions) =>
      withClient(context, options, async (client, output) => {
        const id = await client.jobs.resolve(job);
        printLineage(output, await client.lineages.get(id));
      }),
  );
  command("recover <path>", "Recompute a lost file, or the lost files of a directory", [
    "recover /logs.sorted",
  ]).action((path: string, options: CommonOptions) =>
    withClient(context, options, async (client, output) => {
      const jobs = await attempt(["recover", path], () =>
        withProgress(context, options, jobsTask("Recomputing", client, parsePath(path)), () =>
          client.lineages.recover(parsePath(path)),
        ),
      );
      printResult(output, { path, jobs }, () =>
        jobs === 0 ? "Nothing was lost" : `Recomputed by ${countOf(jobs, "job")}`,
      );
    }),
  );
  registerApply(command, context);
  registerRepro(command, context);
  registerOutputs(command, context);
  registerLineageGraph(command, context);
  command("recovery-time", "Estimate the longest time needed to recompute an unpersisted output", [
    "recovery-time",
  ]).action((options: CommonOptions) =>
    withClient(context, options, async (client, output) => {
      const bound = await client.lineages.bound();
      printResult(output, bound, () => boundSheet(bound));
    }),
  );
  command(
    "invalidate <job>",
    "Mark a job's outputs and everything downstream for recomputation from the current inputs",
    ["invalidate 1"],
  ).action((job: string, options: CommonOptions) =>
    withClient(context, options, async (client, output) => {
      const id = await client.jobs.resolve(job);
      const lineages = await withProgress(context, options, { label: "Invalidating" }, () =>
        client.lineages.invalidate(id),
      );
      printResult(output, { id, invalidated: lineages }, () => {
        const result = lineages.includes(id)
          ? "Will run again when the outputs are read"
          : "Recomputed";
        return `${result}: lineage ${lineages.join(", ")}`;
      });
    }),
  );
  command(
    "checkpoint <path>",
    "Persist a file or tree to the UFS, first recomputing any lost files",
    ["checkpoint /results"],
  ).action((path: string, options: CommonOptions) =>
    withPaths(context, options, ["checkpoint", path], async (client, output) => {
      const at = parsePath(path);
      const files = await withProgress(context, options, persistingTask(client, at), () =>
        client.lineages.checkpoint(at),
      );
      printResult(output, { path, files }, () => `${countOf(files, "file")} persisted`);
    }),
  );
  command("rm <job>", "Remove a recorded job; its outputs remain as ordinary files", [
    "rm 1",
    "rm 1 --cascade",
  ])
    .option(
      "--cascade",
      "Remove the job even if recovery still needs it: persist its outputs, and remove the jobs that read its deleted or unproduced outputs",
    )
    .action((job: string, options: CommonOptions & { readonly cascade?: true }) =>
      withClient(context, options, async (client, output) => {
        const id = await client.jobs.resolve(job);
        const cascade = options.cascade === true;
        const removed = await withProgress(context, options, { label: "Removing" }, () =>
          client.lineages.delete(id, { cascade }),
        );
        printResult(output, { id, removed }, () => `Removed lineage ${removed.join(", ")}`);
      }),
    );
}

export function printLineage(output: Output, lineage: LineageInfo): void {
  printResult(output, lineageValue(lineage), () => lineageSheet(lineage));
}

/**
 * Converts a lineage for JSON output. Start times are renamed to show that they count milliseconds
 * on the cluster's own clock, not since the Unix epoch.
 */
export function lineageValue(lineage: LineageInfo): Record<string, unknown> {
  return {
    ...lineage,
    attempts: lineage.attempts.map(({ startedMs, ...attempt }) => ({
      ...attempt,
      startedClusterTimeMs: startedMs,
    })),
    inputs: lineage.inputs.map((input) => ({ ...input, path: showPath(input.path) })),
    outputs: lineage.outputs.map((output) => ({ ...output, path: showPath(output.path) })),
  };
}

export function lineageSheet(lineage: LineageInfo): string {
  const head = sheet([
    ["lineage", lineage.id],
    ["state", lineage.state],
    ...versionRows(lineage),
    ["owner", lineage.owner.isAdmin ? "admin" : `uid ${lineage.owner.uid}`],
    ["job", lineage.job.argv.join(" ")],
    ...jobRows(lineage.job),
    ...lineage.inputs.map(
      ({ path, kind, version }) =>
        ["input", `${showPath(path)} (${kind ?? `version ${version}`})`] as const,
    ),
    ...lineage.outputs.map((output) => {
      const { size, hash, files } = output;
      const count = files === undefined ? "" : `${countOf(files, "file")}, `;
      const content = hash === undefined ? "" : ` (${count}${String(size)} bytes, blake3 ${hash})`;
      return ["output", showPath(declaredPath(output)) + content] as const;
    }),
  ]);
  if (lineage.attempts.length === 0) return head;
  const attempts = table(
    ["ATTEMPT", "EPOCH", "WORKER", "STARTED", "DURATION", "EXIT", "ERROR"],
    lineage.attempts.map(({ epoch, worker, startedMs, durationMs, exitCode, error }, index) => [
      index + 1,
      epoch,
      worker,
      `${countText(Math.floor(startedMs / 1000))} s after the cluster began`,
      durationMs === undefined ? "-" : durationText(durationMs),
      exitCode === undefined ? "-" : String(exitCode),
      error ?? "",
    ]),
  );
  const { log } = lineage.attempts.at(-1)!;
  return `${head}\n${attempts}${log === undefined ? "" : `\nJob output:\n${log}`}`;
}

function versionRows({ id, name, replaces, replacedBy, diverged }: LineageInfo) {
  const rows: (readonly [string, string | number])[] = [];
  if (name !== undefined) rows.push(["name", name]);
  if (replaces !== undefined) rows.push(["replaces", replaces]);
  if (replacedBy !== undefined) rows.push(["next version", replacedBy]);
  if (diverged !== undefined)
    rows.push(["rerun", `gave a different result; keep it with weir lineage accept ${id}`]);
  return rows;
}

/** Returns display rows for the job's timeout and any optional settings. */
function jobRows(job: Job): (readonly [string, string | number])[] {
  const { timeoutMs, shell, directory, labels = {}, deterministic, attempts } = job;
  const { cpuMillis, memoryBytes, mount } = job;
  const rows: (readonly [string, string | number])[] = [["timeout", durationText(timeoutMs)]];
  if (shell === true) rows.push(["shell", "/bin/sh"]);
  if (mount !== undefined) rows.push(["mount point", mount.point]);
  if (directory !== undefined) rows.push(["directory", directory]);
  for (const { path, hash } of job.code?.files ?? [])
    rows.push(["code", `${path} (sha256 ${hash.slice(0, 12)})`]);
  for (const [key, value] of Object.entries(labels)) rows.push(["label", `${key}=${value}`]);
  if (deterministic === false) rows.push(["outputs", "nondeterministic: never recomputed"]);
  if (job.checkpoint === "lazy") rows.push(["checkpoint", "lazy"]);
  if (attempts !== undefined) rows.push(["attempts", `${attempts} at most`]);
  if (cpuMillis !== undefined) rows.push(["processors", `${cpuMillis / 1000} at most`]);
  if (memoryBytes !== undefined) rows.push(["memory", `${bytesText(memoryBytes)} at most`]);
  return rows;
}

function boundSheet(bound: RecoveryBound): string {
  const { longestMs, lineage, maxMs, slots, beyondBound, unpersistedJobs, inTransit } = bound;
  const longest =
    longestMs === Number.MAX_SAFE_INTEGER ? "too long to estimate" : durationText(longestMs);
  return sheet([
    ["longest recovery", lineage === undefined ? "-" : `${longest} (lineage ${lineage})`],
    ["limit", `${durationText(maxMs)} (master.recoveryTimeMaxMs)`],
    ["over the limit", countOf(beyondBound, "job")],
    ["unpersisted", `${countOf(unpersistedJobs, "job")}, ${inTransit} being persisted`],
    ["job slots", slots],
    ...(bound.isComplete ? [] : [["note", "the new leader has not scanned all jobs yet"] as const]),
  ]);
}
