/**
 * The committed samples: local clusters that the builds of formats 15 and 16 have filled and stopped.
 * write-samples.ts makes them. Besides `.weir` and `ufs`, each has these:
 *
 *   observed.json     what the old build showed before it stopped
 *   old.weirbackup    a backup from just before the stop
 *   earlier/          the masters' directories after an earlier stop
 */
import { execFileSync } from "node:child_process";
import { readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { layoutOf } from "../../../src/lib/config/local-layout.ts";
import { type Home, withHome } from "./home.ts";
import type { Observed } from "./scenario.ts";

export const oldFormats = [15, 16] as const;
export type OldFormat = (typeof oldFormats)[number];

export function sampleOf(format: OldFormat): string {
  return join(import.meta.dirname, `samples/format-${format}.tar.gz`);
}

/** Runs `use` in a directory with the sample, as if the old build had run there. */
export function withSample<T>(
  format: OldFormat,
  use: (home: Home, observed: Observed) => Promise<T>,
): Promise<T> {
  return withHome(async (home) => {
    execFileSync("tar", ["-xzpf", sampleOf(format), "--no-same-owner", "-C", home.path]);
    const json = await readFile(home.at("observed.json"), "utf8");
    const { home: old, ...observed } = JSON.parse(json) as Observed & { home: string };
    // The generated configuration is the only state with the absolute paths of the home.
    const { config, memory } = layoutOf(home.path);
    const text = await readFile(config, "utf8");
    const moved = text.replaceAll(layoutOf(old).memory, memory).replaceAll(old, home.path);
    await writeFile(config, moved);
    return await use(home, observed);
  });
}
