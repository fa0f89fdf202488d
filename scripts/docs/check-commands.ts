/** Finds uses of `weir` commands and options that the CLI does not have. */
import type { Command } from "commander";
import { codeOf } from "./check-markdown.ts";

/** `weir` at the start of a shell command, and its arguments up to a comment or an operator. */
const inShell =
  /(?:^|[|;&(]) *(?:\$ |sudo |exec |npx |\w+=\S+ )*weir((?: +(?!\d>)[^\s#|;&<>()]+)+)/gm;
/** `weir` in a message or a comment, and the words up to the next punctuation. */
const inProse = /(?<![\w./@-])weir((?: (?:\/?[\w-]+(?:\/[\w-]+)*|\$\{[^}]*\}))+)/g;
/** A call such as `weir(["fs", "ls", path])`, up to the first argument that is an expression. */
const inCall =
  /\bweir\w*(?:<[^(]*>)?\((?:[\w.]+,)?[\s.[]*("[a-z-]+"(?:,\s*(?:"[^"\n]*"|[\w.]+))*)/g;
/** A container's command line in YAML. The image's entry point is `weir`. */
const inContainer = /\b(?:args|command): \[(?:weir, )?(.*)\]/g;
/** Labels in key derivations and file headers, which only look like commands. */
const labels = /^ (sealed text|(user|block) token|s3 access|verified tables|nats|secret finger)/;

/**
 * Yields a message for each unknown command or option that a file names. In Markdown only code
 * counts. In other files a sentence may go on after a command, and may use "weir" as a noun, so an
 * unknown first word counts only after a quote, a prompt or a verb such as "run".
 */
export function* unknownCommands(program: Command, path: string, text: string): Generator<string> {
  const invocations = path.endsWith(".md")
    ? codeOf(text).flatMap(shellCommands)
    : [...mentions(program, text), ...calls(text)];
  for (const words of [...invocations, ...containerCommands(program, text)]) {
    const word = firstUnknownWord(program, words);
    if (word !== undefined)
      yield `unknown command or option "${word}" in "weir ${words.join(" ")}"`;
  }
}

/** Returns the arguments of each `weir` command in a script. Quoted text becomes "TEXT". */
export function shellCommands(code: string): string[][] {
  const plain = code
    .replace(/ *\\\n */g, " ")
    .replace(/"(\$\(weir [^"\n]*\))"/g, "$1")
    .replace(/'[^'\n]*'|"[^"\n]*"/g, "TEXT");
  return [...plain.matchAll(inShell)].map(([, args = ""]) => args.trim().split(/ +/));
}

function* mentions(program: Command, text: string): Generator<string[]> {
  for (const { 1: args = "", index } of text.matchAll(inProse)) {
    if (labels.test(args)) continue;
    const words = args.trim().split(" ");
    const before = text.slice(Math.max(0, index - 20), index);
    const isCommand = /(["'`(>]|(\$|\b[Rr]un:?|\b[Ss]ee|\bwith|Hint:|Next:|npx) |\n *)$/.test(
      before,
    );
    if (isCommand || childOf(program, words[0]) !== undefined) yield words;
  }
}

function calls(text: string): string[][] {
  return [...text.matchAll(inCall)].map(([, list = ""]) =>
    list.split(/,\s*/).map((each) => /^"(.*)"$/.exec(each)?.[1] ?? "VALUE"),
  );
}

function containerCommands(program: Command, text: string): string[][] {
  return [...text.matchAll(inContainer)]
    .map(([, list = ""]) => list.replaceAll('"', "").split(/,\s*/))
    .filter(([first]) => childOf(program, first) !== undefined);
}

function childOf(command: Command, name: string | undefined): Command | undefined {
  return command.commands.find((each) => each.name() === name);
}

function firstUnknownWord(command: Command, words: readonly string[]): string | undefined {
  const [first = "", ...rest] = words;
  if (command.commands.length > 0 && /^[a-z]/.test(first)) {
    const child = childOf(command, first);
    return child === undefined ? first : firstUnknownWord(child, rest);
  }
  // `weir kubernetes` passes its options on to a component.
  if (command.name() === "kubernetes") return undefined;
  // `weir writeback` passes its options to its default subcommand.
  const { options } = command.name() === "writeback" ? childOf(command, "ls")! : command;
  const flags = ["-h", "--help", ...options.flatMap(({ short, long }) => [short, long])];
  const ownWords = words.includes("--") ? words.slice(0, words.indexOf("--")) : words;
  return ownWords.find((word) => {
    const flag = /^\[?(--[\w-]+|-[a-zA-Z])/.exec(word)?.[1];
    return flag !== undefined && !flags.includes(flag);
  });
}
