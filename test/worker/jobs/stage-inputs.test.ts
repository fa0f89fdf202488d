import assert from "node:assert/strict";
import { chmod } from "node:fs/promises";
import { join } from "node:path";
import { atMountPoint } from "../../../src/client/lineage/lineages.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { LocalRunner } from "../../../src/lineage/local-runner.ts";
import type { FileLayout } from "../../../src/rpc/protocol/types/layouts.ts";
import { OutputDirectory } from "../../../src/worker/jobs/output-files.ts";
import { stageInputs } from "../../../src/worker/jobs/stage-inputs.ts";
import { createJobDirectories } from "../../../src/worker/jobs/staging-paths.ts";
import { runInTree } from "../../../src/worker/jobs/traced-job.ts";
import { shellJob } from "../../support/shell-job.ts";
import { withTempDir } from "../../support/temp-dir.ts";

const user = { uid: 15_001, gid: 15_002 };
const view = { paths: ["/usr", "/bin", "/sbin", "/lib", "/lib64", "/etc"], network: false };
const runner = new LocalRunner({ confinement: { user, view } });
const { signal } = new AbortController();

const declared = [
  { path: "/raw/", kind: "directory", layout: undefined },
  { path: "/raw/*.csv", kind: "glob", layout: undefined },
] as const;
const matched = ["/raw/b.csv/1", "/raw/b.csv/2", "/raw/a.csv"];
const selected = [[...matched, "/raw/\xff"], matched];

const noDataSet = () => assert.fail("no input is in a data set");
/** Every file contains one "x". */
const sources = {
  signal,
  requireSpace: () => Promise.resolve(),
  async *readFile() {
    yield Buffer.from("x");
  },
  mounts: { get: () => assert.fail("no input is an old version") },
  generations: { with: noDataSet, read: noDataSet },
  readRange: () => assert.fail("no input is large"),
  onFailure: () => assert.fail("no input is large"),
  mountProblem: undefined,
  logger: silentLogger,
  leader: {
    inputPage() {
      const layout = { status: { size: 1 } } as FileLayout;
      const files = selected.flatMap((all, input) => all.map((path) => ({ input, path, layout })));
      return Promise.resolve({ files, last: true });
    },
  },
};

for (const hasMount of [false, true]) {
  /** Runs a script with the glob's matches as arguments. Returns its stdout and output paths. */
  const run = (script: string) =>
    withTempDir(async (directory) => {
      await chmod(directory, 0o711);
      const mount = hasMount ? atMountPoint(join(directory, "mnt")) : {};
      const job = { ...shellJob(""), argv: [script, "{in:1}"], shell: true, ...mount };
      const recorded = {
        job: { ...job, captureStdout: false },
        inputs: declared,
        outputs: [{ path: "/parts/", kind: "directory" } as const],
      };
      const places = await createJobDirectories(join(directory, "7"), recorded);
      const unstaged = { ...places, job: recorded.job, signal };
      const attempt = { ...unstaged, ...(await stageInputs(declared, unstaged, sources)) };
      const owner = { ...user, groups: [], isAdmin: false };
      const options = { runner, owner, hasChecksums: false, existsInNamespace: async () => false };
      const ran = await (hasMount ? runInTree(attempt, options) : runner.run(attempt));
      assert.equal(ran.exitCode, 0, ran.stderrTail);
      const entries = await (await OutputDirectory.at(places.outputs[0]!.path, user)).list(signal);
      return { stdout: ran.stdoutTail, paths: entries.map(({ path }) => path) };
    });

  describe(`a sandboxed job ${hasMount ? "with" : "without"} a mount point [needs: root]`, function () {
    this.timeout(60_000);

    it("copies a directory input to a directory output", async () => {
      const { paths } = await run('cp -r "$WEIR_IN_0"/* "$WEIR_OUT_0"');
      assert.deepEqual(paths, ["a.csv", "b.csv", "b.csv/1", "b.csv/2", "\xff"]);
    });

    it("gets a glob as matches in its arguments and as a pattern in its environment", async () => {
      const { stdout } = await run('basename -a "$@" "$WEIR_IN_1" $WEIR_IN_1; cat "$1"');
      assert.equal(stdout, "a.csv\nb.csv\n*.csv\na.csv\nb.csv\nx");
    });

    it("sees a fixed time on all input files and directories", async () => {
      const { stdout } = await run('find "$WEIR_IN_0" -printf "%TY\\n" | sort -u');
      assert.equal(stdout, "2000\n");
    });

    it("may recreate its output directory, but not as a link", async () => {
      const removal = 'rmdir "$WEIR_OUT_0" &&';
      assert.deepEqual((await run(`${removal} mkdir -p "$WEIR_OUT_0/new"`)).paths, ["new"]);
      await assert.rejects(run(`${removal} ln -s /etc "$WEIR_OUT_0"`), /other than a directory/);
    });
  });
}
