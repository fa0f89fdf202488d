/** Checks how a screen looks, and saves it to `results/screenshots/`. */
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import type { Page } from "playwright-core";
import { settle } from "../support/browser.ts";

const axeSource = readFileSync(
  createRequire(import.meta.url).resolve("axe-core/axe.min.js"),
  "utf8",
);
const findViolations = `axe.run({ resultTypes: ["violations"] }).then(({ violations }) =>
  violations.map(({ id, nodes }) => [id, nodes[0].html, nodes[0].failureSummary].join(": ")))`;

/** axe is slow, so it sees each theme and each width once. The last view is the default one. */
const views = [
  { colorScheme: "dark", width: 1280, runsAxe: false },
  { colorScheme: "dark", width: 390, runsAxe: true },
  { colorScheme: "light", width: 390, runsAxe: false },
  { colorScheme: "light", width: 1280, runsAxe: true },
] as const;

/** Returns the accessibility violations and horizontal overflows of the current screen. */
export async function inspect(page: Page, name: string): Promise<string[]> {
  if (!(await page.evaluate("'axe' in window"))) await page.evaluate(`${axeSource};undefined`);
  const defects: string[] = [];
  for (const { colorScheme, width, runsAxe } of views) {
    const view = `${name}-${colorScheme}-${width}`;
    await page.emulateMedia({ colorScheme });
    await page.setViewportSize({ width, height: 800 });
    await settle(page);
    await page.screenshot({
      path: `results/screenshots/${view}.png`,
      fullPage: true,
      clip: { x: 0, y: 0, width, height: 1600 },
      caret: "initial",
    });
    const found = runsAxe ? await page.evaluate<string[]>(findViolations) : [];
    const contentWidth = await page.evaluate<number>("document.documentElement.scrollWidth");
    if (contentWidth > width) found.push(`the page is ${contentWidth} px wide`);
    defects.push(...found.map((defect) => `${view}: ${defect}`));
  }
  return defects;
}
