/**
 * Checks that no regression test for a known bug of another system gets lost. Each test's title,
 * and the first line of its Raft transcripts, start with the case's id and state the claim.
 */
import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";

const root = join(import.meta.dirname, "../..");
const consensus = Array.from({ length: 25 }, (_, i) => `R${i + 1}`);
const fileSystem = [7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 18, 21, 22, 23, 24].map(
  (number) => `A${number}`,
);
const lineage = Array.from({ length: 11 }, (_, i) => `L${i + 1}`);
const cases = [...consensus, ...fileSystem, ...lineage];

describe("known bugs of other systems", () => {
  it("each have a test named after them", () => {
    const tests = readdirSync(join(root, "test"), { recursive: true, encoding: "utf8" })
      .filter((file) => file.endsWith(".ts"))
      .map((file) => readFileSync(join(root, "test", file), "utf8"));
    const missing = cases.filter((name) => !tests.some((text) => text.includes(`it("${name}: `)));
    assert.deepEqual(missing, []);
  });
});
