/** Cold reads on loopback, and cached epochs, against `rclone mount` with its cache. */
import { mkdir } from "node:fs/promises";
import { join } from "node:path";
import { settledCounts } from "../../test/support/read-costs/pass.ts";
import type { DataSet } from "../../test/support/servers/synthetic-bucket.ts";
import { using } from "../everyday/systems.ts";
import { compare, type Figure } from "../figure.ts";
import { type BucketReader, rclone, WeirReader } from "../reads/systems.ts";
import { type Part, repeat } from "./part.ts";
import { type Case, imagesOf, rateOf, rateRow, runCase, shardsOf, type Sizes } from "./workload.ts";

export async function againstRclone(part: Part): Promise<Figure[]> {
  const { bucket } = part;
  /** Returns the results of a cold pass and, for an epoch, of a cached one. */
  const passes = async (reader: BucketReader, set: DataSet, each: Case, sizes: Sizes) => {
    const flags = [each === "epoch" ? "--immutable" : "--read-only"];
    const root = await reader.attach(bucket, bucket.add(set), flags);
    const cold = await runCase(each, root, sizes);
    await settledCounts(bucket);
    if (each !== "epoch") return { cold };
    await runCase("forget", root, sizes);
    return { cold, cached: await runCase(each, root, sizes) };
  };
  const figures: Figure[] = [];
  for (const place of ["local", "remote"]) {
    const home = join(part.home, place);
    await mkdir(home);
    const settings = { client: { shortCircuit: place === "local" } };
    const measure = async (weir: WeirReader, peer: BucketReader, sizes: Sizes) => {
      const rows: Figure[] = [];
      for (const each of ["streams", "epoch"] as const) {
        const set = each === "epoch" ? imagesOf(sizes) : shardsOf(sizes);
        const theirs = await passes(peer, set, each, sizes);
        const ours = await passes(weir, set, each, sizes);
        for (const pass of ["cold", "cached"] as const) {
          if (ours[pass] === undefined) continue;
          const row = rateRow(`${each}-${pass}-${place}`, each, ours[pass], `${place} workers`);
          rows.push(compare(row, { name: "rclone mount", value: rateOf(each, theirs[pass]!) }));
        }
      }
      return rows;
    };
    const rows = await using(new WeirReader(home, settings), (weir) =>
      using(rclone(home), (peer) => repeat(part, (sizes) => measure(weir, peer, sizes))),
    );
    figures.push(...rows);
  }
  return figures;
}
