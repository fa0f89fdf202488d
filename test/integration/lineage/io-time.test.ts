/** The time in I/O that runs record. Its only bounds are the delays that the tests inject. */
import assert from "node:assert/strict";
import { dirname } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import type { FailedRunInfo } from "../../../src/api/schemas/failed-runs.ts";
import type { LineageRuns } from "../../../src/api/schemas/history.ts";
import type { JobAttempts } from "../../../src/api/schemas/lineage.ts";
import { AdminApi } from "../../gateway/http/routes/admin-api.ts";
import { keyOf, SyntheticBucket } from "../../support/servers/synthetic-bucket.ts";
import { shellJob } from "../../support/shell-job.ts";
import { weir } from "../support/weir-command.ts";

describe("a run's time in I/O [needs: root] [needs: fuse]", function () {
  this.timeout(120_000);
  const api = new AdminApi({ workers: 1 });
  const set = { files: 4, perDirectory: 4, fileBytes: 64 };
  const delayMs = 300;
  let bucket: SyntheticBucket;
  const cli = (...args: string[]) => weir(api.cluster.configPath, ...args);
  const run = (name: string, input: string, script: string) =>
    cli("run", "--name", name, "--in", input, "--out", `/${name}`, "--stdout", "--shell", script);
  const runOf = async (job: string) =>
    (await api.ok<LineageRuns>(`GET /lineage/runs?job=${job}`)).runs[0]!;

  const mount = (path: string, flag: string) => {
    const options = Object.entries(bucket.mountOptions).flatMap((each) => ["-o", each.join("=")]);
    return cli("fs", "mount", path, `s3://${bucket.add(set)}`, flag, ...options);
  };

  before(async () => {
    bucket = await SyntheticBucket.start();
    await mount("/set", "--immutable");
    await mount("/plain", "--read-only");
    // A lookup of a single name would fetch the file's start too.
    await cli("fs", "ls", `/plain/${dirname(keyOf(set, 0))}`);
    bucket.gate = (key) => (key.includes("/f") ? sleep(delayMs + 5) : undefined);
  });
  after(() => bucket.close());

  it("has the reads of a mounted input, and counts concurrent ones once", async () => {
    const { status, stderr } = await run(
      "mounted",
      "/set",
      "for f in {in}/*/*; do cat $f & done; wait; sleep 1",
    );
    assert.equal(status, 0, stderr);
    const { io, durationMs } = await runOf("mounted");
    assert.ok(
      io!.readMs >= delayMs && io!.readMs <= durationMs - 990,
      JSON.stringify({ io, durationMs }),
    );
  });

  it("has the first read of a small input before the start, and shows in the CLI", async () => {
    const { status, stderr } = await run("copied", `/plain/${keyOf(set, 0)}`, "cat {in}");
    assert.equal(status, 0, stderr);
    const { id, io } = await runOf("copied");
    assert.ok(io!.inputMs >= delayMs && io!.readMs === 0, JSON.stringify(io));
    const { attempts } = await api.ok<JobAttempts>(`GET /lineage/jobs/${id}/attempts`);
    assert.deepEqual(attempts[0]!.io, io);
    const shown = (await cli("lineage", "show", String(id))).stdout;
    assert.match(shown, /^I\/O +\d.* for inputs before the start, 0 s in reads while running, /m);
    assert.match(
      (await cli("lineage", "log", "copied")).stdout,
      /DURATION +I\/O .*\n.* m?s +[\d.]+ m?s +current/,
    );
  });

  it("is kept for an attempt that has failed", async () => {
    const script = `cat $WEIR_IN_0/${keyOf(set, 0)}; exit 3`;
    const job = shellJob(script);
    await mount("/cold", "--immutable");
    const { id } = await api.client.jobs.submit({ inputs: ["/cold"], outputs: ["/failed"], job });
    await assert.rejects(api.client.lineages.run(id), { code: "JobFailed" });
    const { io } = (await api.ok<JobAttempts>(`GET /lineage/jobs/${id}/attempts`)).attempts[0]!;
    assert.ok(io!.readMs >= delayMs && io!.outputMs === 0, JSON.stringify(io));
  });

  it("outlasts the record that a failed weir run removes", async () => {
    await mount("/other", "--immutable");
    const { status } = await run("withdrawn", "/other", `cat {in}/${keyOf(set, 0)}; exit 3`);
    assert.notEqual(status, 0);
    const { io } = await api.ok<FailedRunInfo>("GET /lineage/jobs/withdrawn/failure");
    assert.ok(io!.readMs >= delayMs, JSON.stringify(io));
    const shown = (await cli("lineage", "show", "withdrawn", "--failed")).stdout;
    assert.match(shown, /^I\/O +\d.* in reads while running, /m);
  });
});
