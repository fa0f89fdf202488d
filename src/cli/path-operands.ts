/**
 * Translates command-line paths under a local FUSE mount (/mnt/weir/a) to namespace paths (/a)
 * before a command runs. This applies to arguments and options with a placeholder such as `<path>`.
 */
import type { Argument, Command, Option } from "commander";
import type { WeirClient } from "../client/client.ts";
import { isWeirMount, mountTable } from "../lib/os/mount-table.ts";
import { attempt } from "./attempt.ts";
import { type CliContext, configOf } from "./context.ts";
import { type Follow, MountPaths } from "./fuse-mounts/mount-paths.ts";

/** A prefix that turns off translation: `weir:/a` always means /a in the Weir namespace. */
export const namespacePrefix = "weir:";

/**
 * Commands that do not follow an operand that is a symbolic link. Otherwise a local link pointing
 * into a mount would make them remove or move the file that it points to.
 */
const removing = ["rm", "mv", "unmount"];
/** These commands can act on a link inside a mount, and decide themselves whether to follow it. */
const actOnLinks = ["stat", "test", "cp", "ln", "chown", "mkdir", "mknod"];

/** Returns the name of an argument, or of an option's value. */
export function placeholderOf(operand: Argument | Option): string {
  return "flags" in operand ? (/[<[]([\w-]+)/.exec(operand.flags)?.[1] ?? "") : operand.name();
}

export function isWeirPath(command: Command, operand: Argument | Option): boolean {
  const name = placeholderOf(operand);
  return ["path", "from", "to"].includes(name) || (name === "target" && command.name() === "ln");
}

/** Replaces the Weir paths among a command's parsed arguments and options by namespace paths. */
export async function translateOperands(context: CliContext, command: Command): Promise<void> {
  const operands = operandsOf(command);
  if (operands.length === 0) return;
  const name = command.name();
  const follow: Follow = removing.includes(name)
    ? "none"
    : actOnLinks.includes(name)
      ? "local"
      : "all";
  const mounts = process.platform === "linux" ? mountTable() : [];
  let client: WeirClient | undefined;
  const connect = async () => (client ??= await context.connect(configOf(context, command.opts())));
  const paths = new MountPaths(mounts, connect);
  // For `ln -s`, translate only the new link's path. Its target is stored exactly as typed.
  const isSymbolic = name === "ln" && command.opts()["symbolic"] === true;
  const { targetDirectory, exchange } = command.opts();
  const movesInto = name === "mv" && targetDirectory === true && exchange !== true;
  const translate = (operand: Operand) =>
    removing.includes(name) && !(movesInto && operand === operands.at(-1))
      ? paths.translateForRemoval(context.cwd, operand.text)
      : paths.translate(context.cwd, operand.text, follow);
  try {
    for (const operand of isSymbolic ? operands.slice(-1) : operands) {
      const { text, set } = operand;
      if (text.startsWith(`${namespacePrefix}/`)) set(text.slice(namespacePrefix.length));
      // Leave an empty operand alone. It usually comes from an unset shell variable, and
      // translating it would yield the working directory.
      else if (text !== "" && mounts.some(isWeirMount)) {
        const path = await attempt(["use", text], () => translate(operand));
        // Keep a trailing slash, because it marks a job's output as a directory.
        set("out" in command.opts() && text.endsWith("/") ? path.replace(/\/?$/, "/") : path);
      }
    }
  } finally {
    await client?.close();
  }
}

interface Operand {
  readonly text: string;
  readonly set: (path: string) => void;
}

function operandsOf(command: Command): Operand[] {
  const found: Operand[] = [];
  const add = (value: unknown, set: Operand["set"]) => {
    if (typeof value === "string") found.push({ text: value, set });
    if (!Array.isArray(value)) return;
    for (const [index, each] of value.entries()) add(each, (path) => (value[index] = path));
  };
  const { processedArgs } = command;
  for (const [index, argument] of command.registeredArguments.entries()) {
    if (isWeirPath(command, argument))
      add(processedArgs[index], (path) => (processedArgs[index] = path));
  }
  for (const option of command.options.filter((each) => isWeirPath(command, each))) {
    const key = option.attributeName();
    add(command.getOptionValue(key), (path) => command.setOptionValue(key, path));
  }
  return found;
}
