/** Computes shell tab completions: subcommands, options, option values and Weir paths. */
import { homedir } from "node:os";
import type { Argument, Command, Option } from "commander";
import { fromText } from "../../client/path-names.ts";
import { waitAtMost } from "../../lib/clock.ts";
import { type CliContext, withClient } from "../context.ts";
import { isWeirPath, namespacePrefix, placeholderOf } from "../path-operands.ts";
import { parsePath, showPath } from "../paths.ts";
import type { Candidate } from "./shells.ts";

const localPlaceholders = ["file", "dir", "directory", "local", "source", "target", "argv"];
/** Timeout for listing a Weir directory. It is short because the user's shell hangs meanwhile. */
const timeoutMs = 3000;
const maxEntries = 2000;

/** Returns the completions of the last word, or `files` if the shell should offer local files. */
export async function complete(
  context: CliContext,
  program: Command,
  words: readonly string[],
): Promise<readonly Candidate[] | "files"> {
  const split = words.slice(1).flatMap((word) => /^(--[a-z-]+)=(.*)$/.exec(word)?.slice(1) ?? word);
  const word = split.pop() ?? "";
  const { command, operand, takesOptions, config } = positionAfter(program, split);
  const matching = (value: string | undefined, description?: string) =>
    value?.startsWith(word) === true ? [{ rest: value.slice(word.length), description }] : [];
  const help = command.createHelp();
  if (takesOptions && word.startsWith("-")) {
    return help.visibleOptions(command).flatMap((each) => matching(each.long, each.description));
  }
  if (operand === undefined) {
    return help
      .visibleCommands(command)
      .flatMap((each) => matching(each.name(), each.description()));
  }
  const listed = "flags" in operand ? /<(\w+\|[\w|]+)>/.exec(operand.flags)?.[1] : undefined;
  const choices = operand.argChoices ?? listed?.split("|");
  if (choices !== undefined) return choices.flatMap((each) => matching(each));
  if (!isWeirPath(command, operand)) {
    return localPlaceholders.includes(placeholderOf(operand)) ? "files" : [];
  }
  const path = word.startsWith(namespacePrefix) ? word.slice(namespacePrefix.length) : word;
  if (path === "") return [{ rest: "/" }];
  const entries = path.startsWith("/") ? await inTime(entriesAt(context, config, path)) : [];
  // If no Weir path matches, let the shell complete local files: the user may be typing a path
  // under a FUSE mount point.
  return entries.length > 0 ? entries : "files";
}

/**
 * Parses the words typed so far. Returns the current subcommand and the argument or option value
 * that it expects next.
 */
function positionAfter(program: Command, words: readonly string[]) {
  let command = program;
  let option: Option | undefined;
  let config: string | undefined;
  let count = 0;
  let hasEndedOptions = false;
  for (const word of words) {
    const isFlag = !hasEndedOptions && /^-./.test(word);
    const below = command.commands.find((each) => each.name() === word);
    if (option !== undefined && (option.required || !isFlag)) {
      if (option.long === "--config") config = word.replace(/^~(?=\/)/, homedir());
      option = undefined;
    } else if (isFlag) {
      hasEndedOptions = word === "--";
      option = command.options.find(
        ({ short, long, required, optional }) =>
          (required || optional) && [short, long].includes(word),
      );
    } else if (below !== undefined && count === 0) command = below;
    else count++;
  }
  const all = command.registeredArguments;
  const operand: Argument | Option | undefined =
    option ?? all[count] ?? all.find((each) => each.variadic);
  return { command, operand, config, takesOptions: !hasEndedOptions && option?.required !== true };
}

async function entriesAt(
  context: CliContext,
  config: string | undefined,
  path: string,
): Promise<Candidate[]> {
  const directory = path.slice(0, path.lastIndexOf("/") + 1);
  const prefix = fromText(path.slice(directory.length));
  // Start listing just before the typed prefix in sort order, to skip the earlier entries of a
  // large directory.
  const after = prefix.replace(
    /.$/s,
    (last) => `${String.fromCharCode(last.charCodeAt(0) - 1)}\xff`,
  );
  return await withClient(context, config === undefined ? {} : { config }, async (client) => {
    const { inode } = await client.stat(parsePath(directory), { follow: true });
    const found: Candidate[] = [];
    for await (const { name, status } of client.inodes.list(inode, after || undefined)) {
      if (name < prefix) continue;
      if (!name.startsWith(prefix)) break;
      // The list is truncated, so its common prefix may not be common to all matches. Add an empty
      // candidate to keep the shell from inserting that prefix.
      if (found.length === maxEntries) return [{ rest: "" }, ...found];
      const rest = showPath(name.slice(prefix.length));
      const isUtf8 = prefix + fromText(rest) === name;
      if (isUtf8) found.push({ rest: status.kind === "directory" ? `${rest}/` : rest });
    }
    return found;
  });
}

/** Treats an error or a timeout as an empty result. */
async function inTime(entries: Promise<Candidate[]>): Promise<Candidate[]> {
  return (await waitAtMost(timeoutMs, entries).catch(() => undefined)) ?? [];
}
