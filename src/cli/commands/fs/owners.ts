/** `weir fs chmod|chown`: change permissions and ownership. */
import type { WeirClient } from "../../../client/client.ts";
import { changedMode, parseModeChange } from "../../../rpc/inode-rules/mode-change.ts";
import type { TreeChange } from "../../../rpc/protocol/types/tree-ops.ts";
import {
  type CliContext,
  type CommonOptions,
  withClient,
  type AddCommand,
  outputOf,
} from "../../context.ts";
import { printResult, countOf } from "../../format/output.ts";
import { parsePath, showPath } from "../../paths.ts";
import { localUsers, parseOwnership } from "../../users.ts";
import { forEachOperand } from "../../attempt.ts";
import { type Progress, withProgress } from "../../progress/progress.ts";
import { walkingTask } from "../../progress/tasks.ts";
import { untilFinished } from "../policy/data-jobs.ts";
import { quoteName } from "../../../lib/printable.ts";
import { toApiMessage } from "../../../api/paths.ts";

interface ChangeOptions extends CommonOptions {
  readonly recursive?: true;
}

export function registerOwners(command: AddCommand, context: CliContext): void {
  const changing = (name: string, description: string, examples: readonly string[]) =>
    command(name, description, examples).option(
      // The flag is -R as in chmod(1), where -r means "remove read permission".
      "-R, --recursive",
      "Change the whole tree; the masters continue if this command is interrupted",
    );
  changing("chmod <mode> <path...>", "Set permissions, in octal or symbolic form as in chmod(1)", [
    "chmod 640 /data/a.txt",
    "chmod --recursive u=rwX,go=rX /data",
  ]).action(async (mode: string, paths: string[], options: ChangeOptions) => {
    await changeAll(context, options, paths, { mode: parseModeChange(mode) });
  });
  changing(
    "chown <owner> <path...>",
    "Set the owner and group: USER, USER:GROUP, USER: or :GROUP",
    ["chown ann /data/a.txt", "chown --recursive 1000:100 /data", "chown :staff /data"],
  ).action(async (owner: string, paths: string[], options: ChangeOptions) => {
    await changeAll(context, options, paths, parseOwnership(owner, await localUsers()));
  });
}

interface Changed {
  readonly path: string;
  readonly done: number;
  readonly failed: number;
  readonly failures: readonly { path: string; code: string; detail: string }[];
}

/** Changes each path. Failures inside a tree are printed and set the exit status to 1. */
async function changeAll(
  context: CliContext,
  options: ChangeOptions,
  paths: readonly string[],
  { mode, uid, gid }: Partial<TreeChange>,
): Promise<void> {
  const change = { mode, uid, gid };
  const apply = (client: WeirClient, path: string) => {
    if (options.recursive !== true) return changeOne(client, path, change);
    const task = walkingTask("Changing", client, parsePath(path));
    return withProgress(context, options, task, (progress) =>
      changeTree(client, path, change, progress),
    );
  };
  const changing = (path: string) => ["change", path] as const;
  const changed = await withClient(context, options, (client) =>
    forEachOperand(context, paths, changing, (path) => apply(client, path)),
  );
  const output = outputOf(context, options);
  printResult(output, { changed }, () => (options.recursive === true ? textOf(changed) : ""));
  if (changed.some(({ failed }) => failed > 0)) context.setExitCode(1);
}

async function changeOne(client: WeirClient, path: string, change: TreeChange): Promise<Changed> {
  const at = parsePath(path);
  const { uid, gid } = change;
  const { mode, kind } = await client.stat(at, { follow: true });
  await client.setAttributes(at, {
    mode: change.mode && changedMode(change.mode, mode, kind === "directory"),
    uid,
    gid,
  });
  return { path, done: 1, failed: 0, failures: [] };
}

async function changeTree(
  client: WeirClient,
  path: string,
  change: TreeChange,
  progress: Progress,
): Promise<Changed> {
  const started = await client.treeOps.start(parsePath(path), change);
  const op = await untilFinished(client, started, progress);
  const failures = op.failures.map((each) => ({
    ...each,
    path: showPath(each.path),
    detail: toApiMessage(each.detail),
  }));
  return { path, done: op.done, failed: op.failed, failures };
}

function textOf(changed: readonly Changed[]): string[] {
  return changed.flatMap(({ path, done, failed, failures }) => [
    `${quoteName(path)}: ${countOf(done, "inode")} changed${failed === 0 ? "" : `, ${failed} failed`}`,
    ...failures.map((each) => `  ${quoteName(each.path)}: ${each.detail}`),
    ...(failed > failures.length ? [`  and ${failed - failures.length} more`] : []),
  ]);
}
