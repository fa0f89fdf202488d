import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { symlink, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { promisify } from "node:util";
import { openOutput } from "../../../src/worker/jobs/attempt.ts";
import { withTempDir } from "../../support/temp-dir.ts";

describe("a job's output", () => {
  it("is accepted only if it is a regular file owned by the job's user", () =>
    withTempDir(async (directory) => {
      const at = (name: string) => join(directory, name);
      await writeFile(at("file"), "made");
      const file = await openOutput(at("file"), undefined);
      assert.equal((await file.readFile()).toString(), "made");
      await file.close();
      await symlink("file", at("link"));
      await promisify(execFile)("mkfifo", [at("fifo")]);
      await assert.rejects(openOutput(at("link"), undefined), /it is a symbolic link/);
      await assert.rejects(openOutput(at("fifo"), undefined), /it is not a regular file/);
      const other = { uid: process.getuid!() + 1, gid: 0 };
      await assert.rejects(openOutput(at("file"), other), /belongs to uid/);
    }));
});
