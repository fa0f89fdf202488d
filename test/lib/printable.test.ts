import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import * as fc from "fast-check";
import { isPrintable, printableJson, quoteName } from "../../src/lib/printable.ts";

const unit = fc.constantFrom(
  ...Array.from("a7 '\\\"$`é😀\n\t\r\x07\x1b\x7f\x9b\u061c\u202e\u2066\u2028"),
);

describe("Other people's text", () => {
  let names: string[];
  before(async () => {
    names = await fc.sample(fc.string({ unit }), { seed: 1, numRuns: 300 });
  });

  it("is quoted so that a shell reads the same name back", () => {
    const unsafe = names.filter((name) => !isPrintable(name));
    const words = unsafe.map(quoteName).join(" ");
    assert.doesNotMatch(words, /[\p{Cc}\p{Bidi_Control}\u2028]/u);
    const read = execFileSync("bash", ["-c", `printf '%s\\0' ${words}`], { encoding: "utf8" });
    assert.deepEqual(read.split("\0").slice(0, -1), unsafe);
  });

  it("is unchanged if it is printable", () => {
    for (const name of ["a b", "it's", "שלום", "می\u200cخواهم", "👩\u200d🔬"])
      assert.equal(quoteName(name), name);
  });

  it("keeps its value in JSON", () => {
    const json = printableJson(JSON.stringify(names));
    assert.ok(isPrintable(json));
    assert.deepEqual(JSON.parse(json), names);
  });
});
