/** `weir lineage ls|show --failed`: lists failed runs, describes one, and copies its log and files. */
import { resolve } from "node:path";
import { failedRunOf, failureListOf } from "../../../api/failed-runs.ts";
import type { WeirClient } from "../../../client/client.ts";
import { hasCode, WeirError } from "../../../lib/errors.ts";
import { ioPartsText } from "../../../lib/job-io-text.ts";
import { shellWord } from "../../../lib/shell-word.ts";
import { durationText } from "../../../lib/units.ts";
import { attempt } from "../../attempt.ts";
import type { Connected } from "../../context.ts";
import { countOf, printResult, sheet, table } from "../../format/output.ts";
import { showPath } from "../../paths.ts";
import { errorLines } from "../../format/error-text.ts";

/** Explains that a job which was not found has only failed runs. Returns other errors unchanged. */
export async function withFailureHint(
  client: WeirClient,
  job: string,
  error: unknown,
): Promise<unknown> {
  if (!hasCode(error, "NotFound") || !(await client.failedRuns.get(job).catch(() => undefined)))
    return error;
  const hint = `Hint: weir lineage show ${shellWord(job)} --failed`;
  return new WeirError(
    "NotFound",
    `Cannot find lineage "${job}": it has only failed runs. ${hint}`,
  );
}

export async function listFailedRuns({ client, output }: Connected): Promise<void> {
  printResult(output, failureListOf(await client.failedRuns.withdrawn()), (list) => {
    const rows = list.failures.map(({ job, name, startedMs, exitCode, path }) => [
      job,
      name ?? "-",
      new Date(startedMs).toISOString(),
      exitCode ?? "-",
      path,
    ]);
    const rest = list.truncated ? "Older failures are left out" : "";
    return table(["LINEAGE", "NAME", "STARTED", "EXIT", "OUTPUT"], rows) + rest;
  });
}

export async function showFailedRun(
  { client, context, output }: Connected,
  job: string,
  options: { readonly attempt?: number; readonly save?: string },
): Promise<void> {
  const run = await client.failedRuns.get(job, options.attempt);
  const { save } = options;
  if (save !== undefined)
    await attempt(["save", save], () => client.failedRuns.save(run, resolve(context.cwd, save)));
  const info = failedRunOf(run);
  printResult(output, info, () => {
    const rows: [string, string | number][] = [
      ["lineage", info.job],
      ["attempt", info.attempt],
      ["started", new Date(info.startedMs).toISOString()],
      ["duration", durationText(info.durationMs)],
    ];
    if (info.io !== undefined) rows.push(["I/O", ioPartsText(info.io)]);
    for (const [i, line] of errorLines(info.error).entries())
      rows.push([i === 0 ? "error" : "", line]);
    if (run.omitted > 0) {
      const limits = "master.failedRunBytes, 1,000 files or a minute";
      rows.push(["not kept", `at least ${countOf(run.omitted, "file")}, beyond ${limits}`]);
    }
    if (save !== undefined)
      rows.push(["saved", `log.txt and ${countOf(run.files.length, "file")} in ${save}`]);
    const files = run.files.map(({ path, size }) => [showPath(path), size]);
    const list = files.length === 0 ? "" : `\n${table(["PATH", "BYTES"], files)}`;
    return sheet(rows) + list;
  });
}
