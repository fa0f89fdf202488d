/** `weir lineage`: jobs that make files, recorded so that a lost file can be made again. */
import type { Command } from "commander";
import { WeirError } from "../../../lib/errors.ts";
import type { LineageId } from "../../../lib/ids.ts";
import type { Job, LineageInfo } from "../../../rpc/protocol/namespace.ts";
import type { RecoveryBound } from "../../../rpc/protocol/recovery-bound.ts";
import { type CliContext, type CommonOptions, withClient, commandsBelow } from "../../context.ts";
import { attempt, withPaths } from "../../attempt.ts";
import { answer, bytesText, countOf, countText, durationText, sheet, table } from "../../output.ts";
import { parsePath, showPath } from "../../paths.ts";
import { type JobOptions, lineageOf, withJobOptions } from "./job-options.ts";
import { registerLineageGraph } from "./graph.ts";
import { registerApply } from "./pipeline.ts";
import { collectPairs } from "../mounts/ufs-options.ts";

export function registerLineage(program: Command, context: CliContext): void {
  const lineage = program
    .command("lineage")
    .helpCommand(false)
    .description("jobs that make files, and lost files made again");
  lineage.addHelpText(
    "after",
    "\nExamples:\n  $ weir lineage record --in /a --out /b -- sort -o {out} {in}\n  $ weir lineage ls",
  );
  const command = commandsBelow(lineage, "weir lineage");

  withJobOptions(
    command(
      "record <argv...>",
      "record how outputs are made of inputs; {in}, {out}, {in:N}, {out:N} stand for their paths in the job",
      [
        "record --in /logs --out /logs.sorted -- sort -o {out} {in}",
        "record --in /logs --out /logs.gz --stdout -- gzip -n -c {in}",
      ],
    ),
  ).action(async (argv: string[], options: JobOptions) => {
    const lineage = lineageOf(argv, options);
    await withClient(context, options, async (client, output) => {
      const id = await client.lineages.record(lineage);
      const recorded = await client.lineages.get(id);
      answer(output, lineageValue(recorded), () => `Recorded as lineage ${String(id)}`);
    });
  });
  command("run <id>", "run a recorded job, after those that its inputs need", ["run 1"]).action(
    (id: string, options: CommonOptions) =>
      withClient(context, options, async (client, output) => {
        const done = await client.lineages.run(parseId(id));
        answer(output, lineageValue(done), () => lineageSheet(done));
      }),
  );
  command("ls", "list the recorded jobs", ["ls", "ls --label stage=map"])
    .option(
      "--label <key=value>",
      "only those that have it; can be given several times",
      collectPairs,
    )
    .action((options: CommonOptions & { readonly label?: Record<string, string> }) =>
      withClient(context, options, async (client, output) => {
        const all: LineageInfo[] = [];
        for await (const each of client.lineages.all(options.label)) all.push(each);
        answer(output, all.map(lineageValue), () =>
          table(
            ["LINEAGE", "STATE", "OUTPUTS", "INPUTS", "JOB"],
            all.map((each) => [
              each.id,
              each.state,
              each.outputs.map(({ path }) => showPath(path)).join(" "),
              each.inputs.map(({ path }) => showPath(path)).join(" ") || "-",
              each.job.argv.join(" "),
            ]),
          ),
        );
      }),
    );
  command("show <id>", "show a recorded job with its attempts", ["show 1"]).action(
    (id: string, options: CommonOptions) =>
      withClient(context, options, async (client, output) => {
        const found = await client.lineages.get(parseId(id));
        answer(output, lineageValue(found), () => lineageSheet(found));
      }),
  );
  command("recover <path>", "make a lost file again; a whole one stays as it is", [
    "recover /logs.sorted",
  ]).action((path: string, options: CommonOptions) =>
    withClient(context, options, async (client, output) => {
      const jobs = await attempt({ verb: "recover", subjects: [path] }, () =>
        client.lineages.recover(parsePath(path)),
      );
      answer(output, { path, jobs }, () =>
        jobs === 0 ? "Nothing was lost" : `Made again by ${countOf(jobs, "job")}`,
      );
    }),
  );
  registerApply(command, context);
  registerLineageGraph(command, context);
  command(
    "bound",
    "show how long it would take, by past durations, to have files again that are in no store",
    ["bound"],
  ).action((options: CommonOptions) =>
    withClient(context, options, async (client, output) => {
      const bound = await client.lineages.bound();
      answer(output, bound, () => boundSheet(bound));
    }),
  );
  command(
    "invalidate <id>",
    "have what a job made, and what was made of that, made anew of the inputs as they are now",
    ["invalidate 1"],
  ).action((id: string, options: CommonOptions) =>
    withClient(context, options, async (client, output) => {
      const lineages = await client.lineages.invalidate(parseId(id));
      answer(output, { id: Number(id), invalidated: lineages }, () => {
        return `To run anew when its outputs are read: lineage ${lineages.join(", ")}`;
      });
    }),
  );
  command(
    "checkpoint <path>",
    "write a file, or all below a directory, to its store; lost ones are made again",
    ["checkpoint /results"],
  ).action((path: string, options: CommonOptions) =>
    withPaths(
      context,
      options,
      { verb: "checkpoint", subjects: [path] },
      async (client, output) => {
        const files = await client.lineages.checkpoint(parsePath(path));
        answer(output, { path, files }, () => `${countOf(files, "file")} in the store`);
      },
    ),
  );
  command("rm <id>", "forget a recorded job; its outputs stay as ordinary files", [
    "rm 1",
    "rm 1 --cascade",
  ])
    .option(
      "--cascade",
      "write what it has made to its store first, and forget jobs that wait for what it never made",
    )
    .action((id: string, options: CommonOptions & { readonly cascade?: true }) =>
      withClient(context, options, async (client, output) => {
        const cascade = options.cascade === true;
        const forgotten = await client.lineages.delete(parseId(id), { cascade });
        answer(
          output,
          { id: Number(id), forgotten },
          () => `Forgot lineage ${forgotten.join(", ")}`,
        );
      }),
    );
}

/** A lineage as JSON: paths as text; the start of an attempt in milliseconds of the cluster's own clock, which is no date. */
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
    ["job", lineage.job.argv.join(" ")],
    ...jobRows(lineage.job),
    ...lineage.inputs.map(
      ({ path, version }) => ["input", `${showPath(path)} (version ${String(version)})`] as const,
    ),
    ...lineage.outputs.map(
      ({ path, size, hash }) =>
        [
          "output",
          `${showPath(path)}${hash === undefined ? "" : ` (${String(size)} bytes, sha256 ${hash})`}`,
        ] as const,
    ),
  ]);
  if (lineage.attempts.length === 0) return head;
  const attempts = table(
    ["ATTEMPT", "EPOCH", "WORKER", "STARTED", "TOOK", "EXIT", "ERROR"],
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
  return `${head}\n${attempts}${log === undefined ? "" : `\nIt printed:\n${log}`}`;
}

/** How a job runs, as far as it says more than its program. */
function jobRows(job: Job): (readonly [string, string | number])[] {
  const { timeoutMs, shell, directory, labels = {}, deterministic, attempts } = job;
  const { cpuMillis, memoryBytes, mount } = job;
  const rows: (readonly [string, string | number])[] = [["timeout", durationText(timeoutMs)]];
  if (shell === true) rows.push(["runs in", "/bin/sh"]);
  if (mount !== undefined) rows.push(["files at", mount.point]);
  if (directory !== undefined) rows.push(["directory", directory]);
  for (const [key, value] of Object.entries(labels)) rows.push(["label", `${key}=${value}`]);
  if (deterministic === false) rows.push(["outputs", "are unique: no other run takes its place"]);
  if (attempts !== undefined) rows.push(["attempts", `${String(attempts)} at most`]);
  if (cpuMillis !== undefined) rows.push(["processors", `${String(cpuMillis / 1000)} at most`]);
  if (memoryBytes !== undefined) rows.push(["memory", `${bytesText(memoryBytes)} at most`]);
  return rows;
}

export function boundSheet(bound: RecoveryBound): string {
  const { longestMs, lineage, maxMs, slots, beyondBound, unstoredJobs, inTransit } = bound;
  const longest =
    longestMs === Number.MAX_SAFE_INTEGER ? "longer than can be told" : durationText(longestMs);
  return sheet([
    ["longest recovery", lineage === undefined ? "-" : `${longest} (lineage ${String(lineage)})`],
    ["may take", `${durationText(maxMs)} (master.recoveryTimeMaxMs)`],
    ["take longer", countOf(beyondBound, "job")],
    ["in no store", `${countOf(unstoredJobs, "job")}, ${String(inTransit)} on their way there`],
    ["job slots", slots],
    ...(bound.isComplete
      ? []
      : [["note", "the leader is new: it has yet to look at all jobs"] as const]),
  ]);
}

function parseId(text: string): LineageId {
  const id = Number(text);
  if (Number.isSafeInteger(id) && id >= 1) return id as LineageId;
  throw new WeirError(
    "InvalidArgument",
    `Cannot find lineage "${text}": wanted its number, as weir lineage ls shows it`,
  );
}
