/** Visits every screen of a healthy cluster, then watches the cluster fail step by step. */
import assert from "node:assert/strict";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { Browser, Page } from "playwright-core";
import type { Cluster } from "../../src/api/schemas/cluster.ts";
import type { FileLocations } from "../../src/api/schemas/files.ts";
import { type DashboardTab, launchBrowser, openDashboard, settle } from "../support/browser.ts";
import { eventually } from "../support/eventually.ts";
import { startGateway, type TestGateway } from "../support/gateway.ts";
import { LocalCluster } from "../support/local-cluster.ts";
import { inspect } from "./inspect.ts";
import { call, makeTraffic, runJob, runPipeline, seedUfs } from "./workload.ts";

describe("The dashboard [needs: browser]", function () {
  this.timeout(300_000);
  let cluster: LocalCluster;
  let gateway: TestGateway;
  let browser: Browser;
  let tab: DashboardTab;
  let page: Page;

  before(async () => {
    const directory = await mkdtemp(join(tmpdir(), "weir-dashboard-"));
    await seedUfs(join(directory, "root"));
    // Slow checkpoints leave a new output only on the worker that made it.
    const overrides = { master: { checkpointBytesPerSecond: 1 } };
    const quotaBytes = { MEM: 2 ** 26, SSD: 2 ** 29 };
    cluster = await LocalCluster.start({ directory, overrides, quotaBytes });
    gateway = await startGateway(cluster);
    browser = await launchBrowser();
    tab = await openDashboard(browser, gateway);
    page = tab.page;
    await runPipeline(gateway);
  });
  afterEach(() => assert.deepEqual(tab.errors.splice(0), []));
  after(async () => {
    await browser?.close();
    await gateway?.stop();
    await cluster.kill();
    await rm(cluster.directory, { recursive: true, force: true });
  });

  const get = async <T>(path: string) => JSON.parse(await call(gateway, path)) as T;
  const button = (name: string) => page.getByRole("button", { name, exact: true });
  const see = (selector: string, hasText: string | RegExp) =>
    page.locator(selector, { hasText }).first().waitFor();

  it("shows traffic as it happens", async () => {
    await see("main", "No problems found");
    await Promise.all([makeTraffic(gateway, 50), see(".chart", /Client.*Read [\d.]+ MiB\/s/)]);
    await see(".stat", /Cache hit rate\d+%/);
  });

  it("starts a data job, and keeps the form open after an error", async () => {
    await tab.visit("/data-jobs");
    await button("Start job").click();
    const path = page.getByLabel("Path");
    await path.fill("/nowhere");
    await path.press("Enter");
    await see("dialog [role=alert]", "nowhere");
    const defects = await inspect(page, "dialog");
    await path.fill("/datasets");
    await path.press("Enter");
    await see("tr", /load.*\/datasets.*done.*12 of 12 files/);
    await page.reload(); // keeps the toast out of the screenshots
    await settle(page);
    assert.deepEqual(defects, []);
  });

  it("shows every screen accessibly, in both themes, on a desktop and a phone", async () => {
    const links = await page.getByRole("navigation", { name: "Screens" }).getByRole("link").all();
    const defects: string[] = [];
    for (const link of links) {
      const title = await link.innerText();
      await link.press("Enter");
      await see("[aria-current=page]", title);
      await settle(page);
      defects.push(...(await page.getByRole("alert").allInnerTexts()));
      defects.push(...(await inspect(page, title.toLowerCase().replace(" ", "-"))));
    }
    assert.deepEqual(defects, []);
    assert.equal(links.length, 12);
  });

  it("filters settings, and changes a log level, which is audited", async () => {
    await tab.visit("/configuration");
    await button("Changed").click();
    await page.getByLabel("Filter settings").fill("checkpoint");
    assert.match(await page.locator("tbody tr").innerText(), /checkpointBytesPerSecond\s+1\s/);
    await tab.visit("/logs");
    await page.getByLabel("Process").selectOption("master-2");
    await settle(page);
    await button("Warn").click();
    await see("[aria-pressed=true]", "Warn");
    assert.equal((await get<{ logLevel: string }>("/processes/master-2")).logLevel, "warn");
    await tab.visit("/audit");
    await see("tr", /master-2.*LogLevel/i);
  });

  it("tells a stopped master from one that is down", async () => {
    await tab.visit("/masters");
    const { masters } = await get<Cluster>("/cluster");
    const { name } = masters.find(({ role }) => role === "follower")!;
    const follower = cluster.masters.find((each) => each.name === name)!;
    follower.pause();
    try {
      await see(".card-header", new RegExp(`${name}.*unresponsive`));
      await tab.visit("/");
      await see("[aria-label=Problems]", new RegExp(`${name} .* may still be running`));
      await see("header", "1 problem");
    } finally {
      follower.resume();
    }
    await see("main", "No problems found");
  });

  it("shows the election after the leader is killed", async () => {
    await tab.visit("/masters");
    const { leader } = await get<Cluster>("/cluster");
    await see(".card-header", new RegExp(`${leader}.*leader`));
    await cluster.masters.find(({ name }) => name === leader)!.kill();
    await see(".card-header", new RegExp(`${leader}.*down`));
    await see(".card-header", /leader$/);
    await see("tbody tr:first-child", new RegExp(`(?!${leader})master-`));
    assert.deepEqual(await inspect(page, "election"), []);
  });

  it("shows a lineage recovery after a worker is killed", async () => {
    let attempts = 0;
    // A busy master asks for a second replica, which would make the recovery unnecessary.
    const { output, id } = await eventually("an output with a single replica", async () => {
      const output = `/reports/top-${++attempts}.csv`;
      await runJob(gateway, ["/reports/summary.csv"], output, "head", "lazy");
      const { workers } = await get<FileLocations>(`/files/locations?path=${output}`);
      return workers.length === 1 && { output, id: workers[0]!.id };
    });
    const { pid } = await get<{ pid: number }>(`/processes/worker-${id}`);
    await tab.visit("/workers");
    await cluster.workers.find((worker) => worker.pid === pid)!.kill();
    await see("tr", new RegExp(`Worker ${id}.*lost`));
    await tab.visit("/lineage");
    await call(gateway, `/files/content?path=${output}`);
    await see("[aria-label=Recoveries] tr", new RegExp(`${output}.*done`, "i"));
    const defects = await inspect(page, "recovery");
    await tab.visit("/");
    await see("[aria-label=Problems]", "View masters");
    await see("[aria-label=Problems]", "View workers");
    assert.deepEqual([...defects, ...(await inspect(page, "problems"))], []);
  });

  it("loads without a quorum, and says what is wrong", async () => {
    await cluster.masters.find(({ running }) => running)!.kill();
    await tab.visit("/");
    await see("header", "No quorum");
    await page.reload();
    await see("[aria-label=Problems] [role=alert]", /Fix: .*View masters/);
    await see(".stat", "1 of 3");
    assert.deepEqual(await inspect(page, "no-quorum"), []);
    await tab.visit("/logs");
    await see("[role=log]", /info|warn/);
  });

  it("marks what it shows as stale when the gateway is gone", async () => {
    await tab.visit("/masters");
    await gateway.stop();
    await see("header", "Offline");
    await see("main", /Showing the last known state.*master-1/);
  });
});
