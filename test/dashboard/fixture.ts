/** A cluster with one master, a gateway and a signed-in browser, shared by one `describe` block. */
import assert from "node:assert/strict";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { Browser } from "playwright-core";
import { WeirClient } from "../../src/client/client.ts";
import { silentLogger } from "../../src/lib/logger.ts";
import { type DashboardTab, launchBrowser, openDashboard } from "../support/browser.ts";
import { startGateway, type TestGateway } from "../support/gateway.ts";
import { LocalCluster } from "../support/local-cluster.ts";

export const hostileMarkup = "<img src=x onerror=console.error('ran')>";

export class DashboardFixture {
  cluster!: LocalCluster;
  client!: WeirClient;
  gateway!: TestGateway;
  browser!: Browser;
  tab!: DashboardTab;
  /** The URLs that the page has requested during the current test. */
  readonly requests: URL[] = [];

  /** Registers Mocha hooks. `master` overrides the masters' settings. */
  constructor(master: object = {}) {
    before(async () => {
      const directory = await mkdtemp(join(tmpdir(), "weir-dashboard-"));
      this.cluster = await LocalCluster.start({ directory, masters: 1, overrides: { master } });
      this.client = await WeirClient.connect({
        config: this.cluster.config,
        logger: silentLogger,
        name: "test",
      });
      this.gateway = await startGateway(this.cluster);
      this.browser = await launchBrowser();
      this.tab = await openDashboard(this.browser, this.gateway);
      this.page.on("request", (request) => this.requests.push(new URL(request.url())));
    });
    afterEach(() => {
      this.requests.length = 0;
      assert.deepEqual(this.tab.errors.splice(0), []);
    });
    after(async () => {
      await this.browser?.close();
      await this.gateway?.stop();
      await this.client?.close();
      await this.cluster.kill();
      await rm(this.cluster.directory, { recursive: true, force: true });
    });
  }

  get page() {
    return this.tab.page;
  }

  /** Returns where the root UFS stores a path. */
  inUfs(path: string): string {
    return join(this.cluster.directory, "root", path);
  }

  press(name: string, within = "main"): Promise<void> {
    return this.page.locator(within).getByRole("button", { name, exact: true }).click();
  }

  see(selector: string, hasText: string | RegExp): Promise<void> {
    return this.page.locator(selector, { hasText }).first().waitFor();
  }

  async submit(label: string, text: string): Promise<void> {
    await this.page.getByLabel(label).fill(text);
    await this.page.keyboard.press("Enter");
  }

  async assertElementsAtMost(limit: number): Promise<void> {
    const count = await this.page.locator("main *").count();
    assert.ok(count <= limit, `The screen has ${count} elements`);
  }
}
