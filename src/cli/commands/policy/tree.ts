/** `weir tree`: manages the recursive operations that the masters run in the background. */
import { setTimeout as sleep } from "node:timers/promises";
import type { Command } from "commander";
import type { WeirClient } from "../../../client/client.ts";
import { WeirError } from "../../../lib/errors.ts";
import type { TreeOpId } from "../../../lib/ids.ts";
import type { TreeOpInfo } from "../../../rpc/protocol/namespace.ts";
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
import { detailsText, progressText, timeText, treeOpValue, workText } from "./tree-text.ts";
import { type Progress, type Task, withProgress } from "../../progress/progress.ts";
import { walkingTask, removingTask } from "../../progress/tasks.ts";

const pollMs = 250;
const labels = {
  load: "Loading",
  free: "Freeing",
  persist: "Persisting",
  replicate: "Replicating",
};

export function registerTree(program: Command, context: CliContext): void {
  const tree = addGroup(
    program,
    "tree",
    "Manage background operations, such as those of weir fs load and weir policy run",
    ["ls", "wait 3"],
  );
  const command = commandsBelow(tree);
  command("ls", "List running and recently finished operations", ["ls", "ls --json"]).action(
    (options: CommonOptions) =>
      withClient(context, options, async (client, output) => {
        const operations = await client.treeOps.all();
        printResult(output, operations.map(treeOpValue), () => listText(operations));
      }),
  );
  command("wait <id>", "Wait for an operation to finish", ["wait 3"]).action(
    (text: string, options: CommonOptions) =>
      withPaths(context, options, ["wait for operation", text], async (client, output) => {
        await followTreeOp(context, { client, output }, await client.treeOps.get(parseId(text)));
      }),
  );
  command("cancel <id>", "Cancel an operation without undoing its work", ["cancel 3"]).action(
    (text: string, options: CommonOptions) =>
      withPaths(context, options, ["cancel operation", text], async (client, output) => {
        const id = parseId(text);
        await client.treeOps.cancel(id);
        printResult(
          output,
          treeOpValue(await client.treeOps.get(id)),
          () => `Cancelled operation ${text}`,
        );
      }),
  );
}

function parseId(text: string): TreeOpId {
  const id = Number(text);
  if (Number.isSafeInteger(id) && id > 0) return id as TreeOpId;
  throw new WeirError(
    "InvalidArgument",
    `Cannot use "${text}": expected an operation id, see \`weir tree ls\``,
  );
}

function listText(operations: readonly TreeOpInfo[]): string {
  return table(
    ["ID", "PATH", "OPERATION", "STATE", "STARTED", "PROGRESS"],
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
 * Waits for an operation, printing its progress and result.
 * With `isBackground`, only prints its id.
 * @throws WeirError `Cancelled` if the wait is interrupted; the operation keeps running
 */
export async function followTreeOp(
  context: CliContext,
  { client, output, isBackground }: { client: WeirClient; output: Output; isBackground?: boolean },
  started: TreeOpInfo,
): Promise<void> {
  if (isBackground === true) {
    printResult(output, treeOpValue(started), () => `Operation ${started.id} is running`);
    return;
  }
  const current = await withProgress(context, output, taskOf(client, started), (progress) =>
    untilFinished(client, started, progress, context.interruption()),
  );
  if (current.failed > 0) context.setExitCode(1);
  const isDryRun = current.work.kind === "migrate" && current.work.isDryRun;
  printResult(
    output,
    treeOpValue(current),
    () => `${progressText(current)}\n${detailsText(current, { isDryRun })}`,
  );
}

async function untilFinished(
  client: WeirClient,
  started: TreeOpInfo,
  progress: Progress,
  signal: AbortSignal,
): Promise<TreeOpInfo> {
  const { id } = started;
  let current = started;
  while (current.openDirectories > 0 || current.pendingFiles > 0) {
    report(current, progress);
    await sleep(pollMs, undefined, { signal }).catch(() => {
      throw new WeirError(
        "Cancelled",
        `Cannot wait for operation ${id} any longer: it is still running, see \`weir tree wait ${id}\``,
      );
    });
    current = await client.treeOps.get(id);
  }
  return current;
}

function taskOf(client: WeirClient, { work, path }: TreeOpInfo): Task {
  if (work.kind === "data") return { label: labels[work.job.what], unit: "bytes" };
  if (work.kind === "migrate" && !work.isDryRun) return { label: "Migrating", unit: "bytes" };
  if (path === undefined) return { label: "Waiting", unit: "entries" };
  if (work.kind === "remove") return removingTask(client, path);
  return walkingTask(work.kind === "change" ? "Changing" : "Scanning", client, path);
}

function report(operation: TreeOpInfo, progress: Progress): void {
  const { work, done, failed, scanned, matchedBytes, movedBytes, totalBytes, leftMs } = operation;
  const detail = joinParts([countOf(done, "file"), failed > 0 && `${countText(failed)} failed`]);
  if (work.kind === "change") progress.update({ done: done + failed });
  else if (work.kind === "data")
    progress.update({ done: matchedBytes, total: totalBytes, leftMs, detail });
  else if (work.kind === "migrate")
    progress.update(work.isDryRun ? { done: scanned } : { done: movedBytes, leftMs, detail });
}
