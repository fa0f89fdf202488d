import assert from "node:assert/strict";
import { operationError } from "../../src/cli/attempt.ts";
import { WeirError } from "../../src/lib/errors.ts";

describe("an error reworded for a command", () => {
  const operation = ["make", "/a/dir"] as const;
  for (const [message, wanted] of [
    ['Cannot create "dir" in directory 1: it exists', "it exists"],
    ['Cannot create "x: y" in directory 1: it: exists', 'at "x: y": it: exists'],
    ["Cannot locate inode 4: it is a directory", "it is a directory"],
    ['Cannot find "/a": no such file', 'cannot find "/a": no such file'],
    ['Cannot find "/a/dir": no such file', "no such file"],
    ["Cannot talk to 127.0.0.1:1: it is silent", "cannot talk to 127.0.0.1:1: it is silent"],
    [
      'Cannot create "dir" in directory 1: uid 7 may not write in directory 1',
      "uid 7 may not write in the directory",
    ],
    ["Cannot load directory 12: it is busy", "cannot load the directory: it is busy"],
    ["Cannot go on", "cannot go on"],
    ['Cannot set attribute "user.x" of inode 4: "user.x" is absent', '"user.x" is absent'],
  ] as const) {
    it(`turns '${message}' into: ${wanted}`, () => {
      const before = new WeirError("Busy", message, { outcome: "unknown" });
      const { message: shown, code, outcome, cause } = operationError(operation, before);
      assert.equal(shown, `Cannot make "/a/dir": ${wanted}`);
      assert.deepEqual([code, outcome, cause], ["Busy", "unknown", before]);
    });
  }

  for (const [message, wanted] of [
    ["Cannot cancel operation 99: there is none", "there is none"],
    ["Cannot find operation 99: there is none", "there is none"],
    ["Cannot find operation 9: there is none", "cannot find operation 9: there is none"],
  ] as const) {
    it(`recognizes the numeric argument in '${message}'`, () => {
      const { message: shown } = operationError(
        ["wait for operation", "99"],
        new WeirError("NotFound", message),
      );
      assert.equal(shown, `Cannot wait for operation "99": ${wanted}`);
    });
  }

  it("is unchanged if it already has the right prefix", () => {
    const before = new WeirError("Busy", 'Cannot make "/a/dir": it is there');
    assert.equal(operationError(operation, before), before);
  });
});
