import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdir, rename, rm, symlink, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { promisify } from "node:util";
import { OutputDirectory, openOutput } from "../../../src/worker/jobs/output-files.ts";
import { withTempDir } from "../../support/temp-dir.ts";

describe("a job's output", () => {
  it("is accepted only if it is a regular file owned by the job's user", () =>
    withTempDir(async (directory) => {
      const at = (name: string) => join(directory, name);
      await writeFile(at("file"), "made");
      const { file } = await openOutput(at("file"), undefined);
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

describe("a directory output", () => {
  const { signal } = new AbortController();
  const withOutput = (use: (output: OutputDirectory, path: string) => Promise<void>) =>
    withTempDir(async (directory) => {
      const path = join(directory, "parts");
      await mkdir(join(path, "sub"), { recursive: true });
      for (const name of ["sub/a", "sub/b"]) await writeFile(join(path, name), name);
      await use(await OutputDirectory.at(path, undefined, "/parts"), path);
    });

  it("keeps links that stay inside it, and no others", () =>
    withOutput(async (output, path) => {
      const listed = async (target: string) => {
        await symlink(target, join(path, "sub/last"));
        const entries = await output.list(signal).finally(() => rm(join(path, "sub/last")));
        return entries.at(-1)!.target;
      };
      for (const target of ["a", "../sub/a", "..", "missing"])
        assert.equal(await listed(target), target);
      assert.equal(await listed(join(path, "sub/a")), "a");
      for (const target of ["../../x", "up/../x", `${path}/../x`, `${path}-other/a`]) {
        await assert.rejects(listed(target), /stays inside the output directory/, target);
      }
    }));

  it("is refused if it contains a link to the outside or a special file", () =>
    withOutput(async (output, path) => {
      await promisify(execFile)("mkfifo", [join(path, "sub/fifo")]);
      await assert.rejects(output.list(signal), /"\/parts\/sub\/fifo": it is a special file/);
      await symlink("/etc", join(path, "link"));
      await assert.rejects(output.list(signal), /"\/parts\/link": it is a symbolic link/);
    }));

  it("is refused if it has too many files", () =>
    withOutput(async (output) => {
      assert.equal((await output.list(signal, { max: 2 })).length, 3);
      await assert.rejects(output.list(signal, { max: 1 }), {
        code: "JobFailed",
        message: /more than 1/,
      });
    }));

  for (const swapped of ["", "/sub", "/sub/a"]) {
    it(`follows no link that replaces /parts${swapped} after the listing`, () =>
      withOutput(async (output, path) => {
        await (await output.open("sub/a")).file.close();
        await rename(path + swapped, `${path}.secret`);
        await symlink(`${path}.secret`, path + swapped);
        await assert.rejects(output.open("sub/a"), { code: "JobFailed" });
      }));
  }
});
