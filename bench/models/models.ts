/** `models`: how fast real loaders get a model's weights. */
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { chosen } from "../chosen.ts";
import type { Figure } from "../figure.ts";
import type { BenchOptions } from "../options.ts";
import { manyHosts } from "./many-hosts.ts";
import { oneHost, oneHostParts } from "./one-host.ts";
import type { Part } from "./part.ts";

/** Each function starts a cluster of its own, and measures those of its parts that are in `only`. */
const groups: readonly (readonly [readonly string[], (part: Part) => Promise<Figure[]>])[] = [
  [oneHostParts, oneHost],
  [["hosts"], manyHosts],
];

export async function run(options: BenchOptions): Promise<Figure[]> {
  const only = chosen(
    options.only,
    groups.flatMap(([names]) => names),
  );
  const figures: Figure[] = [];
  for (const [names, measure] of groups) {
    if (!names.some((name) => only.includes(name))) continue;
    const home = await mkdtemp(join(tmpdir(), "weir-models-"));
    try {
      figures.push(...(await measure({ ...options, only, home })));
    } finally {
      await rm(home, { recursive: true, force: true });
    }
  }
  return figures.map((each) => ({ ...each, bench: "models" }));
}
