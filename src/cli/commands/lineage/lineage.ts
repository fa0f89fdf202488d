/** `weir lineage`: manages the recorded jobs, from which lost files are recomputed. */
import { type Command, Option } from "commander";
import { attemptsOf, jobOf } from "../../../api/lineage.ts";
import { type RunSummary, summaryOf } from "../../../client/lineage/history/summaries.ts";
import { declaredPath, warningsOf } from "../../../client/lineage/incremental-runs/definition.ts";
import { undefinedOn, WeirError } from "../../../lib/errors.ts";
import type { Job, LineageInfo, RecoveryBound } from "../../../rpc/protocol/lineage/jobs.ts";
import { packagesOf } from "../../../rpc/protocol/lineage/job-runtime.ts";
import {
  type CliContext,
  type CommonOptions,
  withClient,
  commandsBelow,
  addGroup,
  type AddCommand,
} from "../../context.ts";
import { withPaths } from "../../attempt.ts";
import { bytesText } from "../../../lib/bytes-text.ts";
import { durationText } from "../../../lib/units.ts";
import { printResult, countOf, sheet, table, type Output } from "../../format/output.ts";
import { parsePath, showPath } from "../../paths.ts";
import { printPlan, registerLineageGraph } from "./graph.ts";
import { registerHistory } from "./history.ts";
import { registerApply } from "./pipeline.ts";
import { registerRepro } from "./repro.ts";
import { type FilesOptions, listFiles, listInputs, registerAccept } from "./outputs.ts";
import { collectPairs } from "../mounts/ufs-options.ts";
import { withProgress } from "../../progress/progress.ts";
import { persistingTask } from "../../progress/tasks.ts";
import { jobsTask } from "./job-progress.ts";
import { parseEpoch, registerJobLogs } from "./logs.ts";
import { listFailedRuns, showFailedRun, withFailureHint } from "./failed-run.ts";
import { quoteName } from "../../../lib/printable.ts";
import { ioPartsText, totalIoText } from "../../../lib/job-io-text.ts";
import { errorLines } from "../../format/error-text.ts";
import { listJobs } from "./list.ts";
import { toApiMessage } from "../../../api/paths.ts";

export function registerLineage(program: Command, context: CliContext): void {
  const lineage = addGroup(
    program,
    "lineage",
    "Manage the jobs that weir run has recorded, and recompute lost files",
    ["ls", "recover /results"],
  );
  const command = commandsBelow(lineage);

  command("ls", "List the recorded jobs", ["ls", "ls --label stage=map", "ls --failed"])
    .option("--label <key=value>", "List only jobs with this label (repeatable)", collectPairs)
    .addOption(
      new Option(
        "--failed",
        "List the failures of weir run, which leave no recorded job",
      ).conflicts("label"),
    )
    .action((options: CommonOptions & { label?: Record<string, string>; failed?: true }) =>
      withClient(context, options, (client, output) =>
        options.failed
          ? listFailedRuns({ client, context, output })
          : listJobs({ client, context, output }, options.label),
      ),
    );
  command(
    "show <job>",
    "Show a recorded job with its attempts, or the files that it read or produced",
    [
      "show 1",
      "show split --files",
      "show split --inputs",
      "show split --diverged --save ./rerun",
      "show train --failed --save ./failed",
    ],
  )
    .option("--files", "List the output files, with their sizes and hashes")
    .addOption(
      new Option(
        "--inputs",
        "List the input files, with their hashes and their version ids in a versioned bucket",
      ).conflicts(["files", "diverged", "save"]),
    )
    .option("--diverged", "List the files of a rerun whose result differed from the original")
    .addOption(
      new Option(
        "--failed",
        "Show the last failed run with its partial outputs, working files and checkpoint directory",
      ).conflicts(["files", "inputs", "diverged"]),
    )
    .addOption(
      new Option("--attempt <epoch>", "Show an earlier failed attempt")
        .argParser(parseEpoch)
        .implies({ failed: true }),
    )
    .option("--save <dir>", "List the files, and copy them into this local directory")
    .action((job: string, options: FilesOptions) =>
      withClient(context, options, async (client, output) => {
        if (options.failed === true)
          return showFailedRun({ client, context, output }, job, options);
        const id = await client.runs.resolve(job).catch(async (error: unknown) => {
          throw await withFailureHint(client, job, error);
        });
        if (options.inputs === true) await listInputs({ client, context, output }, id);
        else if ((options.files ?? options.diverged ?? options.save) === undefined) {
          const found = await client.lineages.get(id);
          // The values may be secrets, so only this command prints them, and the REST API never.
          const { environment } = found.job;
          const traced = await client.runs.get(id).catch(undefinedOn("NotFound"));
          const run = traced && summaryOf(traced);
          const value = { ...jobOf(found), ...attemptsOf(found), environment, run };
          const state = output.json ? undefined : (await client.jobs.states([id])).get(id);
          const waitsFor = await client.lineages.waitOf(id);
          printResult(output, { ...value, waitsFor }, () =>
            lineageSheet(found, state, run, waitsFor),
          );
        } else await listFiles({ client, context, output }, id, options);
      }),
    );
  registerJobLogs(command, context);
  registerRecover(command, context);
  registerApply(command, context);
  // Users who have just typed `weir lineage apply` look for `weir repro` here.
  registerRepro(commandsBelow(lineage, { hidden: true }), context);
  registerAccept(command, context);
  registerHistory(command, context);
  registerLineageGraph(command, context);
  command(
    "invalidate <job>",
    "Run a job and everything downstream again on the current inputs, as new versions",
    ["invalidate 1"],
  ).action((job: string, options: CommonOptions) =>
    withClient(context, options, async (client, output) => {
      const id = await client.jobs.resolve(job);
      const lineages = await withProgress(context, options, { label: "Invalidating" }, () =>
        client.lineages.invalidate(id),
      );
      printResult(output, { ids: lineages }, () => `Recomputed: lineage ${lineages.join(", ")}`);
    }),
  );
  command(
    "rm <job>",
    "Remove a recorded job with its history, or one earlier run; the current outputs remain as ordinary files",
    ["rm 1", "rm 1 --cascade", "rm train --failed"],
  )
    .option(
      "--cascade",
      "Remove the job even if recovery still needs it: persist its outputs, and remove the jobs that read its deleted or unproduced outputs",
    )
    .addOption(
      new Option(
        "--failed",
        "Remove only the job's failed runs and checkpoint directories, so that it starts afresh",
      ).conflicts("cascade"),
    )
    .action(
      (job: string, options: CommonOptions & { readonly cascade?: true; readonly failed?: true }) =>
        withClient(context, options, async (client, output) => {
          const cascade = options.cascade === true;
          const removeRecord = async () => {
            const id = await client.jobs.resolve(job);
            return [
              ...(await client.runs.removeCopies(id)),
              ...(await client.lineages.delete(id, { cascade })),
            ];
          };
          const removed = await withProgress(context, options, { label: "Removing" }, () =>
            client.failedRuns.remove(job, options.failed ? undefined : removeRecord),
          );
          const what = options.failed ? "the failed runs of lineage" : "lineage";
          printResult(output, { ids: removed }, () => `Removed ${what} ${removed.join(", ")}`);
        }),
    );
}

type RecoverOptions = CommonOptions & { readonly persist?: true; readonly dryRun?: true };

function registerRecover(command: AddCommand, context: CliContext): void {
  command("recover [path]", "Recompute a lost file, or the lost files of a directory", [
    "recover /logs.sorted",
    "recover /results --persist",
    "recover /logs.sorted --dry-run",
    "recover --dry-run",
  ])
    .option("--persist", "Then checkpoint the file or tree: write it to the UFS, and wait")
    .addOption(
      new Option(
        "--dry-run",
        "Show the jobs that would run; without a path, estimate the longest recovery of any file",
      ).conflicts("persist"),
    )
    .action((path: string | undefined, options: RecoverOptions) =>
      withPaths(context, options, ["recover", path ?? "/"], async (client, output) => {
        const { lineages } = client;
        const at = path === undefined ? undefined : parsePath(path);
        if (options.dryRun === true) {
          if (at === undefined) printResult(output, await lineages.bound(), boundSheet);
          else printPlan(output, await lineages.plan(at));
        } else if (at === undefined) {
          throw new WeirError("InvalidArgument", "expected a path or --dry-run");
        } else if (options.persist === true) {
          const task = persistingTask(client, at);
          const files = await withProgress(context, options, task, () => lineages.checkpoint(at));
          printResult(output, { path, files }, () => `${countOf(files, "file")} persisted`);
        } else {
          const task = jobsTask("Recomputing", client, at);
          const jobs = await withProgress(context, options, task, () => lineages.recover(at));
          printResult(output, { finished: true, jobsRun: jobs }, () =>
            jobs === 0 ? "Nothing was lost" : `Recomputed by ${countOf(jobs, "job")}`,
          );
        }
      }),
    );
}

/** Prints a job with its attempts. */
export function printLineage(output: Output, lineage: LineageInfo, text?: string): void {
  const value = { ...jobOf(lineage), ...attemptsOf(lineage) };
  printResult(output, value, () => text ?? lineageSheet(lineage));
}

export function lineageSheet(
  lineage: LineageInfo,
  state: string = lineage.state,
  run?: RunSummary,
  waitsFor?: string,
): string {
  const head = sheet([
    ["lineage", lineage.id],
    ["state", state],
    ...(waitsFor === undefined ? [] : [["waits for", waitsFor] as const]),
    ...warningsOf(lineage).map((warning) => ["warning", warning] as const),
    ...versionRows(lineage),
    ...(run === undefined ? [] : runRows(run)),
    ["owner", lineage.owner.isAdmin ? "admin" : `uid ${lineage.owner.uid}`],
    ["job", lineage.job.argv.map(quoteName).join(" ")],
    ...jobRows(lineage.job),
    ...runtimeRows(lineage),
    ...lineage.inputs.map(({ path, kind, version, versionId }) => {
      const id = versionId === undefined ? "" : `, version id ${versionId}`;
      return [
        "input",
        `${quoteName(showPath(path))} (${kind ?? `version ${version}`}${id})`,
      ] as const;
    }),
    ...lineage.outputs.map((output) => {
      const { size, hash, files } = output;
      const count = files === undefined ? "" : `${countOf(files, "file")}, `;
      const content = hash === undefined ? "" : ` (${count}${String(size)} bytes, blake3 ${hash})`;
      return ["output", quoteName(showPath(declaredPath(output))) + content] as const;
    }),
  ]);
  if (lineage.attempts.length === 0) return head;
  const attempts = table(
    ["ATTEMPT", "EPOCH", "WORKER", "STARTED", "DURATION", "I/O", "EXIT", "ERROR"],
    lineage.attempts.flatMap(
      ({ epoch, worker, startedWallMs, durationMs, io, exitCode, error }, index) => {
        const [first = "", ...more] = errorLines(toApiMessage(error ?? ""));
        const row = [
          index + 1,
          epoch,
          worker,
          startedWallMs === undefined ? "-" : new Date(startedWallMs).toISOString(),
          durationMs === undefined ? "-" : durationText(durationMs),
          io === undefined ? "-" : totalIoText(io),
          exitCode === undefined ? "-" : String(exitCode),
        ];
        return [[...row, first], ...more.map((line) => [...row.map(() => ""), line])];
      },
    ),
  );
  return `${head}\n${attempts}`;
}

function versionRows({ id, name, replaces, replacedBy, diverged, history }: LineageInfo) {
  const rows: (readonly [string, string | number])[] = [];
  if (name !== undefined) rows.push(["name", name]);
  if (replaces !== undefined) rows.push(["replaces", replaces]);
  if (replacedBy !== undefined) rows.push(["next version", replacedBy]);
  const original = history?.original ?? history?.source;
  if (original !== undefined) rows.push(["copy of run", original]);
  if (diverged !== undefined)
    rows.push(["rerun", `gave a different result; keep it with weir lineage accept ${id}`]);
  return rows;
}

/** Returns display rows for the run that a version is or copies. */
function runRows({ finishedAtMs, durationMs, tags, keptFor, upstream, ...run }: RunSummary) {
  const rows = (title: string, values: readonly string[]) =>
    values.map((value) => [title, value] as const);
  const pairs = (values: object) => Object.entries(values).map((pair) => pair.join("="));
  return [
    ...rows("ran", [
      `for ${durationText(durationMs)}, until ${new Date(finishedAtMs).toISOString()}`,
    ]),
    ...rows("I/O", run.io === undefined ? [] : [ioPartsText(run.io)]),
    ...rows("tag", tags),
    ...rows("kept for tag", keptFor),
    ...rows(
      "upstream",
      upstream.map(({ id, job }) => `run ${id} of ${job}`),
    ),
    ...rows("parameter", pairs(run.params)),
    ...rows("metric", pairs(run.metrics)),
  ];
}

/** Returns display rows for the job's timeout and any optional settings. */
function jobRows(job: Job): (readonly [string, string | number])[] {
  const { timeoutMs, shell, directory, labels = {}, deterministic, attempts } = job;
  const { cpuMillis, memoryBytes, mount } = job;
  const rows: (readonly [string, string | number])[] = [
    ["timeout", timeoutMs === undefined ? "none" : durationText(timeoutMs)],
  ];
  if (shell === true) rows.push(["shell", "/bin/sh"]);
  if (mount !== undefined) rows.push(["mount point", mount.point]);
  if (directory !== undefined) rows.push(["directory", directory]);
  for (const { path, hash } of job.code?.files ?? [])
    rows.push(["code", `${path} (sha256 ${hash.slice(0, 12)})`]);
  for (const [key, value] of Object.entries(labels)) rows.push(["label", `${key}=${value}`]);
  if (deterministic === false) rows.push(["outputs", "nondeterministic: never recomputed"]);
  if (job.resumable === true) rows.push(["resumable", "from $WEIR_CHECKPOINT_DIR"]);
  if (job.copyInputs === true) rows.push(["large inputs", "copied"]);
  if (job.checkpoint === "lazy") rows.push(["checkpoint", "lazy"]);
  if (attempts !== undefined) rows.push(["attempts", `${attempts} at most`]);
  if (cpuMillis !== undefined) rows.push(["processors", `${cpuMillis / 1000} at most`]);
  if (memoryBytes !== undefined) rows.push(["memory", `${bytesText(memoryBytes)} at most`]);
  if (job.gpus) rows.push(["gpus", job.gpus]);
  if (job.partition !== undefined) rows.push(["partition", job.partition]);
  return rows;
}

/** Returns display rows for the job's image and packages. The packages share one row. */
function runtimeRows({ job, runtime }: LineageInfo): (readonly [string, string])[] {
  const rows: (readonly [string, string])[] = [];
  const image = job.image ?? (runtime?.image && `${runtime.image} (the default when it ran)`);
  if (image !== undefined) rows.push(["image", image]);
  const packages = Object.entries(packagesOf(runtime)).map((pair) => pair.join(" "));
  if (packages.length > 0) rows.push(["packages", packages.join(", ")]);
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
