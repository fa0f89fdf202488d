import assert from "node:assert/strict";
import pMap from "p-map";
import type { LineageId } from "../../src/lib/ids.ts";
import { settle } from "../support/browser.ts";
import { shellJob } from "../support/shell-job.ts";
import { DashboardFixture, hostileMarkup } from "./fixture.ts";
import { inspect } from "./inspect.ts";

/** Counts the graphs that the page sends to its layout worker. */
const countLayouts = `{
  const post = Worker.prototype.postMessage;
  Worker.prototype.postMessage = function (graph) { window.layouts++; post.call(this, graph); };
  window.layouts = 0;
}`;

describe("The dashboard's lineage screen [needs: browser]", function () {
  this.timeout(300_000);
  // Without checkpoints, a job's output exists only on the worker that made it.
  const ui = new DashboardFixture({ checkpointBytesPerSecond: 1, workerTimeoutMs: 5000 });
  const record = (inputs: string[], output: string, script = 'sort "$WEIR_IN_0"') =>
    ui.client.lineages.record({
      inputs,
      outputs: [output],
      job: shellJob(script, { checkpoint: "lazy" }),
    });
  const box = (name: string) => ui.page.locator(".job-box", { hasText: name });
  const layouts = () => ui.page.evaluate<number>("layouts");
  let features: LineageId;

  before(async () => {
    await ui.page.evaluate(countLayouts);
    await record([], "/events.csv", "seq 50000");
    const regions = ["/americas.csv", "/europe.csv", "/asia.csv"];
    for (const path of regions) await record(["/events.csv"], path);
    features = await record(regions, "/features.csv");
    await record(["/features.csv"], "/model.bin");
    await record(["/features.csv", "/asia.csv"], "/report.pdf");
    await record(["/americas.csv"], `/${hostileMarkup}`, `echo "${hostileMarkup}" >&2; exit 3`);
    await ui.client.lineages.run(features);
    await ui.client.lineages.checkpoint("/events.csv");
  });

  it("runs a job, and shows its state and log without a new layout", async () => {
    await ui.tab.visit("/lineage");
    await ui.see(".job-box.good", /events\.csvPersisted/);
    await box("<img").click();
    await ui.press("Run");
    await ui.see(".job-box.bad", "Failed");
    await ui.see(".inspector-group:has-text('exit 3') pre", hostileMarkup);
    await ui.press("Dismiss");
    assert.equal(await layouts(), 1);
    assert.deepEqual(await inspect(ui.page, "lineage-job"), []);
  });

  it("previews the loss of a worker", async () => {
    const { worker } = (await ui.client.lineages.get(features)).attempts.at(-1)!;
    await ui.tab.visit("/lineage");
    await ui.page.getByLabel("What if a worker died?").selectOption(String(worker));
    await ui.see(".inspector", /No data would be lost.*Would be recomputed.*\/features\.csv/);
    await ui.see(".job-box:not(.dimmed)", "features.csv");
    await ui.see(".job-box.dimmed", "events.csv");
    assert.deepEqual(await inspect(ui.page, "lineage-impact"), []);
  });

  it("searches, filters, pans and zooms, and selects jobs by keyboard", async () => {
    await ui.tab.visit("/lineage");
    await ui.press("Recorded 2");
    await ui.see("main", "2 of 8 jobs");
    await ui.press("Recorded 2");
    await ui.submit("Search jobs", "europe");
    await ui.see("[aria-live]", "/europe.csv");
    await ui.page.getByLabel("Search jobs").clear();
    const graph = ui.page.getByRole("application");
    await graph.press("ArrowLeft");
    await ui.see(".inspector", "seq 50000");
    await graph.press("Escape");
    await ui.page.locator(".inspector").waitFor({ state: "detached" });
    await ui.press("Fit to view");
    const measure = () => settle(ui.page).then(async () => (await box("europe").boundingBox())!);
    const before = await measure();
    await ui.page.mouse.move(before.x, before.y);
    await ui.page.mouse.down();
    await ui.page.mouse.move(before.x + 40, before.y);
    await ui.page.mouse.up();
    assert.equal(Math.round((await measure()).x - before.x), 40);
    await graph.press("+");
    assert.ok((await measure()).width > before.width);
    await graph.press("0");
    assert.deepEqual(await measure(), before);
  });

  it("shows lost outputs, and their recovery", async () => {
    await ui.tab.visit(`/lineage?job=${features}`);
    await Promise.all(ui.cluster.workers.map((worker) => worker.kill()));
    await ui.see(".job-box", "features.csvLost");
    await ui.press("Recover");
    await ui.see("[role=status]", "Recomputing lost files");
    await ui.press("Close details");
    assert.deepEqual(await inspect(ui.page, "lineage-recovery"), []);
    await ui.cluster.replaceWorkers();
    await ui.see("[aria-label=Recoveries] tr", "/features.csvDone");
    await ui.see(".job-box", /features\.csv(Cached|Persisted)/);
  });

  it("shows why a job with directories is stale, and reproduces it", async () => {
    await ui.client.mkdir("/raw");
    await ui.client.writeFile("/raw/a", Buffer.from("a"));
    const job = { ...shellJob('cp "$WEIR_IN_0"/* "$WEIR_OUT_0"'), captureStdout: false };
    const { id } = await ui.client.jobs.submit({
      name: "copy",
      inputs: ["/raw"],
      outputs: ["/parts/"],
      job,
    });
    await ui.client.lineages.run(id);
    await ui.client.writeFile("/raw/b", Buffer.from("b"));
    await ui.tab.visit("/mounts");
    await ui.tab.visit(`/lineage?job=${id}`);
    await ui.see("[aria-label='Stale jobs'] tr", /copy.*\/raw\/b/);
    await ui.see(".job-box", /copy.*Stale/);
    assert.deepEqual(await inspect(ui.page, "lineage-stale"), []);
    await ui.page.locator(".inspector").getByRole("button", { name: "Reproduce" }).click();
    await ui.see(".inspector", /\/parts\/?2 files/);
    await ui.page.getByRole("table", { name: "Stale jobs" }).waitFor({ state: "detached" });
  });

  it("accepts the result of a rerun that differed", async () => {
    const job = { ...shellJob("head -c 99999 /dev/urandom"), checkpoint: "lazy" } as const;
    const id = await ui.client.lineages.record({ inputs: [], outputs: ["/random"], job });
    await ui.client.lineages.run(id);
    await ui.cluster.replaceWorkers();
    await ui.tab.visit(`/lineage?job=${id}`);
    await ui.press("Recover");
    await ui.see(".inspector", "A rerun gave a different result");
    await ui.press("Dismiss");
    await ui.press("Accept");
    await ui.page.getByRole("dialog").getByRole("button", { name: "Accept" }).click();
    await ui.see(".inspector", /Cached|Persisted/);
  });

  for (const shape of ["chain", "fan"]) {
    it(`draws a ${shape} of 1,000 jobs with one layout and a bounded DOM`, async () => {
      await ui.tab.visit("/mounts");
      const first = await record([], `/${shape}-0`);
      const isChain = shape === "chain";
      const addJob = (i: number) => record([`/${shape}-${isChain ? i : 0}`], `/${shape}-${i + 1}`);
      await pMap(Array(999).keys(), addJob, { concurrency: isChain ? 1 : 32 });
      const layoutsBefore = await layouts();
      ui.requests.length = 0;
      await ui.tab.visit(`/lineage?around=${first}`);
      await ui.see(".graph-legend", "Recorded 1,000");
      await ui.page.locator(".job-boxes").waitFor();
      await ui.assertElementsAtMost(600);

      await ui.submit("Search jobs", `${shape}-777`);
      await ui.see(".job-box", `${shape}-777`);
      for (let step = 0; step < 5; step++) {
        await ui.press("Zoom out");
        await ui.assertElementsAtMost(1500);
      }
      await ui.page.waitForResponse(/lineage\/graph/);
      await ui.page.waitForRequest(/lineage\/graph/);
      assert.equal(await layouts(), layoutsBefore + 1);
      // The graph, the failures, recoveries and stale jobs, and the job with its attempts and runs.
      const urls = ui.requests.map(String).filter((url) => url.includes("/lineage/"));
      assert.equal(new Set(urls).size, 7);
    });
  }
});
