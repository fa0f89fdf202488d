/** `weir completion`, and the hidden command that its scripts call. */
import { text } from "node:stream/consumers";
import { Argument, type Command } from "commander";
import type { CliContext } from "../context.ts";
import { complete } from "./candidates.ts";
import { candidateLine, scripts, type Shell, splitLine } from "./shells.ts";

export function registerCompletion(program: Command, context: CliContext): void {
  const shellArgument = new Argument("<shell>").choices(Object.keys(scripts));
  program
    .command("completion")
    .description(
      "Print a script that completes commands, options and Weir paths in bash, zsh or fish",
    )
    .addArgument(shellArgument)
    .addHelpText(
      "after",
      `
Examples:
  $ weir completion bash >> ~/.bashrc
  $ weir completion zsh >> ~/.zshrc
  $ weir completion fish > ~/.config/fish/completions/weir.fish

The program must be on the PATH. In zsh, compinit must run first.`,
    )
    .action((shell: Shell) => void context.stdout.write(scripts[shell]));
  program
    .command("__complete", { hidden: true })
    .addArgument(shellArgument)
    .argument("[replaced]", "The text that bash replaces", "")
    .action(async (shell: Shell, replaced: string) => {
      const line = splitLine(await text(context.stdin));
      const found = await complete(context, program, line.words);
      const lines =
        found === "files"
          ? [found]
          : ["words", ...found.flatMap((each) => candidateLine(shell, line, replaced, each) ?? [])];
      context.stdout.write(`${lines.join("\n")}\n`);
    });
}
