import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { globSync } from "node:fs";
import { mkdir, rename, rm, utimes, writeFile } from "node:fs/promises";
import { dirname, join } from "node:path";
import { text } from "node:stream/consumers";
import type { LineageGraph, WorkerImpact } from "../../../src/api/schemas/lineage.ts";
import type { LineageStatus } from "../../../src/api/schemas/repro.ts";
import { AdminApi } from "../../gateway/http/routes/admin-api.ts";
import { eventually } from "../../support/eventually.ts";
import { shellJob } from "../../support/shell-job.ts";
import { weir, weirIn } from "../support/weir-command.ts";

describe('"Up to date"', function () {
  this.timeout(120_000);
  // Without periodic syncs, only the commands under test can notice changes in the UFS.
  const master = { workerTimeoutMs: 3000, syncIntervalMs: -1 };
  const api = new AdminApi({ workers: 1, overrides: { master } });
  const local = (path: string) => join(api.cluster.directory, path);
  const cli = (...args: string[]) => weir(api.cluster.configPath, ...args);
  const put = (path: string, content: string) => api.client.writeFile(path, Buffer.from(content));
  const read = (path: string) => text(api.client.readFile(path));
  /** Replaces a local file. The directory `store` is the UFS of /store. */
  const putOutside = async (path: string, content: string) => {
    await mkdir(dirname(local(path)), { recursive: true });
    await writeFile(local("next"), content);
    await rename(local("next"), local(path));
  };
  const run = async (name: string, inputs: string[], script = "cat $(find $WEIR_IN_0 -type f)") => {
    const job = shellJob(script, { checkpoint: "lazy" });
    return (await api.client.jobs.run({ name, inputs, outputs: [`/${name}`], job })).id;
  };
  const reasons = async (name: string) =>
    (await api.client.jobs.status({ path: `/${name}` })).flatMap((job) =>
      job.reasons.map(({ message }) => message),
    );
  const loseOutputs = async (path: string) => {
    await api.cluster.replaceWorkers();
    await eventually("the loss", async () => (await api.client.lineages.plan(path)).length > 0);
  };

  before(async () => {
    await mkdir(local("store"));
    await api.client.mounts.add("/store", `file://${local("store")}`);
  });

  for (const [kind, suffix] of Object.entries({ file: "/a", directory: "", glob: "/a*" })) {
    it(`follows the content of a ${kind} input, in Weir and in the UFS`, async () => {
      const file = `/store/${kind}/a`;
      await putOutside(file, "one");
      await run(kind, [`/store/${kind}${suffix}`]);
      await putOutside(file, "one");
      assert.deepEqual(await reasons(kind), []);
      await putOutside(file, "two");
      assert.deepEqual(await reasons(kind), [`changed input "${file}"`]);
      await api.client.jobs.repro({ path: `/${kind}` });
      assert.equal(await read(`/${kind}`), "two");
      await put(file, "two");
      assert.deepEqual(await reasons(kind), []);
      await api.client.remove(file);
      await put(file, "two");
      assert.deepEqual(await reasons(kind), []);
      await put(file, "six");
      assert.deepEqual(await reasons(kind), [`changed input "${file}"`]);
    });
  }

  it("starts a new job from what the UFS has now", async () => {
    await putOutside("/store/new/a", "old");
    await run("new0", ["/store/new"]);
    await putOutside("/store/new/a", "new");
    await run("new1", ["/store/new/a"]);
    await putOutside("/store/new/a", "newer");
    await run("new2", ["/store/new"]);
    assert.deepEqual([await read("/new1"), await read("/new2")], ["new", "newer"]);
  });

  it("notices files that were added or removed in the UFS", async () => {
    await putOutside("/store/set/a", "a");
    await run("set", ["/store/set"]);
    await putOutside("/store/set/b", "b");
    await rm(local("/store/set/a"));
    assert.deepEqual(await reasons("set"), [
      'missing input "/store/set/a"',
      'new input "/store/set/b" in "/store/set"',
    ]);
  });

  it("lets lost outputs be recovered from inputs that were written again", async () => {
    await api.client.mkdir("/store/again");
    const paths = ["synced", "unnoticed", "recreated", "other"].map(
      (each) => `/store/again/${each}`,
    );
    for (const path of paths) await put(path, "same");
    for (const [i, path] of paths.entries()) await run(`r${i}`, [i === 1 ? `${path}*` : path]);
    await loseOutputs("/r0");
    await putOutside(paths[0]!, "same");
    await rm(local(paths[2]!));
    await cli("fs", "sync", "/store/again");
    await putOutside(paths[2]!, "same");
    assert.deepEqual([await read("/r0"), await read("/r2")], ["same", "same"]);
    await putOutside(paths[1]!, "same");
    assert.equal(await read("/r1"), "same");
    await putOutside(paths[3]!, "diff");
    await assert.rejects(read("/r3"), { code: "Lost" });
  });

  it("shows one state in the CLI and the REST API", async () => {
    await put("/source", "1");
    await run("shown", ["/source"]);
    await put("/source", "2");
    const { jobs } = await api.ok<LineageStatus>("GET /lineage/status?job=shown");
    assert.equal(jobs[0]!.state, "stale");
    assert.match((await cli("lineage", "ls")).stdout, /shown +stale/);
    assert.match((await cli("lineage", "show", "shown")).stdout, /state:? +stale/);
    assert.match((await cli("lineage", "graph", "/shown")).stdout, / stale /);
  });

  it("does not promise the recovery of a job that has diverged", async () => {
    const script = 'echo same > "$WEIR_OUT_1"; date +%N';
    const job = shellJob(script, { checkpoint: "lazy" });
    await api.client.jobs.run({ name: "dice", inputs: [], outputs: ["/dice", "/steady"], job });
    await loseOutputs("/dice");
    await assert.rejects(api.client.lineages.recover("/dice"), /weir lineage accept/);
    const { nodes } = await api.ok<LineageGraph>("GET /lineage/graph?job=dice");
    assert.equal(nodes[0]!.state, "diverged");
    assert.match((await cli("lineage", "ls")).stdout, /dice +diverged/);
    const impact = await api.ok<WorkerImpact>(`GET /workers/${nodes[0]!.worker!}/impact`);
    assert.ok(impact.lost.examples.some(({ path }) => path === "/steady"));
    assert.ok(!impact.jobs.some(({ name }) => name === "dice"));
  });

  describe("with modules from outside the snapshot [needs: venv]", () => {
    const module = () => local("library/hidden/value.py");
    /** Keeps the mtime, as edits within one second do. Python then trusts its old bytecode. */
    const edit = async (value: string) => {
      await putOutside("/library/hidden/value.py", `print("${value}")\n`);
      await utimes(module(), 1e9, 1e9);
    };
    const runPython = (name: string, script: string, ...options: string[]) =>
      weirIn({}, [
        ...["run", "--config", api.cluster.configPath, "--name", name, "--out", `/${name}`],
        ...["--stdout", ...options, "--", local("venv/bin/python"), "-c", script],
      ]);
    const newest = async (name: string) =>
      api.client.lineages.get(await api.client.jobs.resolve(name));

    before(async () => {
      await mkdir(local("library/hidden"), { recursive: true });
      execFileSync("python3", ["-m", "venv", "--without-pip", local("venv")]);
      // This is what `pip install -e` leaves.
      const [site] = globSync(local("venv/lib/python*/site-packages"));
      await writeFile(join(site!, "__editable__.hidden-1.pth"), `${local("library")}\n`);
    });

    it("ends with an edit, and reuses only the run with the same modules", async () => {
      const runIt = async () => {
        const { status, stderr } = await runPython("imports", "__import__('hidden.value')");
        assert.deepEqual([status, stderr.includes("warning")], [0, false], stderr);
        return [await read("/imports"), (await newest("imports")).history?.source];
      };
      await edit("one");
      assert.deepEqual(await runIt(), ["one\n", undefined]);
      const { id: first } = await newest("imports");
      await edit("one");
      await putOutside("/library/hidden/unused.py", "");
      assert.deepEqual(await reasons("imports"), []);
      await edit("two");
      assert.deepEqual(await reasons("imports"), [`changed code "${module()}"`]);
      assert.deepEqual(await runIt(), ["two\n", undefined]);
      await edit("one");
      assert.deepEqual(await runIt(), ["one\n", first]);
      assert.deepEqual(await reasons("imports"), []);
      await edit("three");
      assert.equal((await cli("repro", "/imports")).status, 0);
      assert.equal(await read("/imports"), "three\n");
      await rm(module());
      assert.deepEqual(await reasons("imports"), [`changed code "${module()}"`]);
    });

    it("ends with an edit if Python ignores its environment", async () => {
      const python = local("venv/bin/python");
      await edit("one");
      await run("isolated", [], `${python} -Ic 'import hidden.value'`);
      await run("unseen", [], `true; ${python} -u -E -c 'import hidden.value'`);
      assert.deepEqual([await read("/isolated"), await reasons("isolated")], ["one\n", []]);
      await edit("two");
      assert.deepEqual(await reasons("isolated"), [`changed code "${module()}"`]);
      assert.match((await reasons("unseen")).join(), /cannot be checked/);
    });

    it("ends with an edit during the run, whatever command has started Python", async () => {
      await edit("one");
      const python = `${local("venv")}/bin/p?thon -c 'import hidden.value, os; os._exit(0)'`;
      await run("during", [], `${python}; echo "# edited" >> ${module()}`);
      assert.deepEqual(await reasons("during"), [`changed code "${module()}"`]);
    });

    it("resumes only a checkpoint that was made with the same modules", async () => {
      const script = [
        "import hidden.value, os",
        "os.chdir(os.environ['WEIR_CHECKPOINT_DIR'])",
        "count = len(os.listdir()) + 1",
        "open(str(count), 'w').close()",
        "raise SystemExit(f'attempt {count}')",
      ].join("\n");
      const attempt = async () => (await runPython("resumed", script, "--resumable")).stderr;
      await edit("one");
      await attempt();
      assert.match(await attempt(), /attempt 2/);
      await edit("two");
      assert.match(await attempt(), /made before ".*value.py" changed[^]*attempt 1/);
    });

    it("warns of one that the worker cannot read, and runs the user's sitecustomize", async () => {
      await edit("one");
      await putOutside("/custom/sitecustomize.py", 'print("customized")\n');
      const script = "import hidden.value as v, os; os.remove(v.__file__)";
      const { stderr } = await runPython("gone", script, "--env", `PYTHONPATH=${local("custom")}`);
      assert.match(stderr, new RegExp(`warning: job .* unnoticed: "${module()}"\\. `));
      assert.equal(await read("/gone"), "customized\none\n");
    });
  });
});
