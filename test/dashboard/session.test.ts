/** Signing in and out, and what each kind of user can do. */
import assert from "node:assert/strict";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { Browser, Page } from "playwright-core";
import { WeirClient } from "../../src/client/client.ts";
import { silentLogger } from "../../src/lib/logger.ts";
import { launchBrowser, openDashboard, settle } from "../support/browser.ts";
import { startGateway, type TestGateway } from "../support/gateway.ts";
import { LocalCluster, withCluster } from "../support/local-cluster.ts";
import { inspect } from "./inspect.ts";

describe("A dashboard session [needs: browser]", function () {
  this.timeout(120_000);
  let cluster: LocalCluster;
  let gateway: TestGateway;
  let admin: WeirClient;
  let browser: Browser;

  before(async () => {
    const directory = await mkdtemp(join(tmpdir(), "weir-dashboard-"));
    cluster = await LocalCluster.start({ directory, masters: 1 });
    gateway = await startGateway(cluster);
    admin = await WeirClient.connect({
      config: cluster.config,
      logger: silentLogger,
      name: "test",
    });
    await admin.users.add({ name: "ann", role: "user", uid: 1000, gid: 1000, groups: [] });
    browser = await launchBrowser();
  });
  afterEach(() => Promise.all(browser.contexts().map((context) => context.close())));
  after(async () => {
    await browser?.close();
    await admin?.close();
    await gateway?.stop();
    await cluster.close();
    await rm(cluster.directory, { recursive: true, force: true });
  });

  const heading = (page: Page, name: string) =>
    page.getByRole("heading", { name, level: 1 }).waitFor();
  const button = (page: Page, name: string) => page.getByRole("button", { name, exact: true });

  it("starts from a link, which leaves the tab's history, and lasts until sign-out", async () => {
    const { page, errors } = await openDashboard(browser, gateway);
    await heading(page, "Overview");
    assert.deepEqual(await page.evaluate("navigation.entries().map(({ url }) => url)"), [
      `${gateway.url}/#/`,
    ]);
    await button(page, "Switch to the dark theme").click();
    await page.reload();
    await button(page, "Switch to the light theme").waitFor();
    await button(page, "Sign out").click();
    await heading(page, "Sign in");
    assert.equal(await page.evaluate("sessionStorage.length"), 0);
    assert.deepEqual(errors, []);
  });

  it("refuses bad and expired tokens, keeps the route, and ends on revocation", async () => {
    const { page, errors, visit } = await openDashboard(browser, gateway, "");
    const paste = async (text: string) => {
      await page.getByLabel("Token").fill(text);
      await page.keyboard.press("Enter");
    };
    const refusal = (hasText: RegExp) => page.getByRole("alert").filter({ hasText }).waitFor();
    const shortLived = await admin.users.createToken("ann", { ttlMs: 1000 });
    await visit("/masters");
    assert.deepEqual(await inspect(page, "sign-in"), []);
    await paste("…");
    await refusal(/not a token/);
    await paste(shortLived.token);
    await refusal(/expired/);
    const { id, token } = await admin.users.createToken("ann");
    await paste(` ${gateway.url}/#token=${token} `);
    await heading(page, "Masters");
    await admin.users.revokeToken(id);
    await refusal(/revoked/);
    assert.deepEqual(errors, []);
  });

  it("offers an ordinary user on a phone only screens that work", async () => {
    const { token } = await admin.users.createToken("ann");
    const { page, errors, visit } = await openDashboard(browser, gateway, token);
    await page.setViewportSize({ width: 390, height: 800 });
    await visit("/audit");
    await page.getByText("Only admins can see this screen").waitFor();
    for (const link of await page.locator("header nav a").all()) {
      await button(page, "Menu").click();
      await link.click();
      await settle(page);
      errors.push(...(await page.getByRole("alert").allInnerTexts()));
      assert.equal(await button(page, "Drain").count(), 0);
    }
    assert.deepEqual(errors, []);
  });

  it("lets an admin drain a worker with the keyboard, and forget a lost one", async () => {
    const { page, errors, visit } = await openDashboard(browser, gateway);
    await visit("/workers");
    await button(page, "Drain").first().focus();
    for (const key of ["Enter", "Escape", "Enter", "Tab", "Enter"]) {
      await page.keyboard.press(key);
      await settle(page);
    }
    await page.getByText("Safe to stop").waitFor();
    await button(page, "Stop draining").click();
    await button(page, "Drain").nth(1).waitFor();
    await cluster.workers[0]!.kill();
    await button(page, "Forget").click();
    await button(page, "Forget").nth(1).click();
    await page.getByText("Forgot worker").waitFor();
    assert.deepEqual(errors, []);
  });

  it("needs no token on an insecure cluster, and says so", () => {
    const directory = join(cluster.directory, "insecure");
    const overrides = { security: { insecure: true } };
    return withCluster({ directory, masters: 1, workers: 0, overrides }, async (insecure) => {
      const open = await startGateway(insecure);
      try {
        const { page } = await openDashboard(browser, open);
        await page.locator("header").getByText("Authentication is off").waitFor();
        await page.getByRole("link", { name: "View workers" }).click();
        await page.getByText("No known workers").waitFor();
        assert.equal(await button(page, "Sign out").count(), 0);
      } finally {
        await open.stop();
      }
    });
  });
});
