import assert from "node:assert/strict";
import type { LineageGraph, LineageJob } from "../../src/api/schemas/lineage.ts";
import { settle } from "../support/browser.ts";
import { shellJob } from "../support/shell-job.ts";
import { DashboardFixture, hostileMarkup } from "./fixture.ts";
import { inspect } from "./inspect.ts";
import { call } from "./workload.ts";

/** Returns the height in pixels of each name that the graph shows in full. */
const measureNames = `[...document.querySelectorAll(".job-box > svg text")].flatMap((text) => {
  const frame = document.querySelector(".graph").getBoundingClientRect();
  const box = text.closest("g").querySelector("rect").getBoundingClientRect();
  const own = text.getBoundingClientRect();
  const isWhole = own.right <= box.right && box.left >= frame.left && box.right <= frame.right &&
    box.top >= frame.top && box.bottom <= frame.bottom;
  const height = parseFloat(getComputedStyle(text).fontSize) * text.getScreenCTM().a;
  return isWhole ? [[text.textContent, height]] : [];
})`;

describe("The dashboard's view of a pipeline [needs: browser]", function () {
  this.timeout(300_000);
  const ui = new DashboardFixture();
  const submit = async (name: string, inputs: string[], output: string, script = "date +%N") =>
    (await ui.client.jobs.submit({ name, inputs, outputs: [output], job: shellJob(script) })).id;
  const days = ["mon", "tue", "wed", "thu", "fri"];
  const models = Array.from({ length: 15 }, (_, i) => `churn.train@forest_depth_${i + 1}`);
  let features: number;

  before(async () => {
    for (const path of ["/logs", "/images", "/clean", "/models"]) await ui.client.mkdir(path);
    for (const path of ["/labels.csv", "/images/a.png", ...days.map((day) => `/logs/${day}`)])
      await ui.client.writeFile(path, Buffer.from(path));
    for (const day of days) await submit(`clean@${day}`, [`/logs/${day}`], `/clean/${day}`);
    await submit("join", ["/clean/*"], "/joined");
    const id = await submit("features", ["/joined", "/labels.csv", "/images"], "/features");
    for (const name of models) await submit(name, ["/features"], `/models/${name}`);
    await submit(
      "select",
      models.map((name) => `/models/${name}`),
      "/best",
    );
    await submit("evaluate", ["/best"], "/scores");
    await submit("report", ["/scores"], "/report");
    await ui.client.lineages.run(id);
    features = id;
  });

  it("draws the inputs that no job produces", async () => {
    const { nodes } = JSON.parse(await call(ui.gateway, "/lineage/graph")) as LineageGraph;
    const sourcesOf = (job: string) => nodes.find(({ name }) => name === job)!.sources;
    assert.deepEqual([sourcesOf("join"), sourcesOf("select")], [[], []]);
    assert.deepEqual(sourcesOf("features"), [
      { path: "/labels.csv", kind: "file" },
      { path: "/images", kind: "directory" },
    ]);
    await ui.tab.visit("/lineage");
    await ui.see(".data-set", "logs5 inputs");
    assert.equal(await ui.page.locator(".data-set").count(), 3);
    await ui.page.locator(".data-set", { hasText: "labels.csv" }).click();
    await ui.see(".inspector h2", "labels.csv");
  });

  it("shows the whole names of 25 jobs in a readable size", async () => {
    await ui.tab.visit("/lineage");
    await ui.see(".job-box", "report");
    await settle(ui.page);
    const lines = await ui.page.evaluate<[string, number][]>(measureNames);
    const shown = lines.map(([line]) => line).join("");
    for (const name of [...models, "clean@mon", "report"]) assert.ok(shown.includes(name), name);
    assert.ok(lines.every(([, heightPx]) => heightPx >= 10));
  });

  it("calls a stale job stale in the graph, the legend, the list and the details", async () => {
    await ui.client.writeFile("/logs/tue", Buffer.from("more"));
    await ui.see(".job-box.warn", /clean@tueStale$/);
    await ui.see(".graph-legend", "Stale 3");
    await ui.see("[aria-label=Jobs] tr", "join/joinedStale");
    assert.deepEqual(await inspect(ui.page, "lineage-pipeline"), []);
    await ui.tab.visit(`/lineage?job=${features}`);
    await ui.see(".inspector h2", "features Stale");
    await ui.tab.visit("/files?name=features");
    await ui.see(".facts", "Produced byfeatures");
  });

  it("lists runs with their metrics, compares them, and checks one out", async () => {
    const ids: number[] = [];
    for (const depth of [1, 2, 3]) {
      const params = { lr: String(1 / 10 ** depth) };
      const fit = shellJob(`echo ${params.lr}`, { params });
      await ui.client.jobs.run({ name: "fit", inputs: [], outputs: ["/fitted"], job: fit });
      const metrics = { accuracy: 1 - 0.3 / depth, test: { loss: (depth - 2) ** 2 + 0.25 } };
      const json = {
        name: "tune",
        inputs: ["/fitted"],
        outputs: ["/metrics.json"],
        metrics: "/metrics.json",
        params: { depth: String(depth) },
        argv: ["sh", "tune.sh", String(depth)],
        captureStdout: true,
        workingDirectory: "/project",
        code: [
          {
            path: "/project/tune.sh",
            content: btoa(`# ${hostileMarkup}\necho '${JSON.stringify(metrics)}'\n`),
          },
        ],
      };
      const job = await call(ui.gateway, "/lineage/jobs", { method: "POST", json });
      ids.push((JSON.parse(job) as LineageJob).id);
      await call(ui.gateway, `/lineage/jobs/${ids.at(-1)}/run`, { method: "POST" });
    }
    await call(ui.gateway, `/lineage/runs/${ids[0]}/tags/baseline`, { method: "PUT" });
    await ui.tab.visit(`/lineage?job=${ids[2]}&around=${ids[2]}`);
    const row = (text: string) => ui.page.locator("[aria-label=Runs] tbody tr", { hasText: text });
    await ui.see("[aria-label=Runs] thead", "RunOutputslrdepthaccuracytest.loss");
    const cells = await row("baseline").locator("td").allTextContents();
    assert.deepEqual(cells.slice(1, 6), ["Kept", "0.1", "1", "0.7", "1.25"]);
    await ui.see(".trends", "accuracy0.9 +0.05");
    const rates = () => ui.page.locator("[aria-label=Runs] td[data-title=lr]").allTextContents();
    await ui.press("test.loss", "[aria-label=Runs] thead");
    await ui.see("th[aria-sort=descending]", "test.loss");
    assert.deepEqual(await rates(), ["0.001", "0.1", "0.01"]);
    await ui.press("test.loss", "[aria-label=Runs] thead");
    await ui.see("th[aria-sort=ascending]", "test.loss");
    assert.deepEqual(await rates(), ["0.01", "0.001", "0.1"]);
    assert.deepEqual(await inspect(ui.page, "lineage-history"), []);

    await row("baseline").getByRole("button", { name: "Compare" }).click();
    await ui.see("dialog tr", "accuracy0.70.9+0.2");
    await ui.see("dialog tr", "depth13");
    await ui.see("dialog tr", "lr0.10.001");
    await ui.see(".patch .good", '"accuracy":0.9');
    assert.deepEqual(await inspect(ui.page, "lineage-comparison"), []);
    await ui.press("Close");

    await row("baseline").getByRole("button", { name: "Check out" }).click();
    await ui.see("dialog p", /checked out first: #\d+ of fit/);
    await ui.press("Check out", "dialog");
    await row("Current").filter({ hasText: "baseline" }).waitFor();
    await ui.see(".outcome", /Checked out run \d+ of fit, run \d+ of tune/);
    assert.deepEqual(await inspect(ui.page, "lineage-checkout"), []);
    assert.deepEqual(await rates(), ["0.01", "0.001", "0.1"]);
    await ui.see(".trends", "accuracy0.9 +0.05");
    assert.equal(await call(ui.gateway, "/files/content?path=/fitted"), "0.1\n");
    assert.match(await call(ui.gateway, "/files/content?path=/metrics.json"), /"accuracy":0\.7/);
  });
});
