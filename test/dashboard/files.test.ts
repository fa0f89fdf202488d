import assert from "node:assert/strict";
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { openDashboard } from "../support/browser.ts";
import { configOfUser } from "../support/users.ts";
import { DashboardFixture, hostileMarkup } from "./fixture.ts";
import { inspect } from "./inspect.ts";

/** Names as latin1 bytes, and how the dashboard shows them. */
const hostileNames = {
  [hostileMarkup]: hostileMarkup,
  "100%25 #a?b=c&d+%": "100%25 #a?b=c&d+%",
  "two\nlines ": "two\\nlines␣",
  "photo\xe2\x80\xaegnp.exe": "photo\\u{202E}gnp.exe",
  "caf\xe9\xff": "caf\\xE9\\xFF",
  "caf\xc3\xa9": "café",
};
const html = "<script>console.error('ran')</script>";

describe("The dashboard's file browser [needs: browser]", function () {
  this.timeout(300_000);
  const ui = new DashboardFixture();

  before(async () => {
    for (const name of ["data/images", "hostile"]) mkdirSync(ui.inUfs(name), { recursive: true });
    for (const i of [1, 2, 3])
      writeFileSync(ui.inUfs(`data/train-${i}.parquet`), Buffer.alloc(i * 2 ** 20, "x"));
    writeFileSync(ui.inUfs("data/page.html"), html);
    writeFileSync(ui.inUfs("data/_SUCCESS"), "");
    writeFileSync(ui.inUfs("data/secret"), "secret", { mode: 0o600 });
    await ui.client.writeFile("/data/scratch", Buffer.from("draft"), { writeType: "MUST_CACHE" });
    await ui.client.symlink("../data/images", "/data/latest");
  });

  async function download(): Promise<string> {
    const [file] = await Promise.all([ui.page.waitForEvent("download"), ui.press("Download")]);
    assert.ok(!file.url().includes(ui.gateway.adminToken));
    return readFileSync(await file.path(), "utf8");
  }

  it("loads, pins and frees a file", async () => {
    await ui.tab.visit("/files?path=/data/train-2.parquet");
    await ui.see("tr", "2 MiB0%Persisted");
    await ui.press("Load");
    await ui.see("tr", "2 MiB100%");
    await ui.see(".inspector", /Loaded 2 MiB.*LocationsWorker \d+/);
    await ui.press("Pin");
    await ui.page.getByRole("img", { name: "Pinned" }).waitFor();
    assert.deepEqual(await inspect(ui.page, "file-details"), []);
    await ui.press("Unpin");
    await ui.see("button", /^Pin$/);
    await ui.press("Free");
    await ui.see("tr", "2 MiB0%");
  });

  it("persists a directory after asking", async () => {
    await ui.tab.visit("/files?path=/data");
    await ui.see("tr", /scratch.*Cache only/);
    await ui.press("Persist");
    await ui.press("Persist", "dialog");
    await ui.see("tr", /scratch.*Persisted/);
    assert.equal(readFileSync(ui.inUfs("data/scratch"), "utf8"), "draft");
  });

  it("follows a symbolic link, and reports a missing path", async () => {
    await ui.tab.visit("/files?path=/data&name=latest");
    await ui.page.getByRole("link", { name: "../data/images" }).click();
    await ui.see("main", "This directory is empty");
    await ui.submit("Jump to name", "/nowhere");
    await ui.see("[role=alert]", "/nowhere");
  });

  it("saves HTML and empty files without leaving the page or running a script", async () => {
    for (const [name, content] of Object.entries({ "page.html": html, _SUCCESS: "" })) {
      await ui.tab.visit(`/files?path=/data&name=${name}`);
      assert.equal(await download(), content);
      await ui.see("h2", name);
    }
  });

  it("shows, opens and downloads hostile names", async () => {
    for (const [name, shown] of Object.entries(hostileNames)) {
      await ui.client.mkdir(`/hostile/${name}`);
      await ui.client.writeFile(`/hostile/${name}/${name}`, Buffer.from(shown));
      await ui.tab.visit("/files?path=/hostile");
      await ui.page.locator(".entry.directory", { hasText: shown }).click();
      await ui.page.locator(".entry.file", { hasText: shown }).click();
      await ui.page.reload();
      assert.equal(await download(), shown);
      assert.equal(await ui.page.locator(".inspector h2").textContent(), shown);
      assert.equal(await ui.page.locator("main img").count(), 0);
    }
    await ui.client.mkdir(`/hostile/${"W".repeat(255)}`);
    await ui.tab.visit("/files?path=/hostile");
    assert.deepEqual(await inspect(ui.page, "file-names"), []);
  });

  it("offers a read-only user no changes, and no download of a private file", async () => {
    const { token } = (await configOfUser(ui.cluster, { uid: 4321, role: "read-only" })).security;
    const { page, visit } = await openDashboard(ui.browser, ui.gateway, token);
    await visit("/files?path=/data&name=secret");
    await page.getByText("You may not read this file").waitFor();
    assert.equal(await page.locator(".file-actions button").count(), 0);
    await visit("/files?path=/data&name=page.html");
    await page.getByRole("button", { name: "Download" }).waitFor();
    assert.deepEqual(await page.locator(".file-actions button").allTextContents(), ["Download"]);
    assert.equal(await page.getByRole("button", { name: "Upload" }).count(), 0);
    await page.close();
  });

  it("fetches and renders only the visited pages of 100,000 files", async () => {
    const many = join(ui.cluster.directory, "many");
    mkdirSync(many);
    for (let i = 0; i < 100_000; i++) {
      writeFileSync(join(many, `part-${String(i).padStart(5, "0")}`), "");
    }
    await ui.client.mounts.add("/many", `file://${many}`);
    const startsAt = async (name: string) => {
      await ui.see("tbody tr:first-child", name);
      await ui.assertElementsAtMost(2500);
    };
    ui.page.setDefaultTimeout(180_000); // the first visit loads the directory from the UFS
    await ui.tab.visit("/files?path=/many");
    await startsAt("part-00000");
    await ui.press("Next page");
    await startsAt("part-00100");
    await ui.press("Previous page");
    await startsAt("part-00000");
    await ui.submit("Jump to name", "part-73210");
    await startsAt("part-73210");
    await ui.tab.visit("/files?path=/many/part-99999");
    await startsAt("part-99999");
    await ui.see(".inspector h2", "part-99999");

    // Polling repeats requests, so only the number of distinct ones is independent of timing.
    const urls = new Set(ui.requests.filter(({ search }) => search.includes("/many")).map(String));
    assert.ok(urls.size <= 16, [...urls].join("\n"));
    for (const url of urls) if (url.includes("/list")) assert.match(url, /limit=100&/);
  });
});
