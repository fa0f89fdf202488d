/**
 * Extracts the commands and manifests of a documentation page, so that tests can run them. A page
 * is a path below docs/, such as "guides/spark.md".
 */
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";

export interface CodeBlock {
  /** The second-level heading above the block, or "" before the first one. */
  readonly heading: string;
  /** The third-level heading between that and the block, or "". */
  readonly subheading: string;
  readonly language: string;
  /** Ends with a newline. */
  readonly code: string;
}

/** Returns a page's code blocks in order. A block in a list item loses the item's indentation. */
export function pageBlocks(page: string): CodeBlock[] {
  const text = readFileSync(join(import.meta.dirname, "../../docs", page), "utf8");
  const blocks: CodeBlock[] = [];
  let [heading, subheading] = ["", ""];
  for (const match of text.matchAll(/^(###?) (.*)|^( *)```(\w*).*\n([^]*?)^\3```/gm)) {
    const [, level, title = "", indent = "", language = "", indented = ""] = match;
    const code = indented.replace(new RegExp(`^${indent}`, "gm"), "");
    if (level === "##") [heading, subheading] = [title, ""];
    else if (level === "###") subheading = title;
    else blocks.push({ heading, subheading, language, code });
  }
  return blocks;
}

/**
 * Returns the blocks that a reader runs, by the nearest heading above each. Further blocks under one
 * heading are "HEADING (2)" and so on. A block in an unknown language counts as commands.
 */
export function commandBlocks(page: string): Map<string, CodeBlock> {
  const blocks = new Map<string, CodeBlock>();
  for (const block of pageBlocks(page)) {
    if (["text", "yaml", "json", "ini"].includes(block.language)) continue;
    const heading = block.subheading || block.heading;
    let name = heading;
    for (let nth = 2; blocks.has(name); nth++) name = `${heading} (${nth})`.trim();
    blocks.set(name, block);
  }
  return blocks;
}

/**
 * Returns the code of one of `commandBlocks`.
 * @throws AssertionError if there is none
 */
export function commandBlock(page: string, name: string): string {
  const block = commandBlocks(page).get(name);
  assert.ok(block !== undefined, `${page} has no commands under "${name}"`);
  return block.code;
}

function isUnder(block: CodeBlock, heading: string): boolean {
  return block.heading === heading || (heading !== "" && block.subheading === heading);
}

/**
 * Returns the blocks of one language under a second- or third-level heading.
 * @throws AssertionError if there is none
 */
export function codeBlocks(page: string, heading: string, language = "yaml"): string[] {
  const blocks = pageBlocks(page).filter(
    (block) => isUnder(block, heading) && block.language === language,
  );
  assert.ok(blocks.length > 0, `${page} has no ${language} block under "${heading}"`);
  return blocks.map(({ code }) => code);
}

/**
 * Runs the `sh` blocks under a heading as one script, and checks that they print its `text` blocks.
 * @param run returns a script's output, and rejects if any of its commands fails
 * @returns the output
 */
export async function followSection(
  page: string,
  heading: string,
  run: (script: string) => Promise<string>,
): Promise<string> {
  const output = await run(codeBlocks(page, heading, "sh").join(""));
  for (const block of pageBlocks(page)) {
    if (!isUnder(block, heading) || block.language !== "text") continue;
    // `run` may trim the last newline.
    assert.ok(`${output}\n`.includes(block.code), `Expected:\n${block.code}Printed:\n${output}`);
  }
  return output;
}
