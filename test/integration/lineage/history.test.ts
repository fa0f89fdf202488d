import assert from "node:assert/strict";
import { readdir, readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import type {
  CheckoutResult,
  LineageRun,
  LineageRuns,
  RunDiff,
} from "../../../src/api/schemas/history.ts";
import type { LineageStatus, ReproResult } from "../../../src/api/schemas/repro.ts";
import { AdminApi } from "../../gateway/http/routes/admin-api.ts";
import { eventually } from "../../support/eventually.ts";
import { shellJob } from "../../support/shell-job.ts";
import { weir, weirJson } from "../support/weir-command.ts";
import { MasterCluster } from "../support/master-cluster.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";

const pipeline = `
params: { n: 1, tally: unset }
defaults: { env: { TALLY: "\${params.tally}" } }
jobs:
  prepare:
    in: /p/raw
    out: /p/parts/
    run: 'echo prepare >> $TALLY; mkdir $WEIR_OUT_0/d; head -n \${params.n} $WEIR_IN_0 > $WEIR_OUT_0/d/a'
  train:
    in: /p/parts
    out: /p/model
    metrics: /p/metrics.json
    run: [sh, train.sh]
    deterministic: false
    keepRuns: 3
`;
const script = `echo train >> $TALLY
(cat $WEIR_IN_0/d/a; date +%N) > $WEIR_OUT_0
echo "{\\"test\\": {\\"lines\\": $(wc -l < $WEIR_IN_0/d/a)}}" > $WEIR_OUT_1
`;

describe("The history of jobs", function () {
  this.timeout(120_000);
  const api = new AdminApi({ workers: 1, overrides: { master: { workerTimeoutMs: 3000 } } });
  const local = (name: string) => join(api.cluster.directory, name);
  const put = (path: string, content: string) => api.client.writeFile(path, Buffer.from(content));
  const read = (path: string) => text(api.client.readFile(path));
  const cli = (...args: string[]) => weir(api.cluster.configPath, ...args);
  const json = <T>(...args: string[]) => weirJson<T>(api.cluster.configPath, ...args);
  const runs = async (job: string) =>
    (await api.ok<LineageRuns>(`GET /lineage/runs?job=${job}`)).runs;
  const tally = async () => (await readFile(local("tally"), "utf8")).split("\n").length - 1;
  const repro = async (n: number) => {
    const params = ["--param", `n=${n}`, "--param", `tally=${local("tally")}`];
    const steps = await json<ReproResult["steps"]>("repro", "--file", local("p.yaml"), ...params);
    return steps.map(({ result }) => result);
  };
  const stale = async () =>
    (await api.ok<LineageStatus>("GET /lineage/status?job=train")).jobs.flatMap(({ reasons }) =>
      reasons.map(({ message }) => message),
    );
  const untilWritten = () =>
    eventually("an empty write-back queue", async () =>
      (await api.client.mounts.all()).every(({ pendingOps }) => pendingOps === 0),
    );
  let first: { id: number; model: string };

  before(async () => {
    await api.client.mkdir("/p");
    await put("/p/raw", "a\nb\nc\nd\ne\nf\ng\n");
    await writeFile(local("p.yaml"), pipeline);
    await writeFile(local("train.sh"), script);
    await repro(1);
    first = { id: (await runs("train"))[0]!.id, model: await read("/p/model") };
  });

  it("runs each stage twice when a parameter changes and changes back", async () => {
    assert.deepEqual(
      [await repro(2), await repro(1)],
      [
        ["ran", "ran"],
        ["reused", "reused"],
      ],
    );
    assert.deepEqual([await tally(), await read("/p/model"), await stale()], [4, first.model, []]);
    assert.equal(await read("/p/parts/d/a"), "a\n");
  });

  it("reuses results when an input gets its earlier bytes back", async () => {
    const raw = await read("/p/raw");
    await put("/p/raw", "z\n");
    assert.deepEqual(await repro(1), ["ran", "ran"]);
    await put("/p/raw", raw);
    assert.deepEqual(await repro(1), ["reused", "reused"]);
  });

  it("lists the runs that computed a result, with parameters and metrics", async () => {
    const log = await json<LineageRun[]>("lineage", "log", "/p/model");
    assert.deepEqual(
      log.map(({ outputs, params, metrics }) => [outputs, params, metrics["test.lines"]]),
      [
        ["kept", { n: "1" }, 1],
        ["kept", { n: "2" }, 2],
        ["current", { n: "1" }, 1],
      ],
    );
    assert.ok(Math.abs(log[0]!.finishedAtMs - Date.now()) < 3_600_000);
    assert.match((await cli("lineage", "log", "train")).stdout, /RUN .*test\.lines +n\n/);
  });

  it("compares code, parameters, inputs and metrics", async () => {
    await writeFile(local("train.sh"), `${script}# edited\n`);
    await repro(3);
    const diff = await api.ok<RunDiff>(`GET /lineage/runs/${first.id}/diff`);
    assert.match(diff.code[0]!.patch!, /^\+# edited$/m);
    assert.deepEqual(diff.inputs, [{ path: "/p/parts", change: "modified" }]);
    assert.deepEqual(diff.metrics, [{ name: "test.lines", from: 1, to: 3 }]);
    assert.match((await cli("lineage", "diff", "prepare")).stdout, /params\.n +1 +3/);
  });

  it("checks out a tagged run with its permissions after all workers were wiped", async () => {
    const model = await read("/p/model");
    await api.client.setAttributes("/p/model", { mode: 0o600 });
    assert.equal((await json<LineageRun>("lineage", "tag", "train", "best")).outputs, "current");
    assert.deepEqual(await stale(), []);
    await api.client.remove("/p/model");
    for (const n of [4, 5, 6, 7]) await repro(n);
    await eventually("the outputs of three runs and the tagged one", async () => {
      const states = (await runs("train")).map(({ outputs }) => outputs);
      return states.join() === "current,kept,kept,kept,kept,gone,gone,gone";
    });
    await untilWritten();
    await api.cluster.replaceWorkers();
    await json("lineage", "checkout", "best");
    assert.deepEqual(
      [await read("/p/model"), (await api.client.stat("/p/model")).mode & 0o777],
      [model, 0o600],
    );
    assert.deepEqual(await stale(), []);
    const { run } = await api.ok<CheckoutResult>("POST /lineage/runs/best/checkout", {});
    assert.equal(run!.id, (await runs("train")).find(({ outputs }) => outputs === "current")!.id);
  });

  it("replaces other content only with --force", async () => {
    const model = await read("/p/model");
    await put("/p/model", "mine");
    assert.match((await cli("lineage", "checkout", "best")).stderr, /"\/p\/model"/);
    assert.equal(await read("/p/model"), "mine");
    await json("lineage", "checkout", "best", "--force");
    assert.equal(await read("/p/model"), model);
  });

  it("says when the outputs of a run are gone, and leaves the job as it was", async () => {
    const newest = await api.client.jobs.resolve("train");
    assert.match((await cli("lineage", "checkout", String(first.id))).stderr, /no longer kept/);
    assert.equal(await api.client.jobs.resolve("train"), newest);
  });

  it("hides runs and tags from other users", async () => {
    const requests = [
      "GET /lineage/runs?path=/p/model",
      "GET /lineage/runs/best",
      `GET /lineage/runs/${first.id}/diff`,
      `PUT /lineage/runs/${first.id}/tags/x`,
    ];
    for (const request of requests) await api.fails("404 NotFound", request, undefined, api.user);
    await api.fails("404 NotFound", `POST /lineage/runs/${first.id}/checkout`, {}, api.user);
  });

  it("recomputes an output that was lost before it was kept", async () => {
    const submit = (n: number) =>
      api.client.jobs.run({
        name: "lazy",
        inputs: [],
        outputs: ["/lazy/"],
        job: shellJob(`cd $WEIR_OUT_0; mkdir d e; echo ${n} > d/f; ln -s d/f last`, {
          checkpoint: "lazy",
          captureStdout: false,
        }),
      });
    const { id } = await submit(1);
    await api.cluster.replaceWorkers();
    await submit(2);
    await api.client.runs.checkout(id);
    assert.equal(await read("/lazy/last"), "1\n");
  });

  it("is restored from a backup, with its tags and kept outputs", async () => {
    await json("backup", "create", local("history.weirbackup"));
    const restored = await MasterCluster.prepare(local("restored"), { count: 1 });
    const target = ["--name", "master-1", "--data-dir", restored.dataDir(0)];
    await weirJson(
      restored.configPath,
      "backup",
      "restore",
      local("history.weirbackup"),
      ...target,
    );
    restored.masters[0]!.start();
    const masters = restored.connect();
    try {
      await restored.masters[0]!.ready();
      const options = { deadlineMs: 30_000, idempotent: true };
      const { lineage } = await masters.call(masterApi.findRunTag, { tag: "best" }, options);
      const request = { lineage: lineage!, before: undefined } as const;
      const page = await masters.call(masterApi.lineageRuns, request, options);
      const { tags, outputs } = page.runs.find(({ id }) => id === lineage)!.versions[0]!;
      assert.deepEqual([tags, outputs], [["best"], "kept"]);
      assert.equal(page.runs.length, (await runs("train")).length);
    } finally {
      masters.close();
      await restored.close();
    }
  });

  it("passes fsck, and leaves nothing in the UFS once the jobs are removed", async () => {
    assert.equal((await cli("fsck")).status, 0);
    assert.match((await cli("lineage", "rm", "train", "--cascade")).stderr, /tagged "best"/);
    await json("lineage", "tag", "--delete", "best");
    for (const job of ["train", "prepare", "lazy"]) await json("lineage", "rm", job, "--cascade");
    const [root] = await api.client.mounts.all();
    await eventually("no kept outputs", async () =>
      (await readdir(new URL(root!.uri))).every((name) => !name.includes("kept")),
    );
  });
});
