import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { mkdirSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { once } from "node:events";
import type { FileList } from "../../src/api/schemas/files.ts";
import { openDashboard } from "../support/browser.ts";
import { startGateway, type TestGateway } from "../support/gateway.ts";
import { withCluster } from "../support/local-cluster.ts";
import { configOfUser } from "../support/users.ts";
import { DashboardFixture, hostileMarkup } from "./fixture.ts";
import { inspect } from "./inspect.ts";
import { call } from "./workload.ts";

describe("The dashboard's uploads [needs: browser]", function () {
  this.timeout(300_000);
  const ui = new DashboardFixture();
  const local = (path: string) => join(ui.cluster.directory, path);
  const text = (name: string, content: string) => ({
    name,
    mimeType: "text/html",
    buffer: Buffer.from(content),
  });
  const read = (path: string) => call(ui.gateway, `/files/content?path=${path}`);
  const namesIn = async (path: string, gateway = ui.gateway) =>
    (JSON.parse(await call(gateway, `/files/list?path=${path}`)) as FileList).entries.map(
      ({ name }) => name,
    );

  async function choose(files: string | ReturnType<typeof text>[], button = "Upload files") {
    const [chooser] = await Promise.all([ui.page.waitForEvent("filechooser"), ui.press(button)]);
    await chooser.setFiles(files);
  }
  async function visitNew(directory: string) {
    await ui.client.mkdir(directory);
    await ui.page.reload();
    await ui.tab.visit(`/files?path=${directory}`);
  }

  it("stores files, a folder and a dropped folder", async () => {
    await visitNew("/new");
    await choose([text(hostileMarkup, "a"), text("50% #é", "b"), text("empty", "")]);
    await ui.see("[role=status]", "3 of 3 files uploaded");
    await ui.see(".entry", "50% #é");
    for (const name of ["chosen", "dropped"]) {
      mkdirSync(local(`${name}/deep`), { recursive: true });
      writeFileSync(local(`${name}/deep/file`), name);
    }
    await choose(local("chosen"), "Upload folder");
    await ui.see("[role=status]", "4 of 4 files uploaded");

    const devTools = await ui.page.context().newCDPSession(ui.page);
    const data = { items: [], files: [local("dropped")], dragOperationsMask: 1 };
    for (const type of ["dragEnter", "dragOver", "drop"] as const) {
      if (type === "drop") await ui.see(".drop-zone", "Drop to upload to /new");
      await devTools.send("Input.dispatchDragEvent", { type, x: 600, y: 400, data });
    }
    await ui.see("[role=status]", "5 of 5 files uploaded");
    assert.deepEqual(await namesIn("/new"), [
      "50% #é",
      hostileMarkup,
      "chosen",
      "dropped",
      "empty",
    ]);
    for (const name of ["chosen", "dropped"])
      assert.equal(await read(`/new/${name}/deep/file`), name);
  });

  it("replaces only the version that the user agreed to replace", async () => {
    await visitNew("/old");
    await ui.client.writeFile("/old/a", Buffer.from("first"));
    await choose([text("a", "mine")]);
    await ui.see(".uploads li", /Already exists5 B/);
    await ui.press("Skip");
    assert.equal(await read("/old/a"), "first");

    await choose([text("a", "mine")]);
    await ui.see(".uploads li", /Already exists5 B/);
    await ui.client.writeFile("/old/a", Buffer.from("second"));
    await ui.press("Replace");
    await ui.see(".uploads li", /Already exists6 B/);
    assert.equal(await read("/old/a"), "second");
    await ui.press("Replace");
    await ui.see("[role=status]", "1 of 2 files uploaded");
    assert.equal(await read("/old/a"), "mine");
  });

  it("replaces only one file on a double click", async () => {
    await visitNew("/two");
    for (const name of ["a", "b"]) await ui.client.writeFile(`/two/${name}`, Buffer.from("old"));
    await choose([text("a", "new"), text("b", "new")]);
    await ui.see("[role=status]", "2 waiting");
    await ui.page.locator(".uploads .danger").first().dblclick();
    await ui.see("[role=status]", "1 of 2 files uploaded, 1 waiting");
    assert.deepEqual([await read("/two/a"), await read("/two/b")], ["new", "old"]);
  });

  it("keeps a file that someone writes during the upload", async () => {
    await visitNew("/race");
    const theirs = ["new", "newer"];
    await ui.page.route(
      /files\/content/,
      async (route) => {
        await ui.client.writeFile("/race/a", Buffer.from(theirs.shift()!));
        await route.continue();
      },
      { times: 2 },
    );
    await choose([text("a", "mine")]);
    await ui.see(".uploads li", /Already exists3 B/);
    await ui.press("Replace");
    await ui.see(".uploads li", /Already exists5 B/);
    assert.equal(await read("/race/a"), "newer");
  });

  it("shows progress, leaves nothing when cancelled, and streams a large file", async () => {
    await visitNew("/large");
    await ui.client.mkdir("/large/results");
    await ui.client.writeFile("/large/labels.csv", Buffer.from("id\n"));
    const content = randomBytes(80 * 2 ** 20);
    writeFileSync(local("weights.bin"), content);
    const devTools = await ui.page.context().newCDPSession(ui.page);
    const throttle = (uploadThroughput: number) =>
      devTools.send("Network.emulateNetworkConditions", {
        offline: false,
        latency: 0,
        downloadThroughput: -1,
        uploadThroughput,
      });
    await devTools.send("Network.enable");
    await throttle(2 ** 19);
    await choose([text("labels.csv", "x"), text("results", "x"), text("notes.txt", "x")]);
    await choose(local("weights.bin"));
    await ui.page
      .locator(".uploads li:has-text('weights') .meter:not([aria-valuenow='0'])")
      .waitFor();
    await ui.see(".uploads [role=alert]", "A directory has this name");
    assert.deepEqual(await inspect(ui.page, "file-uploads"), []);
    await ui.press("Cancel");
    await throttle(-1);
    assert.deepEqual(await namesIn("/large"), ["labels.csv", "notes.txt", "results"]);

    // The page must leave the reading to the browser, which needs no memory for it.
    await ui.page.evaluate(
      "for (const name of ['arrayBuffer', 'bytes', 'text']) File.prototype[name] = null",
    );
    await choose(local("weights.bin"));
    await ui.tab.visit("/mounts");
    await ui.tab.visit("/files?path=/large");
    await ui.see(".uploads li:has(.good)", "weights.bin");
    const stored = await ui.gateway.fetch("/api/v1/files/content?path=/large/weights.bin");
    assert.ok(content.equals(Buffer.from(await stored.arrayBuffer())));
  });

  it("explains a refusal, and forgets the uploads of a user who signs out", async () => {
    await ui.client.mkdir("/closed", { mode: 0o755 });
    await ui.client.setAttributes("/closed", { uid: 4321 });
    await ui.client.mkdir("/closed/sub", { mode: 0o755 });
    mkdirSync(local("sub"));
    writeFileSync(local("sub/a"), "x");
    const { token } = (await configOfUser(ui.cluster, { uid: 4321 })).security;
    const { page, visit } = await openDashboard(ui.browser, ui.gateway, token);
    await visit("/files?path=/closed");
    const [chooser] = await Promise.all([
      page.waitForEvent("filechooser"),
      page.getByRole("button", { name: "Upload folder" }).click(),
    ]);
    await chooser.setFiles(local("sub"));
    await page.locator(".uploads [role=alert]", { hasText: "may not" }).waitFor();
    await page.getByRole("button", { name: "Sign out" }).click();
    await page.getByLabel("Token").waitFor();
    await page.goto(`${ui.gateway.url}/#token=${ui.gateway.adminToken}`);
    await page.getByRole("heading", { name: "Overview" }).waitFor();
    await visit("/files?path=/closed/sub");
    await page.getByText("This directory is empty").waitFor();
    assert.equal(await page.locator(".uploads").count(), 0);
    await page.close();
  });

  /** Attacks from another site in the signed-in tab. Returns the statuses of the responses. */
  async function forgeUploads(gateway: TestGateway): Promise<number[]> {
    const site = createServer((_request, response) => response.end("<!doctype html>"));
    await once(site.listen(0, "127.0.0.1"), "listening");
    const { page } = await openDashboard(ui.browser, gateway);
    try {
      await page.goto(`http://127.0.0.1:${(site.address() as AddressInfo).port}/`);
      const url = (route: string) => `${gateway.url}/api/v1/files/${route}?path=/forged`;
      const put = `fetch("${url("content")}", { method: "PUT", body: "x", credentials: "include" })`;
      await assert.rejects(page.evaluate(put), /Failed to fetch/);
      const statuses: number[] = [];
      for (const enctype of ["text/plain", "multipart/form-data"]) {
        await page.setContent(
          `<iframe name="out"></iframe><form target="out" method="post" enctype="${enctype}"
            action="${url("append")}"><button name="a" value="b">Go</button></form>`,
        );
        const [response] = await Promise.all([
          page.waitForResponse(/append/),
          page.click("button"),
        ]);
        statuses.push(response.status());
      }
      assert.ok(!(await namesIn("/", gateway)).includes("forged"));
      return statuses;
    } finally {
      await page.close();
      site.close();
    }
  }

  it("accepts no upload from another site, even on an insecure cluster", async () => {
    assert.deepEqual(await forgeUploads(ui.gateway), [401, 401]);
    const options = { directory: local("insecure"), masters: 1, workers: 1 } as const;
    await withCluster(
      { ...options, overrides: { security: { insecure: true } } },
      async (cluster) => {
        const gateway = await startGateway(cluster);
        const statuses = await forgeUploads(gateway).finally(() => gateway.stop());
        assert.deepEqual(statuses, [403, 403]);
      },
    );
  });
});
