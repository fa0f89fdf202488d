import assert from "node:assert/strict";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import type {
  CheckoutResult,
  LineageRun,
  LineageRuns,
  RunDiff,
  TagResult,
} from "../../src/api/schemas/history.ts";
import type { ReproResult } from "../../src/api/schemas/repro.ts";
import { WeirClient } from "../../src/client/client.ts";
import type { LineageId } from "../../src/lib/ids.ts";
import { silentLogger } from "../../src/lib/logger.ts";
import { holdOf, maxRuns } from "../../src/rpc/protocol/lineage/history.ts";
import { AdminApi } from "../gateway/http/routes/admin-api.ts";
import { weir, weirJson } from "../integration/support/weir-command.ts";
import { eventually } from "../support/eventually.ts";
import { shellJob } from "../support/shell-job.ts";
import { configOfUser } from "../support/users.ts";

const pipeline = `
params: { rows: 2, lr: 0.1, optimizer: adam, token: hunter2 }
jobs:
  prepare:
    in: /p/raw
    out: /p/data/
    run: head -n \${params.rows} $WEIR_IN_0 > $WEIR_OUT_0/rows
  train:
    in: /p/data
    out: /p/model
    env: { LR: "\${params.lr}", OPTIMIZER: "\${params.optimizer}", TOKEN: "\${params.token}" }
    params: [optimizer]
    run: echo "training at $LR"; echo $LR $(wc -l < $WEIR_IN_0/rows) > $WEIR_OUT_0
  evaluate:
    in: /p/model
    metrics: /p/scores.yaml
    run: >-
      echo evaluating $(cat $WEIR_IN_0);
      awk '{ print "accuracy:", 1 - ($1 - 0.05) ^ 2 * 10 - 0.1 / $2 }' $WEIR_IN_0 > $WEIR_OUT_0
`;

describe("A run and the runs that led to it", function () {
  this.timeout(120_000);
  const api = new AdminApi({ workers: 1 });
  const put = (path: string, content: string) => api.client.writeFile(path, Buffer.from(content));
  const read = (path: string) => text(api.client.readFile(path));
  const cli = (...args: (string | number)[]) =>
    weir(api.cluster.configPath, "lineage", ...args.map(String));
  const json = <T>(...args: (string | number)[]) =>
    weirJson<T>(api.cluster.configPath, "lineage", ...args.map(String));
  const log = async (job: string, query = "") =>
    (await api.ok<LineageRuns>(`GET /lineage/runs?job=${job}${query}`)).runs;
  const repro = async (...params: string[]) => {
    const file = join(api.cluster.directory, "p.yaml");
    const options = params.flatMap((each) => ["--param", each]);
    const steps = await json<ReproResult["steps"]>("repro", "--file", file, ...options);
    return steps.map(({ result }) => result);
  };
  const checkout = async (run: number | string, body = {}) => {
    const done = await api.ok<CheckoutResult>(`POST /lineage/runs/${run}/checkout`, body);
    return { ...done, steps: done.steps.map(({ job, result }) => `${job} ${result}`) };
  };
  const holds = async () => {
    const runs = [...(await log("prepare")), ...(await log("train"))];
    return runs.flatMap(({ id, keptFor }) => keptFor.map((tag) => [id, tag]));
  };
  const job = async (name: string, script: string, more = {}, ...inputs: string[]) => {
    const definition = { name, inputs, outputs: [`/p/${name}`], job: shellJob(script, more) };
    return (await api.client.jobs.run(definition)).id;
  };
  let [best, worst]: LineageRun[] = [];

  before(async () => {
    await api.client.mkdir("/p", { mode: 0o777 });
    await put("/p/raw", "a\nb\nc\nd\n");
    await writeFile(join(api.cluster.directory, "p.yaml"), pipeline);
    for (const params of [["lr=0.2"], ["lr=0.05", "rows=4"], ["lr=0.01"]]) await repro(...params);
    [best, , worst] = await log("evaluate", "&sort=accuracy");
  });

  it("lists metrics beside the parameters of all upstream runs, sorted", async () => {
    const rows = await json<LineageRun[]>("log", "evaluate", "--sort", "accuracy", "--limit", 2);
    assert.deepEqual(
      rows.map(({ metrics, params }) => [metrics.accuracy, params]),
      [
        [0.975, { rows: "4", lr: "0.05", optimizer: "adam" }],
        [0.934, { rows: "2", lr: "0.01", optimizer: "adam" }],
      ],
    );
    const { stdout } = await cli("log", "/p/scores.yaml", "--sort", "lr", "--ascending");
    assert.match(
      stdout,
      /accuracy +lr +rows +optimizer\n.*current.* 0\.01 .*\n.* 0\.05 .*\n.* 0\.2 /,
    );
    assert.match(
      (await cli("log", "evaluate", "--sort", "acc")).stderr,
      /one of accuracy, rows, lr/,
    );
  });

  it("compares the upstream runs too", async () => {
    const { stdout } = await cli("diff", worst!.id, best!.id);
    assert.match(stdout, /params\.lr +0\.2 +0\.05/);
    assert.match(stdout, /modified +\/p\/model/);
    const diff = await api.ok<RunDiff>(`GET /lineage/runs/${worst!.id}/diff`);
    assert.deepEqual(
      diff.upstream.map(({ name }) => name),
      ["train"],
    );
    assert.deepEqual(diff.parameters.at(-1), { name: "train:env.LR" });
  });

  it("checks out the upstream runs first, and does nothing the second time", async () => {
    const { stdout, stderr } = await cli("checkout", best!.id);
    assert.match(
      stdout,
      /^Checked out run \d+ of prepare \(copied\)\n.* of train .*\n.* of evaluate .*\n$/,
    );
    assert.doesNotMatch(stderr, /warning/);
    assert.deepEqual(
      [await read("/p/model"), await read("/p/data/rows")],
      ["0.05 4\n", "a\nb\nc\nd\n"],
    );
    const { steps } = await checkout(best!.id);
    assert.deepEqual(steps, ["prepare unchanged", "train unchanged", "evaluate unchanged"]);
    assert.deepEqual(await repro("lr=0.05", "rows=4"), ["unchanged", "unchanged", "unchanged"]);
  });

  it("shows a copy as its original, and does not list it", async () => {
    const check = async (run: LineageRun, output: RegExp) => {
      const runs = await log("evaluate");
      const current = runs.filter(({ outputs }) => outputs === "current");
      const facts = ({ id, durationMs, finishedAtMs, params, metrics }: LineageRun) =>
        [id, durationMs, finishedAtMs, params, metrics] as const;
      assert.deepEqual([runs.length, current.map(facts)], [3, [facts(run)]]);
      const copy = current[0]!.copies.at(-1)!;
      assert.deepEqual(await api.ok(`GET /lineage/runs/${copy}`), current[0]);
      assert.match((await cli("logs", "evaluate")).stdout, output);
      assert.match((await cli("show", copy)).stdout, /upstream +run \d+ of train\n[^]*accuracy=/);
    };
    await check(best!, /evaluating 0\.05 4/);
    await api.ok(`GET /lineage/status?job=${best!.id}`);
    assert.deepEqual(await repro("lr=0.2"), ["reused", "reused", "reused"]);
    await check(worst!, /evaluating 0\.2 2/);
  });

  it("keeps the other experiments while the user goes back and forth", async () => {
    for (const run of [best, worst, best, worst]) await checkout(run!.id);
    await eventually("the expiry of the surplus copies", async () => {
      const { versions } = await api.client.runs.get(best!.id);
      return versions.filter(({ outputs }) => outputs === "kept").length === 1;
    });
    const states = (await log("evaluate")).map(({ outputs }) => outputs);
    assert.deepEqual(states, ["kept", "kept", "current"]);
  });

  it("warns when only the run itself is checked out", async () => {
    const { stderr } = await cli("checkout", best!.id, "--only");
    assert.match(stderr, /warning: "train" is not at run \d+/);
    assert.equal(await read("/p/model"), "0.2 2\n");
  });

  it("changes no job if a file is in the way of a later one", async () => {
    await put("/p/model", "mine");
    assert.match((await cli("checkout", best!.id)).stderr, /upstream job "train".*--force/);
    assert.deepEqual([await read("/p/data/rows"), await read("/p/model")], ["a\nb\n", "mine"]);
    await checkout(worst!.id, { force: true });
  });

  it("finishes a checkout that was interrupted", async () => {
    const stop = new AbortController();
    const options = { signal: stop.signal, onStep: () => stop.abort() };
    await assert.rejects(api.client.runs.checkout(best!.id, options), { code: "Cancelled" });
    const { steps, warnings } = await checkout(best!.id);
    assert.deepEqual(
      [steps[0], steps[2], warnings],
      ["prepare unchanged", "evaluate restored", []],
    );
    assert.equal(await read("/p/model"), "0.05 4\n");
  });

  it("keeps the upstream runs of a tag, and the parameters of archived runs", async () => {
    assert.match((await cli("tag", "evaluate", "best")).stdout, /prepare\n.*train\nTagged run/);
    const again = await api.ok<TagResult>(`PUT /lineage/runs/${best!.id}/tags/best`);
    const upstream = best!.upstream.map(({ id }) => id);
    assert.deepEqual([again.tags, again.kept], [["best"], upstream]);
    assert.match((await cli("rm", upstream[1]!)).stderr, /tag --delete best/);
    for (const lr of [0.3, 0.4, 0.5, 0.6]) await repro(`lr=${lr}`);
    await eventually("the archival", async () => {
      const { history } = await api.client.lineages.get(worst!.upstream[1]!.id as LineageId);
      return history?.isArchived === true;
    });
    assert.deepEqual((await log("evaluate")).at(-1)!.params, worst!.params);
    await put("/p/raw", "other\n");
    const { warnings } = await checkout("best");
    assert.equal(await read("/p/model"), "0.05 4\n");
    assert.match(warnings.join("\n"), /^"\/p\/raw" differs from the input [^\n]*$/);
  });

  it("tags nothing if an upstream run cannot be kept, unless it is left out", async () => {
    await job("up", "echo 1");
    const id = await job("down", "cat $WEIR_IN_0", {}, "/p/up");
    await put("/p/up", "mine");
    assert.match((await cli("tag", id, "x")).stderr, /upstream run \d+ of "up".*--only/);
    assert.equal(await api.client.jobs.resolve("down"), id);
    assert.deepEqual((await json<TagResult>("tag", id, "x", "--only")).tags, ["x"]);
  });

  it("releases the upstream runs with the tag, also after an interruption", async () => {
    assert.equal((await holds()).length, 2);
    await api.fails("409 AlreadyExists", "PUT /lineage/runs/train/tags/best");
    await api.fails(
      "400 InvalidArgument",
      `PUT /lineage/runs/train/tags/${encodeURIComponent(holdOf("a", 1))}`,
    );
    await json("tag", "--delete", "best");
    assert.deepEqual(await holds(), []);
    // This tag stops at the first upstream run that needs a copy.
    await put("/p/raw", "a\nb\nc\nd\n");
    await repro("lr=0.7", "rows=4");
    const signal = AbortSignal.abort();
    await assert.rejects(api.client.runs.tag("evaluate", "best", { signal }));
    assert.equal((await holds()).length, 1);
    await json("tag", "--delete", "best");
    assert.deepEqual(await holds(), []);
    assert.match((await cli("tag", "--delete", "best")).stderr, /no run has it/);
  });

  it("tells plain jobs apart by their commands and variables, and hides secrets", async () => {
    for (const [n, secret] of [
      [10, "one"],
      [9, "two"],
    ] as const) {
      await job("make", `seq -s , ${n}`, { environment: { SEED: String(n), KEY: secret } });
      await job("count", "wc -c < $WEIR_IN_0", {}, "/p/make");
    }
    const [first] = await json<LineageRun[]>("log", "count", "--sort", "make:command");
    const params = { "make:command": "10", "make:env.SEED": "10", "make:env.KEY": "(hidden 1)" };
    assert.deepEqual(first!.params, params);
    assert.equal((await log("count"))[0]!.params["make:env.SEED"], "(hidden 2)");
    assert.doesNotMatch(JSON.stringify(await log("evaluate")), /hunter2/);
  });

  it("follows an upstream job that ran again with an unchanged output", async () => {
    const same = (n: number) =>
      job("same", `echo same # ${n}`, { params: { n: String(n) }, keepRuns: 0 });
    const first = await same(1);
    const id = await job("reader", "cat $WEIR_IN_0", {}, "/p/same");
    await same(2);
    assert.deepEqual(
      (await log("reader")).map(({ params }) => params),
      [{ n: "1" }],
    );
    const both = await job("both", "cat $WEIR_IN_0 $WEIR_IN_1", {}, "/p/reader", "/p/same");
    assert.deepEqual((await checkout(both)).warnings, []);
    await api.client.runs.tag(id, "reader");
    await job("same", "echo other", { keepRuns: 0 });
    assert.deepEqual((await checkout("reader")).steps, ["same restored", "reader unchanged"]);
    assert.deepEqual(
      [await read("/p/same"), (await api.client.runs.get("same")).id],
      ["same\n", first],
    );
  });

  it("removes a run together with its copies, and reports the gap", async () => {
    const id = await job("a", "echo 1");
    const reader = await job("b", "cat $WEIR_IN_0", {}, "/p/a");
    await api.client.lineages.checkpoint("/p/b");
    for (const n of [2, 1, 2]) await job("a", `echo ${n}`);
    await json("rm", id);
    assert.equal((await log("a")).length, 1);
    assert.match((await checkout(reader)).warnings[0]!, /no longer in the history/);
  });

  it("lists the jobs of a foreach together, and takes paths and tags for runs", async () => {
    const file = join(api.cluster.directory, "sweep.yaml");
    const run = 'echo "score: ${item}" | tee {out}';
    const fit = { foreach: [1, 3, 2], metrics: "/p/fit-${item}.yaml", run };
    await writeFile(file, JSON.stringify({ jobs: { fit } }));
    await json("repro", "--file", file);
    const runs = await log("fit", "&sort=score");
    assert.deepEqual(
      runs.map(({ params }) => params),
      [{ item: "3" }, { item: "2" }, { item: "1" }],
    );
    await api.fails("404 NotFound", "GET /lineage/runs?job=fit", undefined, api.user);
    assert.equal((await json<TagResult>("tag", "/p/fit-3.yaml", "top")).id, runs[0]!.id);
    assert.match((await cli("diff", "/p/fit-1.yaml", "top")).stdout, /score +1 +3/);
    assert.match((await cli("show", "top")).stdout, /score=3/);
    assert.match((await cli("logs", "top")).stdout, /score: 3/);
    assert.equal((await log("top")).length, 1);
  });

  it("warns of an output that only the replaced run had, and of a deleted input", async () => {
    await put("/p/seed", "1");
    const id = await job("one", "cat $WEIR_IN_0", {}, "/p/seed");
    const both = shellJob("echo 2 | tee $WEIR_OUT_0 > $WEIR_OUT_1", { captureStdout: false });
    await api.client.jobs.run({
      name: "one",
      inputs: [],
      outputs: ["/p/one", "/p/two"],
      job: both,
    });
    await api.client.remove("/p/seed");
    const { warnings } = await checkout(id);
    assert.match(warnings.join("\n"), /^"\/p\/two" is left from another run.*\n.*"\/p\/seed"/);
  });

  it("waits for the UFS when it repeats a checkout whose copy has finished", async () => {
    const id = await job("late", "echo 1", { checkpoint: "lazy" });
    const replaces = await job("late", "echo 2", { checkpoint: "lazy" });
    const { lineages } = api.client;
    const { job: recorded } = await lineages.get(id);
    const copy = { inputs: [], outputs: ["/p/late"], job: recorded, replaces, checkout: id };
    await lineages.run(await lineages.record(copy));
    assert.deepEqual((await checkout(id)).steps, ["late unchanged"]);
    assert.equal((await api.client.stat("/p/late")).persistence, "persisted");
  });

  it("checks out a tag's upstream outputs after the run that made them was dropped", async () => {
    const source = (script: string) => job("source", script, { keepRuns: 0 });
    const first = await source("echo 1");
    await job("sink", "cat $WEIR_IN_0", {}, "/p/source");
    await source("echo 1 # again");
    assert.match((await cli("tag", first, "old")).stderr, /weir lineage checkout \d+/);
    await json("tag", "sink", "sunk");
    for (let n = 2; n <= maxRuns + 3; n++) await source(`echo ${n}`);
    await job("sink", "cat $WEIR_IN_0", {}, "/p/source");
    assert.match((await checkout("sunk")).warnings[0]!, /no longer in the history/);
    assert.deepEqual([await read("/p/source"), await read("/p/sink")], ["1\n", "1\n"]);
  });

  it("neither shows nor changes another user's upstream job", async () => {
    const config = await configOfUser(api.cluster, { uid: 1234 });
    const user = await WeirClient.connect({ config, logger: silentLogger, name: "user" });
    try {
      const theirs = (n: number) => job("theirs", `echo ${n}`, { params: { secret: String(n) } });
      await theirs(1);
      const definition = { inputs: ["/p/theirs"], outputs: ["/p/mine"] };
      const { id } = await user.jobs.run({ ...definition, job: shellJob("cat $WEIR_IN_0") });
      const newer = await theirs(2);
      const run = await api.ok<LineageRun>(`GET /lineage/runs/${id}`, undefined, api.user);
      assert.deepEqual([run.params, run.upstream], [{}, []]);
      assert.deepEqual((await user.runs.tag(id, "mine")).kept, []);
      const { warnings } = await user.runs.checkout(id);
      assert.match(warnings.join("\n"), /^"\/p\/theirs" differs[^\n]*$/);
      assert.equal(await api.client.jobs.resolve("theirs"), newer);
    } finally {
      await user.close();
    }
  });
});
