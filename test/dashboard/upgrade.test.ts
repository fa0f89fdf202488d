/** Watches a real rolling upgrade in the dashboard, and finalizes it there. */
import assert from "node:assert/strict";
import { join } from "node:path";
import { lastWordsOf } from "../../src/kubernetes/operator/cluster/observe.ts";
import { formatVersion } from "../../src/lib/codec/format-version.ts";
import { thisBuild } from "../../src/lib/package.ts";
import { openDashboard } from "../support/browser.ts";
import type { ControlledProcess } from "../support/local-cluster.ts";
import { installNextRelease, nextBuild } from "../support/next-release.ts";
import { configOfUser } from "../support/users.ts";
import { DashboardFixture } from "./fixture.ts";
import { inspect } from "./inspect.ts";

describe("The dashboard, during an upgrade, [needs: browser]", function () {
  this.timeout(120_000);
  this.bail(true);
  const upgraded: ControlledProcess[] = [];
  after(() => Promise.all(upgraded.map((each) => each.kill())));
  const ui = new DashboardFixture();
  const next = nextBuild.newestFormat;
  let programs: Record<"master" | "worker", string>;
  before(async () => {
    programs = await installNextRelease(join(ui.cluster.directory, "next"));
  });

  async function upgrade(old: ControlledProcess, program: string): Promise<void> {
    await old.kill();
    const successor = old.withProgram(program);
    upgraded.push(successor);
    successor.start();
    await successor.ready();
  }

  it("links from the release to its screen", async () => {
    const name = `Weir ${thisBuild.release}, cluster version ${formatVersion}`;
    await ui.page.getByRole("link", { name }).click();
    await ui.see("main", "No upgrade is in progress");
    assert.equal(await ui.page.locator("main button").count(), 0);
  });

  it("shows each release, and what the upgrade waits for", async () => {
    await ui.client.writeFile("/opens-a-session", Buffer.alloc(0));
    await upgrade(ui.cluster.masters[0]!, programs.master);
    await ui.tab.visit("/");
    await ui.page.getByRole("link", { name: "View the upgrade" }).click();
    await ui.see(".notice", `worker-2 still runs release ${thisBuild.release}`);
    await ui.see("[aria-label=Servers] tr", `master-1${nextBuild.release}`);
    await ui.see("[aria-label=Clients] tr", thisBuild.release);
    assert.equal(await ui.page.locator("main button").count(), 0);
    assert.deepEqual(await inspect(ui.page, "upgrade-rolling"), []);
    const refusal = await ui.gateway.fetch("/api/v1/cluster/upgrade/finalize", { method: "POST" });
    assert.equal(refusal.status, 422);
    assert.match(await refusal.text(), /worker-2 still runs/);
  });

  it("lets only an admin finalize, after a warning, and audits that", async () => {
    await Promise.all(ui.cluster.workers.map((each) => upgrade(each, programs.worker)));
    const { token } = (await configOfUser(ui.cluster, { uid: 1234, role: "read-only" })).security;
    const viewer = await openDashboard(ui.browser, ui.gateway, token);
    await viewer.visit("/upgrade");
    await viewer.page.getByText(`All servers support version ${next}`).waitFor();
    assert.equal(await viewer.page.locator("main button").count(), 0);
    await viewer.page.close();

    await ui.press("Finalize");
    await ui.see("dialog", "cannot be undone");
    await ui.press("Finalize", "dialog");
    await ui.see("main", new RegExp(`No upgrade is in progress.*Cluster version${next}`));
    await ui.tab.visit("/audit");
    await ui.see("tr", new RegExp(`finalizeUpgrade.*${next}`));
  });

  it("ends with a cluster that refuses an old worker, in words that the operator finds", async () => {
    await upgraded.at(-1)!.kill();
    const old = ui.cluster.workers.find(({ name }) => name === upgraded.at(-1)!.name)!;
    old.start();
    assert.notEqual(await old.gone(), 0);
    // Kubernetes keeps this much of a failed container's log.
    assert.match(lastWordsOf((await old.log()).slice(-2048))!, /^Cannot .*install a newer release/);
  });
});
