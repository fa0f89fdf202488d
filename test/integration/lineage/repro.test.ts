import assert from "node:assert/strict";
import { readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import type { LineageJob, ManifestPage, SubmittedJob } from "../../../src/api/schemas/lineage.ts";
import type { LineageStatus, ReproResult } from "../../../src/api/schemas/repro.ts";
import { AdminApi } from "../../gateway/http/routes/admin-api.ts";
import { eventually } from "../../support/eventually.ts";
import { weir, weirJson } from "../support/weir-command.ts";

const pipeline = `
params: { top: 2, sets: [a, b] }
jobs:
  top: { in: /sorted, out: /top, run: 'cat "$WEIR_IN_0"/*/all | head -n \${params.top}', stdout: true }
  sort:
    foreach: \${params.sets}
    in: /raw/\${item}*.txt
    out: /sorted/\${item}/
    run: [sh, sort.sh]
    attempts: 1
`;
const script = 'sort -u $WEIR_IN_0 > "$WEIR_OUT_0/all"\n';

describe("Incremental runs", function () {
  this.timeout(120_000);
  const api = new AdminApi({ workers: 1, overrides: { master: { workerTimeoutMs: 3000 } } });
  const local = (name: string) => join(api.cluster.directory, name);
  const put = (path: string, content: string) => api.client.writeFile(path, Buffer.from(content));
  const read = (path: string) => text(api.client.readFile(path));
  const cli = (...args: string[]) => weir(api.cluster.configPath, ...args);
  const json = <T>(...args: string[]) => weirJson<T>(api.cluster.configPath, ...args);
  const stale = async (...args: string[]) =>
    (await json<LineageStatus["jobs"]>("repro", "--dry-run", ...args))
      .flatMap(({ name, reasons }) => reasons.map(({ message }) => `${name}: ${message}`))
      .sort();
  const repro = async (...args: string[]) =>
    (await json<ReproResult["steps"]>("repro", ...args))
      .flatMap(({ name = "", result }) => (result === "ran" ? name : []))
      .sort();
  const submit = (job: object, token?: string) =>
    api.ok<SubmittedJob>("POST /lineage/jobs", { shell: true, captureStdout: true, ...job }, token);

  before(async () => {
    await api.client.mkdir("/raw");
    await put("/raw/a1.txt", "3\n2\n");
    await put("/raw/b1.txt", "9\n");
    await writeFile(local("p.yaml"), pipeline);
    await writeFile(local("sort.sh"), script);
    await json("lineage", "apply", local("p.yaml"), "--run");
  });

  it("run nothing while nothing has changed", async () => {
    assert.equal(await read("/top"), "2\n3\n");
    assert.equal((await cli("repro", "--dry-run")).stdout, "0 jobs stale, 3 up to date\n");
    assert.deepEqual(await repro("--file", local("p.yaml")), []);
  });

  it("run only the jobs that a new glob match affects", async () => {
    await put("/raw/a2.txt", "1\n");
    assert.deepEqual(await stale(), [
      'sort@a: new input "/raw/a2.txt" in "/raw/a*.txt"',
      'top: stale upstream job "sort@a"',
    ]);
    assert.deepEqual(await repro("/sorted/b"), []);
    assert.deepEqual(await repro("/top"), ["sort@a", "top"]);
    assert.equal(await read("/top"), "1\n2\n");
  });

  it("stop where an output comes out unchanged", async () => {
    await put("/raw/a2.txt", "1\n1\n");
    assert.deepEqual(await repro(), ["sort@a"]);
    assert.deepEqual(await stale(), []);
  });

  it("restore a deleted part of an output", async () => {
    await api.client.remove("/sorted/b/all");
    assert.deepEqual(await stale("--job", "sort@b"), ['sort@b: missing output "/sorted/b/all"']);
    assert.deepEqual(await repro("/top"), ["sort@b"]);
  });

  it("keep the outputs if edited code fails, and need no run after the edit is undone", async () => {
    await writeFile(local("sort.sh"), "echo broken >&2; exit 1");
    assert.deepEqual(await stale("/sorted/a"), [`sort@a: changed code "${local("sort.sh")}"`]);
    assert.deepEqual(await stale("--recorded-code"), []);
    assert.match((await cli("repro")).stderr, /job "sort@." \(and 1 more\).*broken/s);
    assert.match((await cli("lineage", "logs", "sort@a")).stdout, /broken/);
    assert.equal(await read("/sorted/a/all"), "1\n2\n3\n");
    await writeFile(local("sort.sh"), script);
    assert.deepEqual([await repro(), await stale()], [[], []]);
  });

  it("follow changed parameters, before and after they are applied", async () => {
    const changed = [local("p.yaml"), "--param", "top=5"];
    assert.deepEqual(await stale("--file", ...changed), ["top: changed command"]);
    await json("lineage", "apply", ...changed);
    assert.deepEqual(await stale(), ["top: changed command"]);
    await put("/raw/c1.txt", "x\n");
    await put("/raw/b1.txt", "8\n");
    await json("lineage", "apply", ...changed, "--param", "sets=a,b,c", "--run");
    assert.equal(await read("/top"), "1\n2\n3\n8\nx\n");
    assert.deepEqual(await stale(), []);
  });

  it("never overwrite an output that a user has edited", async () => {
    await put("/top", "mine");
    assert.deepEqual(await stale(), ['top: changed output "/top"']);
    assert.match((await cli("repro")).stderr, /"\/top"/);
    assert.equal(await read("/top"), "mine");
    await api.client.remove("/top");
    assert.deepEqual(await repro(), ["top"]);
  });

  it("agree when they are started concurrently", async () => {
    await put("/raw/a2.txt", "0\n");
    await Promise.all([1, 2, 3].map(() => api.client.jobs.repro()));
    assert.deepEqual([await read("/top"), await stale()], ["0\n2\n3\n8\nx\n", []]);
  });

  it("settle if a job writes into the directory that its parent reads", async () => {
    await api.client.mkdir("/loop");
    await put("/loop/in", "1\n");
    await submit({
      name: "up",
      argv: ['sort -u "$WEIR_IN_0"/*'],
      inputs: ["/loop"],
      outputs: ["/up"],
    });
    await submit({
      name: "down",
      argv: ['cat "$WEIR_IN_0"'],
      inputs: ["/up"],
      outputs: ["/loop/out"],
    });
    assert.deepEqual(await repro(), ["down", "up"]);
    await put("/loop/in", "1\n1\n");
    assert.deepEqual(await repro(), ["up"]);
    await put("/loop/in", "2\n");
    assert.deepEqual(await repro(), ["down", "up"]);
    assert.deepEqual([await read("/loop/out"), await stale()], ["2\n", []]);
  });

  it("apply a new name, label or timeout without running the job", async () => {
    const job = { name: "before", argv: ["date +%N"], outputs: ["/labelled"] };
    const { id } = await submit(job);
    await repro("/labelled");
    const changed = { ...job, name: "after", labels: { team: "a" }, timeoutMs: 99_000 };
    assert.equal((await submit(changed)).action, "updated");
    assert.equal((await submit(changed)).action, "unchanged");
    assert.deepEqual(await repro("/labelled"), []);
    const record = await api.client.lineages.get(await api.client.jobs.resolve("after"));
    assert.deepEqual(
      [record.id, record.job.labels?.["team"], record.job.timeoutMs],
      [id, "a", 99_000],
    );
    await api.fails("404 NotFound", "GET /lineage/jobs/before");
  });

  it("keep the settings of the published version when its update fails", async () => {
    const { jobs, lineages } = api.client;
    await submit({ name: "slow", argv: ["echo 1"], outputs: ["/slow"] });
    await jobs.repro({ path: "/slow" });
    const { id, job } = await lineages.get(await jobs.resolve("slow"));
    const update = (change: object) =>
      jobs.repro({ definitions: [{ inputs: [], outputs: ["/slow"], job: { ...job, ...change } }] });
    await update({ timeoutMs: 99_000 });
    await assert.rejects(update({ argv: ["false"], timeoutMs: 50_000, attempts: 1 }), {
      code: "JobFailed",
    });
    assert.equal((await lineages.get(id)).job.timeoutMs, 99_000);
    await lineages.delete(await jobs.resolve("slow"));
  });

  it("take code from REST requests, never from the gateway's disk", async () => {
    const code = (content: string) => [{ path: local("sort.sh"), content: btoa(content) }];
    const job = {
      name: "a/ü",
      argv: ["sh sort.sh"],
      workingDirectory: local(""),
      outputs: ["/rest"],
      code: code("echo 1"),
    };
    const url = `/lineage/jobs/${encodeURIComponent(job.name)}`;
    assert.equal((await submit(job)).action, "recorded");
    await api.ok(`POST ${url}/run`);
    assert.equal((await submit(job)).action, "unchanged");
    assert.equal(
      (await api.ok<LineageStatus>("GET /lineage/status?path=/rest")).jobs[0]!.stale,
      false,
    );

    const edit = {
      job: job.name,
      code: code(`until [ -e ${local("go")} ]; do sleep 0.1; done; echo 2`),
    };
    assert.equal(
      (await api.ok<ReproResult>("POST /lineage/repro?waitMs=1000", edit)).finished,
      false,
    );
    const pending = await api.ok<LineageJob>(`GET ${url}`);
    assert.equal(await read("/rest"), "1\n");
    await writeFile(local("go"), "");
    const { steps } = await api.ok<ReproResult>("POST /lineage/repro", edit);
    assert.deepEqual([steps[0]!.id, await read("/rest")], [pending.id, "2\n"]);
  });

  it("neither run another user's job nor read the files that it names", async () => {
    await api.client.mkdir("/shared", { mode: 0o777 });
    const code = [{ path: local("sort.sh"), content: "" }];
    const { id } = await submit(
      { name: "top", argv: ["id"], outputs: ["/shared/id"], code },
      api.user,
    );
    const [step] = await json<ReproResult["steps"]>("repro", "/shared");
    assert.deepEqual([step!.id, step!.result], [id, "skipped"]);
    const { jobs } = await api.ok<LineageStatus>("GET /lineage/status", undefined, api.user);
    assert.deepEqual(
      jobs.map((job) => [job.id, job.own]),
      [[id, true]],
    );
    await api.fails("404 NotFound", "GET /lineage/jobs/up", undefined, api.user);
  });

  it("update the readers of a differing rerun once it is accepted", async () => {
    await writeFile(local("seed"), "old");
    const argv = [`cp ${local("seed")} "$WEIR_OUT_0"`];
    await submit({
      name: "random",
      argv,
      outputs: ["/random/"],
      captureStdout: false,
      checkpoint: "lazy",
    });
    await submit({
      name: "reader",
      argv: ['cat "$WEIR_IN_0"/*'],
      inputs: ["/random"],
      outputs: ["/copy"],
    });
    await repro("/copy");
    await writeFile(local("seed"), "newer");
    await api.cluster.replaceWorkers();
    const isLost = async () => (await api.client.lineages.plan("/random")).length > 0;
    await eventually("the loss", isLost);
    assert.match((await cli("lineage", "recover", "/random")).stderr, /weir lineage accept/);
    const { files } = await api.ok<ManifestPage>("GET /lineage/jobs/random/manifest?diverged=true");
    assert.deepEqual(
      files.map(({ path, size }) => [path, size]),
      [["/random/seed", 5]],
    );
    await json("lineage", "show", "random", "--diverged", "--save", local("saved"));
    assert.equal(await readFile(local("saved/random/seed"), "utf8"), "newer");
    await json("lineage", "accept", "random");
    assert.deepEqual([await repro("/copy"), await read("/copy")], [["reader"], "newer"]);
  });
});
