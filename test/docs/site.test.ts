/** Builds the documentation site, and uses it in headless Chromium. */
import assert from "node:assert/strict";
import { spawn, spawnSync } from "node:child_process";
import { appendFileSync, cpSync, mkdirSync, symlinkSync, writeFileSync } from "node:fs";
import { join, resolve } from "node:path";
import { launchBrowser } from "../support/browser.ts";
import { eventually } from "../support/eventually.ts";
import { freePorts } from "../support/free-ports.ts";
import { withTempDir } from "../support/temp-dir.ts";

const build = (...options: string[]) =>
  spawnSync("sh", ["scripts/docs-site.sh", "build", ...options], { encoding: "utf8" });

describe("the documentation site [needs: venv]", function () {
  this.timeout(600_000);

  it("finds a page by search, and shows the files that pages link to [needs: browser]", () =>
    withTempDir(async (directory) => {
      // GitHub Pages serves a project's site under a path.
      const { status, stderr } = build("--site-dir", join(directory, "weir"));
      assert.equal(status, 0, stderr);
      const [port] = await freePorts(1);
      const origin = `http://127.0.0.1:${port}`;
      const browser = await launchBrowser();
      const args = ["-m", "http.server", "--bind", "127.0.0.1", String(port)];
      const server = spawn("python3", args, { cwd: directory, stdio: "ignore" });
      try {
        await eventually("the web server", async () => (await fetch(origin)).ok);
        const page = await browser.newPage({ viewport: { width: 1280, height: 800 } });
        page.setDefaultTimeout(60_000);
        const problems: string[] = [];
        page.on("pageerror", (error) => problems.push(error.message));
        page.on("request", (request) => {
          if (!request.url().startsWith(`${origin}/weir/`)) problems.push(request.url());
        });
        await page.goto(`${origin}/weir/`);
        await page.getByRole("textbox", { name: "Search" }).pressSequentially("docker compose");
        await page.locator(".md-search-result a[href*='operations/compose/']").first().click();
        await page.waitForURL(/operations\/compose\//);
        await page.locator("article").getByRole("link", { name: "compose.yaml" }).first().click();
        await page.waitForURL(/source\/compose\.yaml\//);
        assert.match(await page.locator("article pre").innerText(), /^services:/m);
        assert.deepEqual(problems, []);
      } finally {
        server.kill();
        await browser.close();
      }
    }));

  it("fails on a link to a missing file or heading, and on a page that the index omits", () =>
    withTempDir(async (directory) => {
      const site = join(directory, "scripts/docs/site");
      cpSync("scripts/docs/site", site, { recursive: true });
      symlinkSync(resolve("dashboard"), join(directory, "dashboard"));
      mkdirSync(join(directory, "docs"));
      const write = (name: string, text: string) =>
        writeFileSync(join(directory, "docs", name), text);
      write("README.md", "# Index\n\n[A page](page.md)\n");
      write("page.md", "# A page\n");
      const options = ["--config-file", join(site, "mkdocs.yml")];
      assert.equal(build(...options).status, 0);

      write("omitted.md", "# Omitted\n");
      appendFileSync(join(directory, "docs/page.md"), "[a](a.md) [b](../b.ts) [c](README.md#c)\n");
      const { status, stderr } = build(...options);
      assert.equal(status, 1);
      for (const name of ["omitted.md", "'a.md'", "'../b.ts'", "'README.md#c'"]) {
        assert.ok(stderr.includes(name), stderr);
      }
      assert.equal(stderr.match(/^WARNING/gm)?.length, 4, stderr);
    }));
});
