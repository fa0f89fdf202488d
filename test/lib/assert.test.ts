/** Tests what a failed assertion does to a server, and to a program that uses the SDK. */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { promisify } from "node:util";
import { exitCodeOf } from "../../src/lib/errors.ts";

const moduleOf = (path: string) => JSON.stringify(new URL(`../../src/${path}`, import.meta.url));

/** Runs a process that fails an assertion inside a catch-all. */
function run(setUp: string) {
  const script = `
    import { assert } from ${moduleOf("lib/assert.ts")};
    import { die, endOnBugs } from ${moduleOf("lib/os/process.ts")};
    ${setUp}
    try {
      assert(false, "data is lost");
      console.log("deleted");
    } catch {
      console.log("caught");
    }`;
  const args = ["--import=tsx", "--input-type=module", "--eval", script];
  return promisify(execFile)(process.execPath, args);
}

describe("a failed assertion", () => {
  it("ends a server before any catch block runs [slow]", async () => {
    await assert.rejects(run(`endOnBugs((thrown) => die(thrown, "Cannot run"));`), {
      code: exitCodeOf.Internal,
      stdout: "",
      stderr: /Cannot run: assertion failed: data is lost\n/,
    });
  });

  it("only throws in any other program [slow]", async () => {
    assert.equal((await run("")).stdout, "caught\n");
  });
});
