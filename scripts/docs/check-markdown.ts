/** Finds broken links and unknown `weir` commands in Markdown text. */
import { existsSync, readFileSync } from "node:fs";
import { dirname, join } from "node:path";
import type { Command } from "commander";

const codeBlock = /^ *```.*\n([^]*?)^ *```/gm;
const codeSpan = /`([^`]+)`/g;
/** `weir` at the start of a shell command, and its arguments up to a comment or an operator. */
const invocation = /(?:^|[|;&]) *(?:\$ |sudo |npx |\w+=\S+ )*weir((?: (?!\d>)[^\s#|;&<>]+)+)/gm;

/** Yields a message for each relative link whose file or heading does not exist. */
export function* brokenLinks(path: string, text: string): Generator<string> {
  const prose = text.replace(codeBlock, "").replace(codeSpan, "");
  for (const [, link = ""] of prose.matchAll(/\]\((?![a-z]+:)([^)\s]+)\)/g)) {
    const [file, anchor] = link.split("#");
    const target = file ? join(dirname(path), file) : path;
    if (!existsSync(target)) yield `the link "${link}" leads to no file`;
    else if (anchor && target.endsWith(".md") && !anchorsOf(target).includes(anchor)) {
      yield `the link "${link}" leads to no heading`;
    }
  }
}

/** Returns the anchors that GitHub generates for a file's headings. */
function anchorsOf(path: string): string[] {
  const prose = readFileSync(path, "utf8").replace(codeBlock, "").toLowerCase();
  return [...prose.matchAll(/^#+ (.*)/gm)].map(([, title = ""]) =>
    title.replace(/[^\p{L}\d _-]/gu, "").replaceAll(" ", "-"),
  );
}

/** Yields a message for each command, in a code block or inline, that the CLI does not have. */
export function* unknownCommands(program: Command, text: string): Generator<string> {
  const snippets = [...text.matchAll(codeBlock), ...text.replace(codeBlock, "").matchAll(codeSpan)];
  for (const [, snippet = ""] of snippets) {
    const code = snippet.replace(/ *\\\n */g, " ").replace(/'[^'\n]*'|"[^"\n]*"/g, "TEXT");
    for (const [, args = ""] of code.matchAll(invocation)) {
      const word = firstUnknownWord(program, args.trim().split(" "));
      if (word !== undefined) yield `unknown command or option "${word}" in "weir${args}"`;
    }
  }
}

function firstUnknownWord(command: Command, words: readonly string[]): string | undefined {
  const [first = "", ...rest] = words;
  if (command.commands.length > 0 && /^[a-z]/.test(first)) {
    const child = command.commands.find((each) => [each.name(), ...each.aliases()].includes(first));
    return child === undefined ? first : firstUnknownWord(child, rest);
  }
  // A group without options of its own passes them to its default subcommand.
  const owners = command.options.length > 0 ? [command] : command.commands;
  const options = owners.flatMap((owner) => owner.options);
  const flags = ["-h", "--help", ...options.flatMap(({ short, long }) => [short, long])];
  const ownWords = words.includes("--") ? words.slice(0, words.indexOf("--")) : words;
  return ownWords.find((word) => {
    const flag = /^\[?(--[\w-]+|-[a-zA-Z])/.exec(word)?.[1];
    return flag !== undefined && !flags.includes(flag);
  });
}
