import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import type { FailureList } from "../../src/api/schemas/failed-runs.ts";
import type { LineageGraph } from "../../src/api/schemas/lineage.ts";
import type { LineageId } from "../../src/lib/ids.ts";
import { openDashboard, settle } from "../support/browser.ts";
import { shellJob } from "../support/shell-job.ts";
import { configOfUser } from "../support/users.ts";
import { DashboardFixture } from "./fixture.ts";
import { inspect } from "./inspect.ts";
import { call } from "./workload.ts";

describe("The dashboard's view of failed, waiting and earlier runs [needs: browser]", function () {
  this.timeout(300_000);
  const ui = new DashboardFixture();
  const job = (name: string, script: string, inputs: string[] = []) => ({
    name,
    inputs,
    outputs: [`/${name}`],
    job: shellJob(script),
  });
  const get = async <T>(path: string, token?: string) =>
    JSON.parse(await call(ui.gateway, path, { token })) as T;
  const failures = async (token?: string) =>
    (await get<FailureList>("/lineage/failures", token)).failures.map(({ name }) => name);
  const boxes = (name: string) => ui.page.locator(".job-box", { hasText: name });
  let userToken: string;

  before(async () => {
    userToken = (await configOfUser(ui.cluster, { uid: 4321 })).security.token!;
  });

  it("finds a failed weir run by its name, with its log and its files", async () => {
    const script = "echo 'epoch 1' >&2; echo state > dump.txt; echo partial; exit 3";
    await assert.rejects(ui.client.jobs.run(job("train", script)), { code: "JobFailed" });
    await ui.tab.visit("/lineage");
    await ui.submit("Search jobs", "train");
    await ui.see("[aria-label=Jobs] tr", "train/trainFailed");
    await ui.see(".inspector", /train Failed.*Exit code3/);
    await ui.see(".inspector [role=log]", "epoch 1");
    const row = ui.page.locator("[aria-label='Kept files'] > div", { hasText: "work/dump.txt" });
    const [file] = await Promise.all([
      ui.page.waitForEvent("download"),
      row.getByRole("button").click(),
    ]);
    assert.equal(readFileSync(await file.path(), "utf8"), "state\n");
    assert.deepEqual(await inspect(ui.page, "lineage-failed-run"), []);
    assert.deepEqual([await failures(), await failures(userToken)], [["train"], []]);

    await ui.client.jobs.run(job("train", "echo model"));
    await ui.see(".job-box", /train(Cached|Persisted)/);
    assert.deepEqual([await boxes("train").count(), await failures()], [1, []]);
  });

  it("keeps a watched job on the screen when weir run removes it", async () => {
    // These are the steps of `weir run`, with pauses for the page.
    const { id } = await ui.client.jobs.submit(job("watched", "echo last words >&2; exit 4"));
    await ui.tab.visit(`/lineage?job=${id}&around=${id}`);
    await ui.see(".inspector h2", "watched Recorded");
    await ui.client.lineages
      .run(id)
      .catch((error: unknown) => ui.client.jobs.withdrawAfter(error, id));
    await ui.see("[aria-label='Failed runs'] tr", "watched");
    await ui.see(".inspector", /The run has failed.*Exit code4.*Loglast words/s);
    assert.match((await boxes("watched").textContent())!, /Failed$/);
    assert.equal(await ui.page.getByText("Showing the last known state").count(), 0);
  });

  it("tells of a failed weir run of a job that has succeeded before", async () => {
    const { id } = await ui.client.jobs.run(job("edited", "echo good"));
    await assert.rejects(ui.client.jobs.run(job("edited", "echo typo >&2; exit 5")));
    await ui.tab.visit(`/lineage?job=${id}`);
    await ui.page.getByRole("link", { name: "See the failure" }).click();
    await ui.see(".inspector [role=log]", "typo");
    assert.equal(await boxes("edited").count(), 1);
  });

  it("shows one failed job after its reproduction has failed, and can try again", async () => {
    await ui.client.writeFile("/raw", Buffer.from("fine\n"));
    const clean = job("clean", 'grep fine "$WEIR_IN_0"', ["/raw"]);
    const { id } = await ui.client.jobs.run(clean);
    const count = await ui.client.jobs.run(job("count", 'wc -l < "$WEIR_IN_0"', ["/clean"]));
    await ui.client.writeFile("/raw", Buffer.from("broken\n"));
    await ui.tab.visit(`/lineage?job=${id}&around=${id}`);
    await ui.press("Reproduce", ".inspector");
    await ui.see(".toast", "Cannot reproduce");
    await ui.press("Dismiss");
    await ui.see(".job-box.bad", /cleanFailed$/);
    await ui.see(".inspector", /clean Failed.*Stale.*\/raw.*exit 1/s);
    await ui.see(".job-box.warn", /countStale$/);
    assert.equal(await ui.page.locator(".job-box").count(), 2);
    assert.deepEqual(await inspect(ui.page, "lineage-failed-update"), []);

    const update = await ui.client.jobs.resolve("clean");
    for (const query of [`job=${id}`, `job=${update}`, "path=/count"]) {
      const { nodes } = await get<LineageGraph>(`/lineage/graph?${query}`);
      const shown = nodes.map((node) => [node.id, node.otherId, node.parents]);
      assert.deepEqual(
        shown,
        [
          [update, id, []],
          [count.id, undefined, [update]],
        ],
        query,
      );
    }
    const states = await ui.client.jobs.states([id, update]);
    assert.deepEqual([states.get(id), states.get(update)], ["stale", "failed"]);

    await ui.client.writeFile("/raw", Buffer.from("fine again\n"));
    await ui.press("Reproduce", ".inspector");
    await ui.see(".job-box", /clean(Cached|Persisted)/);
    assert.equal(await ui.page.locator(".job-box").count(), 2);
  });

  it("shows the log and the time in I/O of an earlier run", async () => {
    const ids: LineageId[] = [];
    for (const word of ["first", "second"])
      ids.push((await ui.client.jobs.run(job("tune", `echo ${word} try >&2; echo ${word}`))).id);
    await ui.tab.visit(`/lineage?job=${ids[1]}`);
    await ui.see(".inspector [role=log]", "second try");
    await ui.see(`[aria-label=Runs] tr:has(strong:text-is("#${ids[0]}"))`, /I\/O \d/);
    await ui.press("Log", `[aria-label=Runs] tr:has(strong:text-is("#${ids[0]}"))`);
    await ui.see("dialog [role=log]", "first try");
    await ui.see("dialog", /I\/O: .* for inputs before the start, 0 s in reads while running/);
    assert.deepEqual(await inspect(ui.page, "lineage-earlier-log"), []);
    await ui.press("Close");
  });

  for (const how of ["signing out", "another sign-in link"]) {
    it(`leaves nothing of an administrator's session after ${how}`, async () => {
      const name = `payroll-${how.length}`;
      const { id } = await ui.client.jobs.submit(job(name, "echo salary-list >&2; exit 1"));
      const { page, visit, errors } = await openDashboard(ui.browser, ui.gateway);
      await visit(`/files?path=/&name=${name}`);
      await visit(`/lineage?job=${id}`);
      await page.getByRole("button", { name: "Run", exact: true }).click();
      await page.locator(".toast", { hasText: "salary-list" }).waitFor();
      if (how === "signing out") {
        await page.getByRole("button", { name: "Sign out" }).click();
        await page.getByLabel("Token").fill(userToken);
        await page.keyboard.press("Enter");
      } else await page.evaluate(`location.replace("#token=${userToken}")`);
      await page.locator(".account", { hasText: "user-4321" }).waitFor();
      await settle(page);
      assert.doesNotMatch(page.url() + (await page.content()), /payroll|salary|job=/);
      await page.evaluate("history.back()");
      await page.getByRole("heading", { name: "Files", level: 1 }).waitFor();
      assert.equal(page.url(), `${ui.gateway.url}/#/files`);
      assert.deepEqual(errors, []);
      await page.close();
    });
  }

  it("says why a job waits", async () => {
    const { id } = await ui.client.jobs.submit(job("patient", "echo done"));
    await Promise.all(ui.cluster.workers.map((worker) => worker.kill()));
    await call(ui.gateway, `/lineage/jobs/${id}/run?waitMs=1000`, { method: "POST" });
    await ui.tab.visit(`/lineage?job=${id}`);
    await ui.see(".inspector", /The job waits for .*worker/);
    await ui.see("[aria-label=Jobs] tr", /patient.*QueuedWaits for .*worker/);
    assert.deepEqual(await inspect(ui.page, "lineage-waiting"), []);
  });
});
