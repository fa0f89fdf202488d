/** `weir fs mkdir|mv|rm`, with the options of the POSIX tools. */
import type { WeirClient } from "../../../client/client.ts";
import { hasCode, WeirError } from "../../../lib/errors.ts";
import { changedMode, parseModeChange } from "../../../rpc/inode-rules/mode-change.ts";
import type { FileStatus } from "../../../rpc/protocol/namespace.ts";
import { type CliContext, type CommonOptions, withClient, type AddCommand } from "../../context.ts";
import { attempt, forEachOperand, ignoreMissing } from "../../attempt.ts";
import { printResult, type Output } from "../../format/output.ts";
import { joinPath, lastPart, parsePath } from "../../paths.ts";
import { fileJson } from "./file-text.ts";
import { withProgress } from "../../progress/progress.ts";
import { removingTask } from "../../progress/tasks.ts";

export function registerMkdirMvRm(command: AddCommand, context: CliContext): void {
  command("mkdir <path...>", "Create directories", [
    "mkdir /reports /logs",
    "mkdir --parents --mode 750 /reports/2026/05",
  ])
    .option("-p, --parents", "Create missing parents, and ignore directories that exist")
    .option("-m, --mode <mode>", "Permissions, as in chmod(1) (default: 755)")
    .action((paths: string[], options: CommonOptions & { parents?: true; mode?: string }) =>
      withClient(context, options, async (client, output) => {
        const change = options.mode === undefined ? undefined : parseModeChange(options.mode);
        const mode = change === undefined ? undefined : changedMode(change, 0o777, true);
        const parents = options.parents === true;
        const created = await forEachOperand(context, paths, createOperationOf, async (path) => ({
          path,
          status: await client.mkdir(parsePath(path), { parents, mode }),
        }));
        showCreated(output, created);
      }),
    );
  command("mv <from> <to...>", "Rename a path, or move paths into a directory", [
    "mv /a /b",
    "mv /a /b /directory",
    "mv --exchange /current /next",
  ])
    .usage("[options] <from...> <to>")
    .option("-n, --no-clobber", "Do not replace an existing target")
    .option("-T, --no-target-directory", "Replace a target directory instead of moving into it")
    .option("--exchange", "Swap two existing paths")
    .action(
      (
        first: string,
        others: string[],
        options: CommonOptions & { clobber: boolean; targetDirectory: boolean; exchange?: true },
      ) =>
        withClient(context, options, async (client, output) => {
          const { clobber, exchange } = options;
          const noTargetDirectory = !options.targetDirectory || exchange === true;
          const moves = await resolveMoveTargets(client, [first, ...others], noTargetDirectory);
          await forEachOperand(context, moves, renameOf, ({ from, to }) =>
            client.rename(parsePath(from), parsePath(to), { noReplace: !clobber, exchange }),
          );
          printResult(output, moves.length === 1 ? moves[0]! : { moved: moves }, () => "");
        }),
    );
  command("rm <path...>", "Remove files, links and empty directories", [
    "rm /a",
    "rm --recursive /old",
  ])
    .option("-r, --recursive", "Remove directories and their contents")
    .option("-f, --force", "Ignore missing paths")
    .action((paths: string[], options: CommonOptions & { recursive?: true; force?: true }) =>
      withClient(context, options, async (client, output) => {
        await forEachOperand(context, paths, removeOf, (path) =>
          withProgress(context, options, removingTask(client, parsePath(path)), () =>
            remove(client, path, options),
          ),
        );
        printResult(output, { removed: paths }, () => "");
      }),
    );
}

/** Prints created paths with --json: one as an object, several as a list. */
export function showCreated(
  output: Output,
  created: readonly { readonly path: string; readonly status: FileStatus }[],
): void {
  const values = created.map(({ path, status }) => fileJson(parsePath(path), status));
  printResult(output, values.length === 1 ? values[0]! : { created: values }, () => "");
}

export const createOperationOf = (path: string) => ["create", path] as const;
const removeOf = (path: string) => ["remove", path] as const;
const renameOf = ({ from, to }: Move) => ["rename", from, "to", to] as const;

/** A source and its target, as the user typed them. */
export interface Move {
  readonly from: string;
  readonly to: string;
}

/**
 * Computes the destination of each source path, as mv(1) does. The last of `paths` is the target.
 * If it is a directory, the sources move into it and keep their names.
 * @throws WeirError `NotDirectory` if there are several sources and no target directory
 */
export async function resolveMoveTargets(
  client: WeirClient,
  paths: readonly string[],
  noTargetDirectory: boolean,
): Promise<Move[]> {
  const sources = paths.slice(0, -1);
  const to = paths.at(-1)!;
  const isInto = !noTargetDirectory && (await isDirectory(client, to));
  if (sources.length > 1 && !isInto) {
    throw new WeirError(
      "NotDirectory",
      `Cannot put ${sources.length} paths at "${to}": expected an existing directory`,
    );
  }
  return sources.map((from) => {
    const name = lastPart(from.replace(/(\/\.?)+$/, ""));
    return { from, to: isInto ? joinPath(to.replace(/(?<=.)\/+$/, ""), name) : to };
  });
}

async function isDirectory(client: WeirClient, path: string): Promise<boolean> {
  const stat = () => client.stat(parsePath(path), { follow: true }).catch(ignoreMissing);
  return (await attempt(["stat", path], stat))?.kind === "directory";
}

async function remove(
  client: WeirClient,
  path: string,
  options: { readonly recursive?: true; readonly force?: true },
): Promise<void> {
  const recursive = options.recursive === true;
  try {
    await client.remove(parsePath(path), { recursive });
  } catch (error) {
    if (options.force === true && hasCode(error, "NotFound", "NotDirectory")) return;
    if (recursive || !hasCode(error, "NotEmpty")) throw error;
    throw new WeirError("NotEmpty", "it is not empty; use --recursive", { cause: error });
  }
}
