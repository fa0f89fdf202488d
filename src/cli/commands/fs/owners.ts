/** `weir fs chmod|chown|chgrp`: change permissions and ownership. */
import type { WeirClient } from "../../../client/client.ts";
import { sleep } from "../../../lib/clock.ts";
import { changedMode, parseModeChange } from "../../../rpc/posix/mode-change.ts";
import type { TreeChange, TreeOpInfo } from "../../../rpc/protocol/namespace.ts";
import {
  type CliContext,
  type CommonOptions,
  type commandsBelow,
  withClient,
} from "../../context.ts";
import { eachInTurn } from "../../each-path.ts";
import { printResult, countOf, type Output } from "../../output.ts";
import { parsePath, showPath } from "../../paths.ts";
import { localUsers, parseGroup, parseOwnership } from "../../users.ts";

interface ChangeOptions extends CommonOptions {
  readonly recursive?: true;
}

/** Poll interval for the progress of a recursive change. */
const pollMs = 200;

export function registerOwners(
  command: ReturnType<typeof commandsBelow>,
  context: CliContext,
): void {
  const changing = (name: string, description: string, examples: readonly string[]) =>
    command(name, description, examples).option(
      // The flag is -R as in chmod(1), where -r means "remove read permission".
      "-R, --recursive",
      "Change the whole tree; the masters continue if this command is interrupted",
    );
  changing("chmod <mode> <path...>", "Set permissions, in octal or symbolic form as in chmod(1)", [
    "chmod 640 /data/a.txt",
    "chmod --recursive u=rwX,go=rX /data",
  ]).action((mode: string, paths: string[], options: ChangeOptions) =>
    withClient(context, options, async (client, output) => {
      const change = { mode: parseModeChange(mode), uid: undefined, gid: undefined };
      await changeAll(context, { client, output, options }, paths, change);
    }),
  );
  changing(
    "chown <owner> <path...>",
    "Set the owner and group: USER, USER:GROUP, USER: or :GROUP",
    ["chown ann /data/a.txt", "chown --recursive 1000:100 /data"],
  ).action((owner: string, paths: string[], options: ChangeOptions) =>
    withClient(context, options, async (client, output) => {
      const change = { mode: undefined, ...parseOwnership(owner, await localUsers()) };
      await changeAll(context, { client, output, options }, paths, change);
    }),
  );
  changing("chgrp <group> <path...>", "Set the group, by name or id", [
    "chgrp staff /data/a.txt",
    "chgrp --recursive 100 /data",
  ]).action((group: string, paths: string[], options: ChangeOptions) =>
    withClient(context, options, async (client, output) => {
      const gid = parseGroup(group, await localUsers());
      await changeAll(context, { client, output, options }, paths, {
        mode: undefined,
        uid: undefined,
        gid,
      });
    }),
  );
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
  params: { client: WeirClient; output: Output; options: ChangeOptions },
  paths: readonly string[],
  change: TreeChange,
): Promise<void> {
  const { client, output, options } = params;
  const changing = (path: string) => ({ verb: "change", subjects: [path] });
  const changed = await eachInTurn(context, paths, changing, (path) =>
    options.recursive === true ? changeTree(client, path, change) : changeOne(client, path, change),
  );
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

async function changeTree(client: WeirClient, path: string, change: TreeChange): Promise<Changed> {
  let op: TreeOpInfo = await client.treeOps.start(parsePath(path), change);
  while (op.state === "running") {
    await sleep(pollMs);
    op = await client.treeOps.get(op.id);
  }
  const failures = op.failures.map((each) => ({ ...each, path: showPath(each.path) }));
  return { path, done: op.done, failed: op.failed, failures };
}

function textOf(changed: readonly Changed[]): string {
  return changed
    .flatMap(({ path, done, failed, failures }) => [
      `${path}: ${countOf(done, "inode")} changed${failed === 0 ? "" : `, ${failed} failed`}`,
      ...failures.map((each) => `  ${each.path}: ${each.detail}`),
      ...(failed > failures.length ? [`  and ${failed - failures.length} more`] : []),
    ])
    .join("\n");
}
