import assert from "node:assert/strict";
import type { JobLogPage, OutputPage } from "../../../../src/api/schemas/job-logs.ts";
import type * as schemas from "../../../../src/api/schemas/lineage.ts";
import type { LineageId } from "../../../../src/lib/ids.ts";
import { eventually } from "../../../support/eventually.ts";
import { AdminApi } from "./admin-api.ts";

describe("The lineage routes", function () {
  this.timeout(120_000);
  const api = new AdminApi({ workers: 1, overrides: { master: { workerTimeoutMs: 3000 } } });
  const record = (job: object, token?: string) =>
    api.ok<schemas.LineageJob>("POST /lineage/jobs", job, token);
  const copy = (from: string, to: string) =>
    record({ argv: ["cp", "{in}", "{out}"], inputs: [from], outputs: [to], labels: { to } });
  const graph = (query = "", token?: string) =>
    api.ok<schemas.LineageGraph>(`GET /lineage/graph?${query}`, undefined, token);
  const states = async () => (await graph("path=/b")).nodes.map(({ state }) => state).join();

  it("predict the loss of a worker, and show the recovery that follows it", async () => {
    await api.client.writeFile("/source", Buffer.from("data"), { writeType: "CACHE_THROUGH" });
    await api.client.writeFile("/only-cached", Buffer.from("x"), { writeType: "MUST_CACHE" });
    const [a, b] = [await copy("/source", "/ä"), await copy("/ä", "/b")];
    assert.equal(await states(), "recorded,recorded");
    const run = await api.ok<schemas.RunResult>(`POST /lineage/jobs/${b.id}/run`);
    assert.deepEqual([run.finished, run.job.outputs[0]!.size], [true, 4]);
    assert.equal(await states(), "cached,cached");
    assert.deepEqual(await api.ok("GET /lineage/recoveries"), { recoveries: [] });

    const impact = await api.ok<schemas.WorkerImpact>("GET /workers/1/impact");
    assert.deepEqual(impact.lost.examples, [{ path: "/only-cached", size: 1 }]);
    assert.deepEqual(
      impact.recomputed.examples.map(({ path }) => path),
      ["/ä", "/b"],
    );

    await api.cluster.workers[0]!.kill();
    await eventually("the loss", async () => (await states()) === "lost,lost");
    assert.deepEqual(await api.ok("GET /lineage/plan?path=/b"), {
      steps: impact.jobs,
      totalMs: impact.computeMs,
      longestChainMs: impact.computeMs,
      unknown: 0,
    });
    await api.fails("409 NotEmpty", "DELETE /workers/1");
    await api.fails("410 Lost", "POST /lineage/recover", { path: "/only-cached" });
    await api.client.remove("/only-cached");
    await api.cluster.replaceWorkers();
    assert.ok(
      (await api.ok<schemas.RecoverResult>("POST /lineage/recover", { path: "/b" })).finished,
    );
    const { recoveries } = await api.ok<schemas.RecoveryList>("GET /lineage/recoveries");
    const done = recoveries.filter(({ state, worker }) => state === "done" && worker === 2);
    assert.deepEqual(
      done.map(({ job }) => job),
      [b.id, a.id],
    );
    await api.client.lineages.checkpoint("/b");
    await api.client.remove(Buffer.from("/ä").toString("latin1"));
    assert.equal((await graph()).nodes.map(({ state }) => state).join(), "deleted,persisted");
  });

  it("hide other users' jobs", async () => {
    assert.deepEqual((await graph("", api.user)).nodes, []);
    assert.deepEqual(await api.ok("GET /lineage/jobs", undefined, api.user), { jobs: [] });
    assert.deepEqual(await api.ok("GET /lineage/recoveries", undefined, api.user), {
      recoveries: [],
    });
    await api.fails("404 NotFound", "GET /lineage/jobs/2/logs", undefined, api.user);
    await api.fails("404 NotFound", "GET /lineage/graph?job=2", undefined, api.user);
    await api.fails("403 NotPermitted", "GET /workers/1/impact", undefined, api.user);
  });

  it("give the output of a watched run and its upstream jobs, even after it is removed", async () => {
    const say = (name: string, inputs: string[]) =>
      record({
        name,
        argv: [`echo ${name}; : >"$WEIR_OUT_0"`],
        shell: true,
        inputs,
        outputs: [`/${name}`],
      });
    await say("first", []);
    await say("second", ["/first"]);
    await api.ok("POST /lineage/jobs/second/run?watch=w");
    await api.ok("DELETE /lineage/jobs/second?cascade=true");
    const { entries, next } = await api.ok<OutputPage>("GET /lineage/output?watch=w");
    assert.deepEqual(
      entries.map(({ label, text }) => `${label} ${text}`),
      ["first first\n", "second second\n"],
    );
    const rest = await api.ok<OutputPage>(`GET /lineage/output?watch=w&after=${next}`);
    assert.deepEqual([rest.entries, rest.more], [[], false]);
    await api.fails("400 InvalidArgument", "GET /lineage/output?watch=w&after=1");
  });

  it("record a job's resources", async () => {
    const resources = { gpus: 2, partition: "long", image: "ml/torch:3" };
    const job = { argv: ["true"], outputs: ["/resources"], ...resources };
    const { id, ...shown } = await record(job);
    assert.partialDeepStrictEqual(shown, resources);
    await api.fails("400 InvalidArgument", "POST /lineage/jobs", { ...job, partition: "a b" });
    assert.equal((await record({ ...job, partition: "short" })).id, id);
    const updated = await record({ ...job, image: "ml/torch:4" });
    assert.notEqual(updated.id, id);
    for (const each of [updated.id, id]) await api.client.lineages.delete(each as LineageId);
  });

  it("stop waiting for a long job, and show its log but not its environment", async () => {
    const job = await record({
      argv: ['until [ -e "$GO" ]; do sleep 0.1; done; echo broken >&2; exit 3'],
      environment: { GO: `${api.cluster.directory}/root/secret` },
      shell: true,
      maxAttempts: 1,
      outputs: ["/failing"],
    });
    assert.doesNotMatch(JSON.stringify(job), /secret/);
    const url = `/lineage/jobs/${job.id}`;
    assert.equal((await api.ok<schemas.RunResult>(`POST ${url}/run?waitMs=1000`)).finished, false);
    const isIn = async (state: string) => (await graph(`job=${job.id}`)).nodes[0]!.state === state;
    await eventually("the start", () => isIn("running"));
    await api.client.writeFile("/secret", Buffer.from("go"), { writeType: "THROUGH" });
    await eventually("the failure", () => isIn("failed"));
    const [attempt] = (await api.ok<schemas.JobAttempts>(`GET ${url}/attempts`)).attempts;
    assert.deepEqual([attempt!.state, attempt!.exitCode], ["failed", 3]);
    const { entries, finished, next } = await api.ok<JobLogPage>(`GET ${url}/logs`);
    assert.deepEqual(
      entries.map(({ stream, text }) => [stream, text]),
      [["stderr", "broken\n"]],
    );
    assert.equal(finished, true);
    assert.deepEqual((await api.ok<JobLogPage>(`GET ${url}/logs?after=${next}`)).entries, []);
    await api.fails("422 JobFailed", `POST ${url}/run`);
    assert.deepEqual(await api.ok(`DELETE ${url}`), { ids: [job.id] });
  });

  it("return a graph of more than 1,000 jobs, or its newest part", async () => {
    const before = (await graph()).nodes.length;
    const chains = Array.from({ length: 50 }, async (_, chain) => {
      for (let i = 0; i < 22; i++)
        await copy(i === 0 ? "/b" : `/${chain}-${i}`, `/${chain}-${i + 1}`);
    });
    await Promise.all(chains);
    const [all, newest] = [await graph(), await graph("limit=600")];
    assert.deepEqual(
      [all.nodes.length, all.truncated, newest.truncated],
      [before + 1100, false, true],
    );
    const ids = newest.nodes.map(({ id }) => id);
    assert.deepEqual(
      ids,
      all.nodes.slice(-600).map(({ id }) => id),
    );
    assert.ok(newest.nodes.flatMap(({ parents }) => parents).every((id) => ids.includes(id)));

    const found: string[] = [];
    for (let after: string | undefined = "0"; after !== undefined;) {
      const page: schemas.LineageJobPage = await api.ok(
        `GET /lineage/jobs?label=to=/7-20&after=${after}`,
      );
      found.push(...page.jobs.map(({ outputs }) => outputs[0]!.path));
      after = page.next;
    }
    assert.deepEqual(found, ["/7-20"]);
  });
});
