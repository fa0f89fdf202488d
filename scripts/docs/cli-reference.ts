/** Renders the command-line reference from each command's `--help` output. */
import type { Command } from "commander";
import { exitCodeOf } from "../../src/lib/errors.ts";

export function cliReference(program: Command): string {
  const contents = subcommands(program).map(
    (command) => `- [weir ${command.name()}](#weir-${command.name()}): ${command.description()}`,
  );
  return [
    "# Command-line reference\n",
    ...contents,
    "- [Exit statuses](#exit-statuses)\n",
    ...subcommands(program).flatMap((command) => sections(command, ["weir"])),
    "## Exit statuses\n",
    "| Status | Meaning or error code |\n|---|---|",
    "| 0 | Success |",
    "| 1 | The command ran and found a problem, or failed for some files |",
    ...exitStatusRows(),
    "",
  ].join("\n");
}

function subcommands(command: Command): Command[] {
  const visible = command.createHelp().visibleCommands(command);
  return command.commands.filter((child) => visible.includes(child));
}

function sections(command: Command, parents: readonly string[]): string[] {
  const path = [...parents, command.name()];
  let help = "";
  // Unlike helpInformation(), outputHelp() includes the examples.
  command.configureOutput({ writeOut: (text) => void (help += text), getOutHelpWidth: () => 100 });
  command.outputHelp();
  return [
    `${"#".repeat(path.length)} ${path.join(" ")}\n\n\`\`\`text\n${help.trim()}\n\`\`\`\n`,
    ...subcommands(command).flatMap((child) => sections(child, path)),
  ];
}

function exitStatusRows(): string[] {
  const statuses = [...new Set(Object.values(exitCodeOf))].sort((a, b) => a - b);
  return statuses.map((status) => {
    const codes = Object.entries(exitCodeOf).filter(([, value]) => value === status);
    return `| ${status} | ${codes.map(([code]) => `\`${code}\``).join(", ")} |`;
  });
}
