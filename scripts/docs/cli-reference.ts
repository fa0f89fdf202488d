/** Renders the command-line reference from the commands' help, without repeating any of it. */
import { type Command, Help, type Option } from "commander";

/** Options with the same help text in at least this many commands are described at the top. */
const minCommandsOfCommonOption = 10;
/** A reference to another command is no shorter than a description of up to this many characters. */
const maxRepeatedLength = 40;

const help = new Help();

export function cliReference(program: Command): string {
  const commands = commandsBelow(program);
  const uses = Map.groupBy(commands.flatMap(optionsOf), itemOf);
  const common = new Set(
    uses.keys().filter((item) => uses.get(item)!.length >= minCommandsOfCommonOption),
  );
  /** The command under which each option or note is first shown. */
  const shownAt = new Map<string, Command>();
  return [
    "# Command-line reference\n",
    "`weir COMMAND --help` also shows examples. [Errors](errors.md) lists the exit statuses.\n",
    `${subcommands(program).map(linkTo).join(" · ")}\n`,
    "## Common options\n",
    ...common.values().map((item) => `${item}. ${whoTakes(program, uses.get(item)![0]!)}`),
    "",
    ...commands.flatMap((command) => section(command, common, shownAt)),
  ].join("\n");
}

/** Returns the `--help` output of all commands, with their examples. */
export function allHelp(program: Command): string {
  return commandsBelow(program).map(helpOf).join("\n");
}

function subcommands(command: Command): Command[] {
  const visible = help.visibleCommands(command);
  return command.commands.filter((child) => visible.includes(child));
}

function commandsBelow(command: Command): Command[] {
  return subcommands(command).flatMap((child) => [child, ...commandsBelow(child)]);
}

function optionsOf(command: Command): Option[] {
  return command.options.filter((option) => !option.hidden);
}

function pathOf(command: Command): string[] {
  return [...(command.parent ? pathOf(command.parent) : []), command.name()];
}

function linkTo(command: Command): string {
  return `[${pathOf(command).slice(1).join(" ")}](#${pathOf(command).join("-")})`;
}

function escaped(text: string): string {
  return text.replaceAll("*", "\\*").replaceAll("<", "&lt;");
}

function itemOf(option: Option): string {
  return `- \`${option.flags}\`: ${escaped(help.optionDescription(option))}`;
}

/** Names the commands that take an option, or those that do not if they are fewer. */
function whoTakes(program: Command, { flags }: Option): string {
  const takes = (command: Command) => optionsOf(command).some((each) => each.flags === flags);
  const takers = matching(program, takes);
  const others = matching(program, (command) => !takes(command));
  const names = (list: Command[]) =>
    list.map((command) => `\`${pathOf(command).slice(1).join(" ")}\``).join(", ");
  if (others.length === 0) return "For all commands.";
  return others.length < takers.length ? `For all but ${names(others)}.` : `For ${names(takers)}.`;
}

/** Returns the commands that pass a test. A group stands for its commands if all of them do. */
function matching(group: Command, test: (command: Command) => boolean): Command[] {
  return subcommands(group).flatMap((child) => {
    const leaves = [child, ...commandsBelow(child)].filter((each) => each.commands.length === 0);
    return leaves.every(test) ? [child] : matching(child, test);
  });
}

function helpOf(command: Command): string {
  let text = "";
  // Unlike helpInformation(), outputHelp() includes the examples and notes.
  command.configureOutput({ writeOut: (part) => void (text += part), getOutHelpWidth: () => 100 });
  command.outputHelp();
  return text;
}

function section(
  command: Command,
  common: ReadonlySet<string>,
  shownAt: Map<string, Command>,
): string[] {
  const path = pathOf(command);
  const usage = command.usage().replace(/\[(options|command)\] ?/g, "");
  const described = command.registeredArguments
    .filter((argument) => argument.description)
    .map((argument) => `- \`${argument.name()}\`: ${escaped(help.argumentDescription(argument))}`);
  const items = [...described, ...optionItems(command, common, shownAt)];
  return [
    `${"#".repeat(path.length)} ${path.join(" ")}\n`,
    `${usage && `\`${usage}\`: `}${escaped(command.description())}\n`,
    ...(items.length > 0 ? [...items, ""] : []),
    ...notes(command, shownAt),
  ];
}

function optionItems(
  command: Command,
  common: ReadonlySet<string>,
  shownAt: Map<string, Command>,
): string[] {
  const own = optionsOf(command).filter((option) => !common.has(itemOf(option)));
  const byFirstUse = Map.groupBy(own, (option) =>
    help.optionDescription(option).length > maxRepeatedLength
      ? shownAt.getOrInsert(itemOf(option), command)
      : command,
  );
  return [...byFirstUse].flatMap(([first, options]) =>
    first === command
      ? options.map(itemOf)
      : `- ${options.map(({ flags }) => `\`${flags}\``).join(", ")}: As for ${linkTo(first)}`,
  );
}

/** Returns the text that a command adds to its help, apart from the examples. */
function notes(command: Command, shownAt: Map<string, Command>): string[] {
  const text = helpOf(command)
    .replace(command.helpInformation(), "")
    .replace(/\n*^Examples:(\n .*)+/m, "")
    .trim();
  if (text === "") return [];
  const first = shownAt.getOrInsert(text, command);
  return [first === command ? `\`\`\`text\n${text}\n\`\`\`\n` : `See ${linkTo(first)}.\n`];
}
