/** Renders the command-line reference from each command's `--help` output. */
import { type Command, Help, type Option } from "commander";

/** Options with the same help text in at least this many commands are described once. */
const minCommandsOfCommonOption = 10;

export function cliReference(program: Command): string {
  const contents = subcommands(program).map(
    (command) => `- [weir ${command.name()}](#weir-${command.name()}): ${command.description()}`,
  );
  const common = commonOptions(program);
  return [
    "# Command-line reference\n",
    ...contents,
    "\n[Errors](errors.md) lists the exit statuses.\n",
    "## Common options\n",
    "Every command takes `--help`, and names the others that it takes under *Common options*.\n",
    "| Option | Meaning |\n|---|---|",
    ...common,
    "",
    ...subcommands(program).flatMap((command) => sections(command, ["weir"], common)),
  ].join("\n");
}

/** Returns the table rows of the options that many commands share. */
function commonOptions(program: Command): Set<string> {
  const optionsBelow = (command: Command): Option[] => [
    ...command.createHelp().visibleOptions(command),
    ...subcommands(command).flatMap(optionsBelow),
  ];
  const uses = Map.groupBy(optionsBelow(program), rowOf);
  return new Set(uses.keys().filter((row) => uses.get(row)!.length >= minCommandsOfCommonOption));
}

function rowOf(option: Option): string {
  return `| \`${option.flags}\` | ${new Help().optionDescription(option)} |`;
}

function subcommands(command: Command): Command[] {
  const visible = command.createHelp().visibleCommands(command);
  return command.commands.filter((child) => visible.includes(child));
}

function sections(
  command: Command,
  parents: readonly string[],
  common: ReadonlySet<string>,
): string[] {
  const path = [...parents, command.name()];
  const options = command.createHelp().visibleOptions(command);
  const own = options.filter((option) => !common.has(rowOf(option)));
  const shared = options
    .filter((option) => !own.includes(option) && option.long !== "--help")
    .map((option) => `\`${option.long}\``);
  let help = "";
  const original = command.configureHelp();
  command.configureHelp({ ...original, visibleOptions: () => own });
  // Unlike helpInformation(), outputHelp() includes the examples.
  command.configureOutput({ writeOut: (text) => void (help += text), getOutHelpWidth: () => 100 });
  command.outputHelp();
  command.configureHelp(original);
  return [
    `${"#".repeat(path.length)} ${path.join(" ")}\n\n\`\`\`text\n${help.trim()}\n\`\`\`\n`,
    ...(shared.length > 0 ? [`Common options: ${shared.join(", ")}\n`] : []),
    ...subcommands(command).flatMap((child) => sections(child, path, common)),
  ];
}
