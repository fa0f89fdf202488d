/** `weir data-jobs`: manages the work on files and trees that the masters do in the background. */
import type { Command } from "commander";
import { dataJobOf, isDryRun } from "../../../api/policies.ts";
import type { WeirClient } from "../../../client/client.ts";
import { WeirError } from "../../../lib/errors.ts";
import type { TreeOpId } from "../../../lib/ids.ts";
import { policies } from "../../../lib/retry/policies.ts";
import { Retry } from "../../../lib/retry/retry.ts";
import type { TreeOpInfo } from "../../../rpc/protocol/types/tree-ops.ts";
import { withPaths } from "../../attempt.ts";
import {
  type CliContext,
  type CommonOptions,
  commandsBelow,
  withClient,
  addGroup,
} from "../../context.ts";
import {
  countOf,
  countText,
  joinParts,
  printResult,
  type Output,
  table,
} from "../../format/output.ts";
import { showPath } from "../../paths.ts";
import { detailsText, progressText, restoreText, timeText, workText } from "./data-job-text.ts";
import { type Progress, type Task, withProgress } from "../../progress/progress.ts";
import { explainingWriteback, walkingTask, removingTask } from "../../progress/tasks.ts";

const labels = {
  load: "Loading",
  free: "Freeing",
  persist: "Persisting",
  replicate: "Replicating",
};

export function registerDataJobs(program: Command, context: CliContext): void {
  const group = addGroup(
    program,
    "data-jobs",
    "Manage data jobs: loads, migrations, recursive changes and other background work",
    ["ls", "wait 3"],
  );
  const command = commandsBelow(group);
  command("ls", "List running and recently finished data jobs", ["ls", "ls --json"]).action(
    (options: CommonOptions) =>
      withClient(context, options, async (client, output) => {
        const operations = await client.treeOps.all();
        printResult(output, operations.map(dataJobOf), () => listText(operations));
      }),
  );
  command("wait <id>", "Wait for a data job to finish", ["wait 3"]).action(
    (text: string, options: CommonOptions) =>
      withPaths(context, options, ["wait for data job", text], async (client, output) => {
        await followTreeOp(context, { client, output }, await client.treeOps.get(parseId(text)));
      }),
  );
  command("cancel <id>", "Cancel a data job without undoing its work", ["cancel 3"]).action(
    (text: string, options: CommonOptions) =>
      withPaths(context, options, ["cancel data job", text], async (client, output) => {
        const id = parseId(text);
        await client.treeOps.cancel(id);
        printResult(
          output,
          dataJobOf(await client.treeOps.get(id)),
          () => `Cancelled data job ${text}`,
        );
      }),
  );
}

function parseId(text: string): TreeOpId {
  const id = Number(text);
  if (Number.isSafeInteger(id) && id > 0) return id as TreeOpId;
  throw new WeirError(
    "InvalidArgument",
    `Cannot use "${text}": expected a data job id, see \`weir data-jobs ls\``,
  );
}

function listText(operations: readonly TreeOpInfo[]): string {
  return table(
    ["ID", "PATH", "KIND", "STATE", "STARTED", "PROGRESS"],
    operations.map((each) => [
      each.id,
      each.path === undefined ? "(removed)" : showPath(each.path),
      workText(each),
      each.state,
      timeText(each.startedAt),
      progressText(each),
    ]),
  );
}

/**
 * Waits for a data job, printing its progress and result.
 * With `isBackground`, only prints its id.
 * @throws WeirError `Cancelled` if the wait is interrupted; the job keeps running
 */
export async function followTreeOp(
  context: CliContext,
  { client, output, isBackground }: { client: WeirClient; output: Output; isBackground?: boolean },
  started: TreeOpInfo,
): Promise<void> {
  if (isBackground === true) {
    printResult(output, dataJobOf(started), () => `Data job ${started.id} is running`);
    return;
  }
  const current = await withProgress(context, output, taskOf(client, started), (progress) =>
    untilFinished(client, started, progress, context.interruption()),
  );
  requireMatch(current);
  if (current.failed > 0 || (current.restored?.skipped ?? 0) > 0) context.setExitCode(1);
  printResult(output, dataJobOf(current), () =>
    current.work.kind === "restore"
      ? restoreText(current, current.work.job)
      : `${progressText(current)}\n${detailsText(current, { isDryRun: isDryRun(current.work) })}`,
  );
}

/** A warm-up of `models--*`, which are directories, must not look as if it had loaded their files. */
function requireMatch({ work, matched, skippedLinks }: TreeOpInfo): void {
  if (work.kind !== "data" || matched > 0 || skippedLinks !== undefined) return;
  const { what, pattern } = work.job;
  if (pattern === undefined || what === "free" || what === "persist") return;
  const hint = pattern.endsWith("**") ? "" : '. Hint: for the files in directories, append "/**"';
  throw new WeirError("NotFound", `Cannot ${what} anything: the pattern matches no file${hint}`);
}

/**
 * Polls a data job until it ends.
 * @throws WeirError `Cancelled` if the job was cancelled, or `signal` fires first
 */
export async function untilFinished(
  client: WeirClient,
  started: TreeOpInfo,
  progress: Progress,
  signal?: AbortSignal,
): Promise<TreeOpInfo> {
  const { id } = started;
  const retry = new Retry(policies.poll, { signal });
  let current = started;
  while (current.openDirectories > 0 || current.pendingFiles > 0) {
    report(current, progress);
    if (!(await retry.again())) {
      throw new WeirError(
        "Cancelled",
        `Cannot wait for data job ${id} any longer: it is still running, see \`weir data-jobs wait ${id}\``,
      );
    }
    current = await client.treeOps.get(id);
  }
  if (current.state === "cancelled") {
    const reason = current.path === undefined ? ", as its path was removed or unmounted" : "";
    throw new WeirError(
      "Cancelled",
      `Data job ${id} was cancelled${reason}: ${progressText(current)}`,
    );
  }
  return current;
}

function taskOf(client: WeirClient, { work, path }: TreeOpInfo): Task {
  const poll = explainingWriteback(client, path ?? "/");
  if (work.kind === "data") {
    const { what } = work.job;
    return { label: labels[what], unit: "bytes", ...(what === "persist" && { poll }) };
  }
  if (work.kind === "migrate" && !work.isDryRun) return { label: "Migrating", unit: "bytes", poll };
  if (work.kind === "restore")
    return { label: work.job.isDryRun ? "Scanning" : "Restoring", unit: "entries", poll };
  if (path === undefined) return { label: "Waiting", unit: "entries" };
  if (work.kind === "remove") return removingTask(client, path);
  return walkingTask(work.kind === "change" ? "Changing" : "Scanning", client, path);
}

function report(operation: TreeOpInfo, progress: Progress): void {
  const { work, done, failed, scanned, matchedBytes, movedBytes, totalBytes, leftMs } = operation;
  const detail = joinParts([countOf(done, "file"), failed > 0 && `${countText(failed)} failed`]);
  if (work.kind === "change") progress.update({ done: done + failed });
  else if (work.kind === "defaults") progress.update({ done: scanned });
  else if (work.kind === "restore") progress.update({ done: scanned, detail });
  else if (work.kind === "data")
    progress.update({ done: matchedBytes, total: totalBytes, leftMs, detail });
  else if (work.kind === "migrate")
    progress.update(work.isDryRun ? { done: scanned } : { done: movedBytes, leftMs, detail });
}
