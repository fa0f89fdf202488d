import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { chmod, mkdtemp, readdir, rename, rm, symlink } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join, relative } from "node:path";
import { text } from "node:stream/consumers";
import { WeirClient } from "../../../src/client/client.ts";
import { withLocalCode } from "../../../src/client/lineage/code-snapshots/snapshot.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import type { LineageJob } from "../../../src/api/schemas/lineage.ts";
import type { ReproResult } from "../../../src/api/schemas/repro.ts";
import type { LineageId } from "../../../src/lib/ids.ts";
import { type ControlledProcess, LocalCluster } from "../../support/local-cluster.ts";
import { writeFiles } from "../../support/local-files.ts";
import { shellJob } from "../../support/shell-job.ts";
import { weirIn } from "../support/weir-command.ts";

describe("a job's code", function () {
  this.timeout(60_000);
  let cluster: LocalCluster, client: WeirClient, project: string;
  const read = (path: string) => text(client.readFile(path));
  /** Runs `weir run` with space-separated `words`, followed by `rest`. */
  async function run(cwd: string, words: string, ...rest: string[]) {
    const common = ["run", "-c", cluster.configPath, "--json", "--attempts=1", "--checkpoint=lazy"];
    const { stdout, stderr } = await weirIn({ cwd }, [...common, ...words.split(" "), ...rest]);
    assert.equal(stderr, "");
    return JSON.parse(stdout) as LineageJob & { id: LineageId };
  }

  before(async () => {
    const directory = await mkdtemp(join(tmpdir(), "weir-job-code-"));
    await chmod(directory, 0o755);
    project = join(directory, "my project");
    await writeFiles(project, { "main.sh": "#!/bin/sh\n. ./lib.sh", "lib.sh": "echo one" });
    const overrides = { master: { workerTimeoutMs: 3000 } };
    cluster = await LocalCluster.start({ directory, masters: 1, workers: 1, overrides });
    client = await WeirClient.connect({
      config: cluster.config,
      logger: silentLogger,
      name: "test",
    });
    await client.setAttributes("/", { mode: 0o1777 });
    await client.writeFile("/in", Buffer.from("b\na\n"));
  });
  after(async () => {
    await client.close();
    await cluster.close();
    await rm(cluster.directory, { recursive: true, force: true });
  });

  it("is used by recovery after an edit, until the command is repeated", async () => {
    const again = () => run(project, "--out /new/parent/o --stdout --", join(project, "main.sh"));
    const { id } = await again();
    assert.equal((await again()).id, id);
    await writeFiles(project, { "lib.sh": "echo two" });
    await cluster.replaceWorkers();
    assert.equal(await read("/new/parent/o"), "one\n");
    const { attempts } = await client.lineages.get(id);
    assert.equal(attempts.filter(({ exitCode }) => exitCode === 0).length, 2);
    await again();
    assert.equal(await read("/new/parent/o"), "two\n");
  });

  it("stays up to date when its project moves, and is followed there", async () => {
    const [old, moved] = [join(cluster.directory, "old"), join(cluster.directory, "a/new")];
    const pipeline = (root: string, data = root) => `
defaults: { stdout: true, checkpoint: lazy }
jobs:
  relative: { out: /m/relative, run: sh ../lib/name.sh }
  absolute: { out: /m/absolute, run: [sh, ${root}/jobs/own.sh] }
  venv: { out: /m/venv, run: [.venv/bin/tool] }
  data: { out: /m/data, run: echo ${data}/jobs/data }`;
    await writeFiles(old, {
      "lib/name.sh": 'basename "$(dirname "$PWD")"',
      "jobs/own.sh": "echo own",
      "jobs/.venv/pyvenv.cfg": "",
      "jobs/.venv/bin/tool": "#!/bin/sh\necho tool",
      "jobs/p.yaml": pipeline(old),
    });
    await chmod(join(old, "jobs/.venv/bin/tool"), 0o755);
    const repro = async (root: string, ...words: string[]) => {
      const args = ["repro", "/m", "-c", cluster.configPath, "--json", ...words];
      const { stdout, stderr } = await weirIn({ cwd: join(root, "jobs") }, args);
      assert.equal(stderr, "");
      const steps = JSON.parse(stdout) as ReproResult["steps"];
      return steps.flatMap(({ name, result }) =>
        result === "unchanged" ? [] : `${name} ${result}`,
      );
    };
    assert.equal((await repro(old, "--file=p.yaml")).length, 4);
    const first = await client.jobs.resolve("relative");
    await writeFiles(cluster.directory, { "a/other": "" });
    await rename(old, moved);
    await writeFiles(moved, { "jobs/p.yaml": pipeline(moved) });
    // Only a path that is not code is a real part of the command.
    assert.deepEqual(await repro(moved, "--file=p.yaml"), ["data ran"]);

    await cluster.replaceWorkers();
    const outputs = ["relative", "absolute", "venv"].map((name) => read(`/m/${name}`));
    assert.deepEqual(await Promise.all(outputs), ["old\n", "own\n", "tool\n"]);

    await writeFiles(moved, { "lib/name.sh": "echo edited" });
    assert.deepEqual(await repro(moved), ["relative ran"]);
    assert.equal(await read("/m/relative"), "edited\n");
    assert.notEqual(await client.jobs.resolve("relative"), first);

    await rename(moved, old);
    await writeFiles(old, { "jobs/own.sh": "echo two", "jobs/p.yaml": pipeline(old, moved) });
    assert.deepEqual(await repro(old, "--file=p.yaml"), ["absolute ran"]);
    const diff = await weirIn({ cwd: old }, [
      "lineage",
      "diff",
      "absolute",
      "-c",
      cluster.configPath,
    ]);
    assert.match(diff.stdout, /^-echo own\n.*\n\+echo two$/m);
    await writeFiles(old, { "jobs/own.sh": "echo own" });
    assert.deepEqual(await repro(old), ["absolute reused"]);
  });

  describe("in the sandbox [needs: root] [needs: programs]", () => {
    let count = 0;
    async function runAs(uid: number, command: string, venv: string) {
      const { lineages } = client.as({ uid, gid: uid, groups: [] });
      const local = { cwd: project, env: { VIRTUAL_ENV: join(project, venv) } };
      const job = await withLocalCode(shellJob(command, { attempts: 1 }), local);
      const output = `/sandbox-${count++}`;
      await lineages.run(await lineages.record({ inputs: [], outputs: [output], job }));
      return read(output);
    }
    before(async () => {
      execFileSync("/usr/bin/python3", ["-m", "venv", "--without-pip", join(project, "venv")]);
      const [version] = await readdir(join(project, "venv/lib"));
      await writeFiles(project, {
        [`venv/lib/${version}/site-packages/installed.py`]: "x = 1",
        "main.py": "import installed, sibling\nopen('scratch', 'w')\nprint(installed.x, sibling.x)",
        "sibling.py": "x = 2",
        "home/bin/python": "",
        "closed/venv/bin/python": "",
        "closed/venv/pyvenv.cfg": "",
      });
      await symlink("venv", join(project, "link"));
      await chmod(join(project, "closed"), 0o700);
      execFileSync("chown", ["-R", "15001", "venv", "home", "closed/venv"], { cwd: project });
    });

    it("runs with its sibling modules and a read-only view of its owner's environment", async () => {
      assert.equal(await runAs(15_001, "python main.py", "venv"), "1 2\n");
      await assert.rejects(runAs(15_001, 'touch "$VIRTUAL_ENV/x"', "venv"), /Read-only/);
    });

    it("cannot use its environment to see other directories", async () => {
      const list = 'ls "$VIRTUAL_ENV"';
      await assert.rejects(runAs(15_002, list, "venv"), /No such file/);
      await assert.rejects(runAs(15_001, list, "closed/venv"), /No such file/);
      for (const path of ["home", "link"]) {
        await assert.rejects(runAs(15_001, list, path), /is not a Python environment of user/);
      }
    });
  });

  describe("with a mount [needs: fuse] [needs: root] [needs: programs]", () => {
    let daemon: ControlledProcess, point: string, mnt: string;
    before(async () => {
      daemon = cluster.process("fuse", "fuse", []);
      daemon.start();
      await daemon.ready();
      point = cluster.config.fuse.mountPoint;
      mnt = relative(project, point);
    });
    after(() => daemon.stop());

    it("may name mount paths in arguments, shell commands and scripts", async () => {
      const files = (output: string) => `--in ${mnt}/in --out ${mnt}/${output}`;
      const job = await run(project, `${files("a/o")} -- sort --output=${mnt}/a/o ${point}/in`);
      assert.deepEqual(
        [job.argv, job.mountPoint],
        [["sort", "--output={out:0}", "{in:0}"], undefined],
      );
      await run(project, `${files("b/")} --shell`, `sort ${mnt}/in > ${mnt}/b/o`);
      await writeFiles(project, { "fixed.sh": `sort ${point}/in > ${mnt}/c/o` });
      await run(project, `${files("c/o")} sh fixed.sh`);
      await writeFiles(point, { "d/here.sh": 'sort "$1" > "$2"' });
      await run(join(point, "d"), "--in ../in --out o sh here.sh ../in o");
      for (const name of "abcd") assert.equal(await read(`/${name}/o`), "a\nb\n");
    });

    it("is traced with whole directories, and follows new files when repeated", async () => {
      await writeFiles(point, { "t/raw/1": "1\n", "t/raw/2": "2\n" });
      await writeFiles(project, {
        "split.sh": `mkdir ${mnt}/t/parts; cat ${mnt}/t/raw/* | split -l1 - ${mnt}/t/parts/`,
      });
      const again = () => run(project, "--trace sh split.sh");
      const { id, inputs, outputs } = await again();
      assert.deepEqual(
        [...inputs, ...outputs].map(({ path, kind }) => `${kind} ${path}`),
        ["directory /t/raw", "directory /t/parts"],
      );
      assert.deepEqual(await readdir(join(point, "t")), ["parts", "raw"]);
      assert.equal((await again()).id, id);
      await writeFiles(point, { "t/raw/3": "3\n" });
      await again();
      assert.equal(await read("/t/parts/ac"), "3\n");
    });
  });
});
