/** The input of one part of `node`. */
import type { SyntheticBucket } from "../../test/support/servers/synthetic-bucket.ts";
import type { Figure } from "../figure.ts";
import { logged, medians } from "../throughput/figures.ts";
import type { Sizes } from "./workload.ts";

export interface Part extends Sizes {
  /** An empty directory that every user can reach. It is removed afterwards. */
  readonly home: string;
  /** A bucket without latency. */
  readonly bucket: SyntheticBucket;
  readonly runs: number;
}

/** Returns the medians of the runs. A smaller run before them lets V8 compile the servers. */
export async function repeat(
  part: Part,
  measure: (sizes: Sizes, run: number) => Promise<Figure[]>,
): Promise<Figure[]> {
  const { ranks, shardMib, images } = part;
  await measure({ ranks, shardMib: Math.min(shardMib, 32), images: Math.min(images, 1000) }, 0);
  const figures: Figure[] = [];
  for (let run = 1; run <= part.runs; run++)
    figures.push(...logged(await measure({ ranks, shardMib, images }, run)));
  return medians(figures);
}
