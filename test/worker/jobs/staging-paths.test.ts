import assert from "node:assert/strict";
import { chmod, mkdir, readdir, readFile, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { atMountPoint } from "../../../src/client/lineage/lineages.ts";
import type { Confinement } from "../../../src/lineage/sandbox/confinement.ts";
import { LocalRunner } from "../../../src/lineage/local-runner.ts";
import { createJobDirectories } from "../../../src/worker/jobs/staging-paths.ts";
import { shellJob } from "../../support/shell-job.ts";
import { withTempDir } from "../../support/temp-dir.ts";

const user = { uid: 15_001, gid: 15_002 };
const view = { paths: ["/usr", "/bin", "/sbin", "/lib", "/lib64", "/etc"], network: false };

/** Runs a script that is staged as the input `/data/tool` and must create `/made/out`. */
async function run(directory: string, script: string, confinement: Confinement, hasMount = true) {
  await chmod(directory, 0o711);
  const job = {
    argv: [hasMount ? "./tool" : "{in}", "{out}"],
    environment: {},
    timeoutMs: 60_000,
    captureStdout: false,
    directory: "data",
    ...(hasMount && atMountPoint(join(directory, "mnt"))),
  };
  const files = { inputs: [{ path: "/../data/tool" }], outputs: [{ path: "/made/out" }] };
  const places = await createJobDirectories(join(directory, "7"), { job, ...files });
  await writeFile(places.inputs[0]!.path, `#!/bin/sh\n${script}`, { mode: 0o700 });
  const { signal } = new AbortController();
  return { ...places, ...(await new LocalRunner({ confinement }).run({ job, ...places, signal })) };
}

describe("a job with its files at a mount point [needs: root]", function () {
  this.timeout(60_000);

  const ways = { "as the worker": {}, "as a user": { user }, "in a view": { user, view } };
  for (const [way, confinement] of Object.entries(ways)) {
    it(`sees only its own files there, hidden from other processes, ${way}`, () =>
      withTempDir(async (directory) => {
        const point = join(directory, "mnt");
        await mkdir(join(point, "other"), { recursive: true });
        const ran = await run(directory, 'echo "$PWD" "$1" ../* > "$1"', confinement);
        assert.equal(ran.exitCode, 0, ran.stderrTail);
        assert.equal(
          await readFile(ran.outputs[0]!.path, "utf8"),
          `${point}/data ${point}/made/out ../data ../made\n`,
        );
        assert.deepEqual(await readdir(point), ["other"]);
      }));
  }

  for (const [status, deed] of ["read", "remove"].entries()) {
    it(`cannot make the worker ${deed} a file through a symbolic link`, () =>
      withTempDir(async (directory) => {
        await writeFile(join(directory, "out"), "secret");
        const script = `rmdir \${1%/*} && ln -s ${directory} \${1%/*} || exit 9; exit ${status}`;
        for (const hasMount of [true, false]) {
          const running = run(directory, script, { user, view }, hasMount);
          if (status === 0) await assert.rejects(running, /its path contains a symbolic link/);
          else assert.equal((await running).exitCode, status);
          assert.equal(await readFile(join(directory, "out"), "utf8"), "secret");
          await rm(join(directory, "7"), { recursive: true });
        }
      }));
  }
});

describe("the staging path of a job's file", () => {
  it("stays in the job's tree, whatever the recorded path", () =>
    withTempDir(async (root) => {
      const outputs = [{ path: "/../a" }, { path: "./b/../../c" }, { path: "/\xff/d" }];
      const places = await createJobDirectories(root, {
        job: shellJob("true"),
        inputs: [],
        outputs,
      });
      const paths = places.outputs.map(({ path }) => path.slice(root.length));
      assert.match(paths.join(" "), /^\/tree\/a \/tree\/c \/tree\/file-\w+\/d$/);
    }));
});
