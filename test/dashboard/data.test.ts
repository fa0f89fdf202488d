import assert from "node:assert/strict";
import { mkdirSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { fromText } from "../../src/client/path-names.ts";
import { type DashboardTab, openDashboard } from "../support/browser.ts";
import { eventually } from "../support/eventually.ts";
import { Azurite } from "../support/servers/azurite.ts";
import { shellJob } from "../support/shell-job.ts";
import { configOfUser } from "../support/users.ts";
import { DashboardFixture } from "./fixture.ts";
import { inspect } from "./inspect.ts";
import { call } from "./workload.ts";

describe("The dashboard's view of data sets, data jobs and rights [needs: browser]", function () {
  this.timeout(300_000);
  const ui = new DashboardFixture({ writebackDelayMs: 0 });
  const local = (path: string) => join(ui.cluster.directory, path);
  const store = (path: string, content: string | Buffer, mode = 0o644) => {
    mkdirSync(dirname(local(path)), { recursive: true });
    writeFileSync(local(path), content, { mode });
  };
  const fiveFiles = (directory: string) => {
    for (const name of ["a", "b", "c", "d"]) store(`${directory}/${name}`, "small");
    store(`${directory}/e`, Buffer.alloc(32 * 2 ** 20, 1));
  };
  let user: DashboardTab;

  before(async () => {
    for (const path of ["images/flat/a.png", "images/flat/b.png", "images/deep/x/c.png"])
      store(path, path);
    fiveFiles("images/five");
    await ui.client.mounts.add("/images", `file://${local("images")}`, {
      immutable: true,
      shared: true,
    });
    await ui.client.dataSets.wait("/images");
    const { token } = (await configOfUser(ui.cluster, { uid: 4321 })).security;
    user = await openDashboard(ui.browser, ui.gateway, token);
  });
  afterEach(() => assert.deepEqual(user.errors, []));

  it("counts only the directories below one of a data set", async () => {
    await ui.tab.visit("/files?path=/images/flat");
    await ui.see(".facts", /Files2Directories0/);
    const paths = ["/images/flat/a.png", "/images/flat", "/images/deep", "/images", "/"];
    const usages = await Promise.all(paths.map((path) => ui.client.policies.usage(path)));
    assert.deepEqual(
      usages.map(({ usage }) => usage.directories),
      [0, 0, 1, 4, 5],
    );
  });

  it("offers only the actions that can succeed", async () => {
    await ui.client.mkdir("/home", { mode: 0o755 });
    await ui.client.setAttributes("/home", { uid: 4321 });
    await ui.client.mkdir("/common", { mode: 0o755 });
    await ui.client.mkdir("/frozen", { mode: 0o777 });
    await ui.client.policies.set("/frozen", { immutable: true });
    const file = { mode: 0o644, writeType: "THROUGH" } as const;
    for (const path of ["/home/own", "/common/other"])
      await ui.client.writeFile(path, Buffer.from("x"), file);
    await ui.client.setAttributes("/home/own", { uid: 4321 });
    const offered = async ({ page, visit }: DashboardTab, query: string) => {
      await visit(`/files?${query}`);
      const labels = await page
        .locator(".page-header button, .file-actions button")
        .allTextContents();
      return labels
        .map((label) => label.trim())
        .filter((label) => label !== "Persist")
        .join(", ");
    };
    const upload = "Upload folder, Upload files";
    assert.equal(await offered(user, "path=/common&name=other"), "Download, Load");
    assert.equal(await offered(user, "path=/home&name=own"), `${upload}, Download, Load, Free`);
    assert.equal(await offered(user, "path=/frozen"), "Load, Free");
    assert.equal(await offered(user, "path=/images"), "Load, Free");
    assert.equal(
      await offered(ui.tab, "path=/common&name=other"),
      `${upload}, Download, Load, Free, Pin`,
    );
    assert.equal(await offered(ui.tab, "path=/images"), "Load, Free, Pin");
    assert.equal(await offered(ui.tab, "path=/images/flat&name=a.png"), "Download, Load, Free");
    await ui.client.policies.set("/home", {
      cacheShare: { minBytes: undefined, maxBytes: 2 ** 20 },
    });
    assert.equal(
      await offered(user, "path=/home&name=own"),
      `${upload}, Download, Load, Free, Pin`,
    );
    await user.page.getByRole("button", { name: "Pin", exact: true }).click();
    await user.page.getByRole("button", { name: "Unpin" }).click();
    await user.page.getByRole("button", { name: "Pin", exact: true }).waitFor();
    await ui.client.policies.set("/home", { pin: { medium: undefined } });
    assert.equal(await offered(user, "path=/home"), `${upload}, Load, Free`);
    // Asking has changed nothing.
    assert.deepEqual(await ui.client.treeOps.all(), []);
    assert.equal((await ui.client.policies.get("/images")).own.pin, undefined);
    assert.equal((await ui.client.policies.usage("/common")).usage.files, 1);
  });

  it("offers nothing for a private file of a shared data set", async () => {
    const azurite = await Azurite.start();
    try {
      await azurite.container("labels").create();
      await ui.client.mounts.add("/labels", "az://labels", { options: azurite.options });
      for (const [name, mode] of [
        ["open", 0o644],
        ["private", 0o600],
      ] as const)
        await ui.client.writeFile(`/labels/${name}`, Buffer.from("x"), {
          mode,
          writeType: "THROUGH",
        });
      await ui.client.mounts.update("/labels", { immutable: true });
      await ui.client.dataSets.wait("/labels");
      await ui.client.mounts.update("/labels", { shared: true });
      await user.visit("/files?path=/labels&name=open");
      await user.page.getByRole("button", { name: "Download" }).waitFor();
      await user.visit("/files?path=/labels&name=private");
      await user.page.getByText("You may not read this file").waitFor();
      assert.equal(await user.page.locator(".file-actions button").count(), 0);
      await user.visit("/");
      await ui.client.mounts.remove("/labels");
    } finally {
      await azurite.close();
    }
  });

  for (const path of ["/five", "/images/five"]) {
    it(`counts all five files of a cancelled load of ${path}`, async () => {
      if (path === "/five") fiveFiles("root/five");
      await call(ui.gateway, "/files/sync", { method: "POST", json: { path: "/" } });
      const json = { kind: "load", path, bytesPerSecond: 64 * 1024 };
      await call(ui.gateway, "/data-jobs", { method: "POST", json });
      await ui.tab.visit("/data-jobs");
      await ui.see("tbody tr:first-child", /running[0-4] of 5 files/);
      await ui.press("Cancel", "tbody tr:first-child");
      await ui.see("tbody tr:first-child", /cancelled[0-4] of 5 files/);
      const meter = ui.page.locator("tbody tr:first-child [role=meter]");
      assert.ok(Number(await meter.getAttribute("aria-valuenow")) < 100);
    });
  }

  it("calls a data set whose list names a missing file failing, and says why", async () => {
    store("listed/here", "x");
    store("lists/names.txt", "here\ngone.png\n");
    const source = { kind: "list", uri: `file://${local("lists/names.txt")}` } as const;
    await ui.client.mounts.add("/listed", `file://${local("listed")}`, { source, shared: true });
    await ui.tab.visit("/mounts");
    await ui.see(
      "[aria-label=Mounts] tr",
      /^\/listed.*Failing.*failed to build its index.*gone\.png/,
    );
    await ui.see("[aria-label=Mounts] tr", /^\/images.*Healthy/);
    assert.deepEqual(await inspect(ui.page, "mounts-failing"), []);
    await user.visit("/mounts");
    const row = user.page.locator("tr", { hasText: /^\/listed.*Failing.*failed to build/ });
    await row.getByRole("button", { name: "Generations" }).click();
    await user.page.locator("dialog", { hasText: "The last build has failed" }).waitFor();
  });

  it("lists the generations of a data set, and who uses them", async () => {
    const job = shellJob('cat "$WEIR_IN_0"');
    const { id } = await ui.client.jobs.run({
      inputs: ["/images/flat/a.png"],
      outputs: ["/copy"],
      job,
    });
    await ui.client.dataSets.name("/images", "baseline");
    store("images/flat/new.png", "new");
    await ui.client.dataSets.sync("/images");
    await call(ui.gateway, "/files/content?path=/images/flat/new.png");
    await ui.tab.visit("/mounts");
    await ui.press("Generations", "tr:has-text('/images')");
    await ui.see("dialog tr", new RegExp(`^1baseline.*Recorded job ${id}`));
    await ui.see("dialog tr", /^2Current.*\S on \S/);
    assert.deepEqual(await inspect(ui.page, "mounts-generations"), []);
    await ui.press("Close");
  });

  it("names a conflict's file in the problems, the log and the audit log", async () => {
    const path = fromText("/日本.txt");
    await ui.client.writeFile(path, Buffer.from("ours"), { writeType: "MUST_CACHE" });
    writeFileSync(ui.inUfs("日本.txt"), "theirs");
    await call(ui.gateway, "/data-jobs", {
      method: "POST",
      json: { kind: "persist", path: "/日本.txt" },
    });
    await eventually("a conflict", async () => (await ui.client.writeback.conflicts())[0]);

    await user.visit("/");
    await user.page.getByText("1 conflict with changes").waitFor();
    assert.equal(await user.page.getByRole("link", { name: "View conflicts" }).count(), 0);
    await ui.tab.visit("/");
    await ui.see("[aria-label=Problems]", '"日本.txt"');
    await ui.page.getByRole("link", { name: "View conflicts" }).click();
    await ui.press("Dismiss", "table");
    await ui.see("main", "No conflicts");
    await ui.tab.visit("/logs");
    await ui.see(".process-log-line", /write-back conflicts.*path=日本\.txt/);
    await ui.tab.visit("/audit");
    await ui.see("tr", /dismissConflicts\{"items":\[\{"path":"\/[^"]*日本[^"]*"\}\]\}/);
  });
});
