/** Extracts the manifests and commands of a documentation page, so that tests can run them. */
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { repository } from "./cluster.ts";

/** Returns the code blocks under a second-level heading of a page such as "guides/spark.md". */
export function codeBlocks(page: string, heading: string, language = "yaml"): string[] {
  const sections = readFileSync(join(repository, "docs", page), "utf8").split(/^## /m);
  const section = sections.find((each) => each.startsWith(`${heading}\n`)) ?? "";
  const blocks = [...section.matchAll(/^```(\w+)\n([^]*?)^```/gm)]
    .filter((block) => block[1] === language)
    .map((block) => block[2]!);
  assert.ok(blocks.length > 0, `${page} has no ${language} block under "${heading}"`);
  return blocks;
}
