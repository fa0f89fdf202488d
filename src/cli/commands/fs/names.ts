/** `weir fs mkdir|mv|rm`: names that come, move and go, with the words of their POSIX namesakes, and where several names go. */
import type { Command } from "commander";
import type { WeirClient } from "../../../client/client.ts";
import { hasCode, WeirError } from "../../../lib/errors.ts";
import { changedMode, parseModeChange } from "../../../rpc/posix/mode-change.ts";
import type { FileStatus } from "../../../rpc/protocol/namespace.ts";
import { type CliContext, type CommonOptions, withClient } from "../../context.ts";
import { attempt } from "../../attempt.ts";
import { eachInTurn } from "../../each-path.ts";
import { answer, type Output } from "../../output.ts";
import { joinPath, lastPart, parsePath } from "../../paths.ts";
import { statusValue } from "./file-text.ts";

type FsCommand = (name: string, description: string, examples: readonly string[]) => Command;

export function registerNames(command: FsCommand, context: CliContext): void {
  command("mkdir <path...>", "make directories", [
    "mkdir /reports /logs",
    "mkdir --parents --mode 750 /reports/2026/05",
  ])
    .option("-p, --parents", "also those above; existing ones are fine, and stay as they are")
    .option("-m, --mode <mode>", "permissions, as of chmod(1) (default: 755)")
    .action((paths: string[], options: CommonOptions & { parents?: true; mode?: string }) =>
      withClient(context, options, async (client, output) => {
        const change = options.mode === undefined ? undefined : parseModeChange(options.mode);
        const mode = change === undefined ? undefined : changedMode(change, 0o777, true);
        const parents = options.parents === true;
        const made = await eachInTurn(context, paths, makeOf, async (path) => ({
          ...{ path, status: await client.mkdir(parsePath(path), { parents, mode }) },
        }));
        showMade(output, made);
      }),
    );
  command("mv <from> <to...>", "rename a file or directory, or move what is named into one", [
    "mv /a /b",
    "mv /a /b /directory",
    "mv --exchange /current /next",
  ])
    .usage("[options] <from...> <to>")
    .option("-n, --no-clobber", "refuse to replace")
    .option("-T, --no-target-directory", "take the place of a directory, and do not go into it")
    .option("--exchange", "have the two change places; both must be there")
    .action(
      (
        first: string,
        others: string[],
        options: CommonOptions & { clobber: boolean; targetDirectory: boolean; exchange?: true },
      ) =>
        withClient(context, options, async (client, output) => {
          const { clobber, exchange } = options;
          const isPlain = !options.targetDirectory || exchange === true;
          const moves = await placesOf(client, [first, ...others], isPlain);
          await eachInTurn(context, moves, renameOf, ({ from, to }) =>
            client.rename(parsePath(from), parsePath(to), { noReplace: !clobber, exchange }),
          );
          answer(output, moves.length === 1 ? moves[0]! : { moved: moves }, () => "");
        }),
    );
  command("rm <path...>", "remove files, links and empty directories", [
    "rm /a",
    "rm --recursive /old",
  ])
    .option("-r, --recursive", "directories with everything below")
    .option("-f, --force", "what is not there is fine")
    .action((paths: string[], options: CommonOptions & { recursive?: true; force?: true }) =>
      withClient(context, options, async (client, output) => {
        await eachInTurn(context, paths, removeOf, (path) => remove(client, path, options));
        answer(output, { removed: paths }, () => "");
      }),
    );
}

/** One as an object, several as a list of such. */
export function showMade(
  output: Output,
  made: readonly { readonly path: string; readonly status: FileStatus }[],
): void {
  const values = made.map(({ path, status }) => ({ path, ...statusValue(status) }));
  answer(output, values.length === 1 ? values[0]! : { made: values }, () => "");
}

export const makeOf = (path: string) => ({ verb: "make", subjects: [path] });
const removeOf = (path: string) => ({ verb: "remove", subjects: [path] });
const renameOf = ({ from, to }: Move) => ({
  ...{ verb: "rename", subjects: [from, to], preposition: "to" },
});

/** As typed. */
export interface Move {
  readonly from: string;
  readonly to: string;
}

/**
 * Where each of `paths` but the last goes: there, or where that is a directory, into it under its own name.
 * @throws WeirError `NotDirectory` for several that are to go where no directory is
 */
export async function placesOf(
  client: WeirClient,
  paths: readonly string[],
  isPlain: boolean,
): Promise<Move[]> {
  const sources = paths.slice(0, -1);
  const to = paths.at(-1)!;
  const isInto = !isPlain && (await isDirectory(client, to));
  if (sources.length > 1 && !isInto) {
    throw new WeirError(
      "NotDirectory",
      `Cannot put ${String(sources.length)} names at "${to}": wanted a directory that is there`,
    );
  }
  return sources.map((from) => {
    const name = lastPart(from.replace(/(\/\.?)+$/, ""));
    return { from, to: isInto ? joinPath(to.replace(/(?<=.)\/+$/, ""), name) : to };
  });
}

async function isDirectory(client: WeirClient, path: string): Promise<boolean> {
  const looking = { verb: "look at", subjects: [path] };
  try {
    return await attempt(looking, async () => {
      const { kind } = await client.stat(parsePath(path), { follow: true });
      return kind === "directory";
    });
  } catch (error) {
    if (hasCode(error, "NotFound", "NotDirectory")) return false;
    throw error;
  }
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
    const said = `Cannot remove "${path}": it is not empty, wanted --recursive`;
    throw new WeirError("NotEmpty", said, { cause: error });
  }
}
