import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { Azurite } from "../support/servers/azurite.ts";
import { DashboardFixture, hostileMarkup } from "./fixture.ts";
import { inspect } from "./inspect.ts";

describe("The dashboard's mounts and write-back screens [needs: browser]", function () {
  this.timeout(300_000);
  const ui = new DashboardFixture({ writebackDelayMs: 0 });
  const local = (name: string) => join(ui.cluster.directory, name);
  let azurite: Azurite;

  before(async () => {
    for (const name of ["hot", "cold"]) mkdirSync(local(name));
    azurite = await Azurite.start();
    await azurite.container("warehouse").create();
    const options = { ...azurite.options, maxHoleBytes: "1", syncIntervalMs: "600000" };
    await ui.client.mounts.add("/warehouse", "az://warehouse", { options });
    const layers = ["hot", "cold"].map((name) => ({ name, uri: `file://${local(name)}` }));
    await ui.client.mounts.addUnion("/archive", { layers, writeLayer: "hot" });
    // The mount refuses these sparse files.
    for (const path of ["/warehouse/kept.img", "/warehouse/dropped.img"]) {
      const { inode } = await ui.client.writeFile(path, Buffer.from("boot"), {
        writeType: "MUST_CACHE",
      });
      await ui.client.inodes.truncate(inode, 2 ** 20);
      await persist(path);
    }
    await ui.client.writeFile(`/${hostileMarkup}`, Buffer.from("ours"), {
      writeType: "MUST_CACHE",
    });
    writeFileSync(ui.inUfs(hostileMarkup), "theirs");
    await persist(`/${hostileMarkup}`);
  });
  after(() => azurite?.close());

  async function persist(path: string): Promise<void> {
    const json = { kind: "persist", path };
    assert.ok((await ui.gateway.fetch("/api/v1/data-jobs", { method: "POST", json })).ok);
  }

  it("lists mounts with their options and layers", async () => {
    await ui.tab.visit("/mounts");
    await ui.see("tr", /\/warehouse.*syncIntervalMs=600000.*2 operations/);
    await ui.see("tr", /\/archivehotReceives writes.*cold.*Healthy/);
    await ui.see("table[aria-label='Cache savings']", /Bytes saved.*\/warehouse\d/);
    assert.deepEqual(await inspect(ui.page, "mounts-union"), []);
  });

  it("lists the shares of the cache, with a minimum that does not fit", async () => {
    await ui.client.mkdir("/team");
    await ui.client.policies.set("/team", { cacheShare: { minBytes: 2 ** 50, maxBytes: 2 ** 51 } });
    await ui.client.writeFile("/team/file", Buffer.alloc(2048), { writeReplicas: 1 });
    await ui.tab.visit("/");
    await ui.see("table[aria-label='Shares of the cache']", /\/team.*reduced to.*2(\.0+)?\sKiB/);
    assert.deepEqual(await inspect(ui.page, "overview-shares"), []);
    await ui.client.policies.clear("/team");
  });

  it("discards and retries failed operations", async () => {
    await ui.tab.visit("/writeback");
    await ui.press("Failed");
    await ui.see("tr", /kept\.img.*are holes.*Failed/);
    await ui.see("tr", /dropped\.img.*Failed/);
    assert.deepEqual(await inspect(ui.page, "writeback-failed"), []);
    await ui.press("Discard", "tr:has-text('dropped.img')");
    await ui.press("Discard", "dialog");
    await ui.see(".toast", "Discarded");
    await ui.client.mounts.update("/warehouse", { unset: ["maxHoleBytes"] });
    await ui.press("Retry", "tr:has-text('kept.img')");
    await ui.press("All");
    await ui.see("main", "The queue is empty");
    const kept = await azurite.container("warehouse").getBlobClient("kept.img").getProperties();
    assert.equal(kept.contentLength, 2 ** 20);
    assert.equal((await ui.client.stat("/warehouse/dropped.img")).persistence, "none");
  });

  it("shows a conflict, and dismisses it", async () => {
    await ui.tab.visit("/writeback");
    await ui.see("tr:has-text('Both versions kept')", hostileMarkup);
    await ui.press("Dismiss", "table");
    await ui.see("main", "No conflicts");
    assert.deepEqual(await ui.client.writeback.conflicts(), []);
  });

  it("shows the age of the oldest change, and a store that keeps refusing [needs: root] [slow]", async () => {
    const disk = local("small");
    mkdirSync(disk);
    execFileSync("mount", ["-t", "tmpfs", "-o", "size=1m", "weir-test", disk]);
    try {
      mkdirSync(join(disk, "data"));
      await ui.client.mounts.add("/small", `file://${disk}/data`, {});
      await ui.client.writeFile("/small/big", Buffer.alloc(2 ** 21, 1));
      await ui.tab.visit("/");
      await ui.see(".stat", /Unpersisted.*1 change queued, the oldest for \d+ s/);
      const refusal = ui.page.locator("[aria-label=Problems] > *", {
        hasText: /"\/small" has refused all uploads for .*no space left/,
      });
      await refusal.waitFor({ timeout: 180_000 });
      assert.deepEqual(await inspect(ui.page, "overview-refusing-store"), []);
      await refusal.getByRole("link", { name: "View the queue" }).click();
      await ui.see("main", /1 operation · .* · oldest change \d.* ago/);
      await ui.see("tr", /\/small\/big.*no space left.*Retrying/);
      await ui.client.remove("/small/big");
      await ui.tab.visit("/");
      await ui.see(".stat", /Unpersisted.*0 changes queued$/);
      await refusal.waitFor({ state: "detached" });
    } finally {
      execFileSync("umount", ["--lazy", disk]);
    }
  });
});
