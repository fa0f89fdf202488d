import assert from "node:assert/strict";
import { globSync, readFileSync } from "node:fs";
import { withoutInodes } from "../../src/lib/error-paths.ts";
import { quoteJobOutput } from "../../src/lib/job-output.ts";

describe("An error message for users", () => {
  for (const [message, wanted] of [
    ["Cannot open inode 5: it is a directory", 'Cannot open "/a/b": it is a directory'],
    ['Cannot create "b" in directory 4: it exists', 'Cannot create "/a/b": it exists'],
    ['Cannot find "a" in directory 1: no such name', 'Cannot find "/a": no such name'],
    ['Cannot remove "c" from directory 5: busy', 'Cannot remove "c" (for "/a/b"): busy'],
    ["Cannot persist inode 5: no inode 5 exists", 'Cannot persist "/a/b": it does not exist'],
    ['Cannot look up "b": no such name', 'Cannot look up "/a/b": no such name'],
    ["Cannot load directory 4: busy", 'Cannot load a directory of "/a/b": busy'],
    ["Cannot run job 3: Cannot read inode 9: lost", "Cannot run job 3: Cannot read the file: lost"],
    ['Cannot read block 0 of "5.1024": no replica', 'Cannot read a block of "/a/b": no replica'],
    ["Inode 5 cannot be read: closed", '"/a/b" cannot be read: closed'],
    ['Cannot find "/inode 5/x"y inode 6": gone', undefined],
    [`Cannot run job 3${quoteJobOutput("error", "bad inode 7")}`, undefined],
  ] as const) {
    it(`turns '${message}' into '${wanted ?? "the same"}'`, () => {
      assert.equal(withoutInodes(message, "/a/b"), wanted ?? message);
    });
  }

  it("has no inode number, whichever message of the source it comes from", () => {
    const templates = globSync("src/{blocks,client,master,worker}/**/*.ts").flatMap(
      (file) => readFileSync(file, "utf8").match(/`Cannot [^`]*`/g) ?? [],
    );
    const inode = /\$\{(?:[\w#]+\.)*#?(?:inode|parent|directory)(?:\.id)?\}/g;
    const unquoted = templates.map((each) => each.slice(1, -1).replace(/"[^"]*"/g, '"name"'));
    const messages = unquoted.map((each) =>
      each.replace(inode, "4711").replace(/\$\{[^}]*\}/g, "1"),
    );
    assert.ok(messages.filter((each) => each.includes("4711")).length > 50);
    assert.deepEqual(
      messages.filter((each) => withoutInodes(each, "/a").includes("4711")),
      [],
    );
  });
});
