/** Checks that each known bug listed in docs/internals/testing.md has a regression test. */
import assert from "node:assert/strict";
import { existsSync, readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";

const root = join(import.meta.dirname, "../..");
const consensus = Array.from({ length: 25 }, (_, i) => `R${i + 1}`);
const fileSystem = [7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 18, 21, 22, 23, 24].map(
  (number) => `A${number}`,
);
const lineage = Array.from({ length: 11 }, (_, i) => `L${i + 1}`);
const cases = [...consensus, ...fileSystem, ...lineage];

/** Rows of the table: case, claim, file, transcripts. */
function rowsOf(document: string): (readonly [string, string, string, string])[] {
  const row = /^\| ([ALR]\d+) \| (.+) \| `(.+)` \| (.+) \|$/gm;
  return [...document.matchAll(row)].map(
    ([, ...cells]) => cells as [string, string, string, string],
  );
}

describe("known bugs of other systems", () => {
  it("each have a test named after them", () => {
    const tests = readdirSync(join(root, "test"), { recursive: true, encoding: "utf8" })
      .filter((file) => file.endsWith(".ts"))
      .map((file) => readFileSync(join(root, "test", file), "utf8"));
    const missing = cases.filter((name) => !tests.some((text) => text.includes(`it("${name}: `)));
    assert.deepEqual(missing, []);
  });

  it("are all in the table of docs/internals/testing.md, which names tests and transcripts that exist", () => {
    const rows = rowsOf(readFileSync(join(root, "docs/internals/testing.md"), "utf8"));
    assert.deepEqual(
      rows.map(([name]) => name),
      cases,
    );
    for (const [name, , file, transcripts] of rows) {
      const text = readFileSync(join(root, file), "utf8");
      assert.ok(text.includes(`it("${name}: `), `${file} has no test for case ${name}`);
      for (const transcript of transcripts === "–" ? [] : transcripts.split(", ")) {
        const path = join(root, "test/raft/transcripts", `${transcript}.txt`);
        assert.ok(existsSync(path), `there is no transcript "${transcript}"`);
      }
    }
  });
});
