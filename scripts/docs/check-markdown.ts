/** Finds broken links in Markdown text, and extracts its code. */
import { existsSync, readFileSync } from "node:fs";
import { dirname, join } from "node:path";

const codeBlock = /^ *```.*\n([^]*?)^ *```/gm;
const codeSpan = /`([^`]+)`/g;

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

/** Returns the contents of the code blocks and code spans. */
export function codeOf(text: string): string[] {
  const found = [...text.matchAll(codeBlock), ...text.replace(codeBlock, "").matchAll(codeSpan)];
  return found.map(([, code = ""]) => code);
}
