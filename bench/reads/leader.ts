/** Measures the leader's CPU time per first open, which limits the cold reads of a whole cluster. */
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { readCases, shuffled } from "../../test/support/read-costs/cases.ts";
import { runPass } from "../../test/support/read-costs/pass.ts";
import { keyOf, type SyntheticBucket } from "../../test/support/servers/synthetic-bucket.ts";
import { type Figure, figure, percentile, shown } from "../figure.ts";
import type { WeirReader } from "./systems.ts";

/** Without `readers`, the files are loaded from a list. */
const ways = [
  { way: "8-readers", ...readCases.sample, readers: 8 },
  { way: "64-readers", ...readCases.sample, readers: 64 },
  { way: "sparse-list", ...readCases.sample, readers: undefined },
  { way: "dense-list", ...readCases.epoch, readers: undefined },
];

/** Returns milliseconds per file for each way of reading. `directory` is for scratch files. */
export async function leaderCosts(
  weir: WeirReader,
  bucket: SyntheticBucket,
  directory: string,
): Promise<Map<string, number>> {
  const costs = new Map<string, number>();
  const list = join(directory, "list.txt");
  for (const { way, set, reads, readers } of ways) {
    const name = bucket.add(set);
    const root = await weir.attach(bucket, name);
    const lines = shuffled(reads, 0).map(({ file }) => `/${name}/${keyOf(set, file)}\n`);
    await writeFile(list, lines.join(""));
    const [beforeSeconds, beganMs] = [await weir.leaderCpuSeconds(), performance.now()];
    if (readers === undefined) await weir.command("fs", "load", "--from-list", list);
    else await runPass({ root, set, reads, readers });
    const rate = (1000 * reads.length) / (performance.now() - beganMs);
    const eachMs = (1000 * ((await weir.leaderCpuSeconds()) - beforeSeconds)) / reads.length;
    process.stderr.write(`leader-${way}: ${shown(eachMs)} ms per file, ${shown(rate)} files/s\n`);
    costs.set(way, eachMs);
  }
  return costs;
}

/** Returns the medians of several results of `leaderCosts`. */
export function leaderFigures(runs: readonly ReadonlyMap<string, number>[]): Figure[] {
  if (runs.length === 0) return [];
  return ways.map(({ way, summary }) => {
    const values = runs.map((costs) => costs.get(way)!);
    const setup = `CPU time of all threads of the leader; ${summary}`;
    return figure("reads", `leader-${way}`, percentile(values, 0.5), "ms/file", setup);
  });
}
