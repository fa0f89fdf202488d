/** Drives the dashboard in the system's headless Chromium. Tag such tests `[needs: browser]`. */
import { execFileSync } from "node:child_process";
import { type Browser, chromium, type Page } from "playwright-core";
import type { TestGateway } from "./gateway.ts";

export interface DashboardTab {
  readonly page: Page;
  /** Uncaught exceptions, console errors, CSP violations and requests to other sites so far. */
  readonly errors: string[];
  /** Opens a route such as `/files?path=/data`, and waits until nothing is loading. */
  readonly visit: (route: string) => Promise<void>;
}

/** The caller closes the browser. `CHROMIUM` names another executable. */
export function launchBrowser(): Promise<Browser> {
  const executablePath =
    process.env["CHROMIUM"] ??
    execFileSync("sh", ["-c", "command -v chromium"], { encoding: "utf8" }).trim();
  return chromium.launch({ executablePath, args: ["--disable-gpu", "--font-render-hinting=none"] });
}

/** Opens the sign-in link in a new profile. With an empty token, opens the plain URL. */
export async function openDashboard(
  browser: Browser,
  { url, adminToken }: Pick<TestGateway, "url" | "adminToken">,
  token = adminToken,
): Promise<DashboardTab> {
  const page = await browser.newPage({
    viewport: { width: 1280, height: 800 },
    reducedMotion: "reduce",
  });
  page.setDefaultTimeout(60_000);
  const errors: string[] = [];
  page.on("pageerror", (error) => errors.push(error.stack ?? error.message));
  page.on("request", (request) => {
    if (new URL(request.url()).origin !== url) errors.push(`Requested ${request.url()}`);
  });
  page.on("console", (message) => {
    // Chromium logs every failed API request, even one that the dashboard handles.
    const isApiFailure = message.location().url.startsWith(`${url}/api/`);
    if (message.type() === "error" && !isApiFailure) errors.push(message.text());
  });
  await page.goto(token === "" ? url : `${url}/#token=${token}`);
  const visit = async (route: string) => {
    await page.goto(`${url}/#${route}`);
    await settle(page);
  };
  return { page, errors, visit };
}

/** Waits until the page has rendered its last change, and nothing is loading. */
export async function settle(page: Page): Promise<void> {
  await page.evaluate("new Promise((r) => requestAnimationFrame(() => requestAnimationFrame(r)))");
  await page.locator("[aria-busy=true]").first().waitFor({ state: "detached" });
}
