/**
 * `shares`: an epoch over cached files in a share of the cache, against the same epoch while the cluster
 * has no share. The cluster, the client and the files are the same, and the two alternate.
 */
import { mkdtemp } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import pMap from "p-map";
import { WeirClient } from "../../src/client/client.ts";
import { silentLogger as logger } from "../../src/lib/logger.ts";
import { withCluster } from "../../test/support/local-cluster.ts";
import { shuffled } from "../../test/support/read-costs/cases.ts";
import { keyOf, SyntheticBucket } from "../../test/support/servers/synthetic-bucket.ts";
import { compare, type Figure, figure, percentile, timed } from "../figure.ts";
import type { BenchOptions } from "../options.ts";

const set = { files: 2000, perDirectory: 100, fileBytes: 100_000 };
const shareCount = 20;
const readers = 8;
/** The workers learn of a change with a heartbeat, and then sort their files into the shares. */
const settleMs = 4000;

export async function run({ runs }: BenchOptions): Promise<Figure[]> {
  const directory = await mkdtemp(join(tmpdir(), "weir-bench-shares-"));
  const bucket = await SyntheticBucket.start();
  // Without short-circuit I/O, every read passes through a worker's eviction order.
  const overrides = { client: { shortCircuit: false } };
  return withCluster({ directory, overrides, masters: 1, workers: 2 }, async ({ config }) => {
    const client = await WeirClient.connect({ config, logger, name: "bench" });
    try {
      const settings = { readOnly: true, options: bucket.mountOptions };
      await client.mounts.add("/data", `s3://${bucket.add(set)}`, settings);
      return [await measure(client, bucket, runs)];
    } finally {
      await client.close();
    }
  }).finally(() => bucket.close());
}

async function measure(client: WeirClient, bucket: SyntheticBucket, runs: number) {
  const files = Array.from({ length: set.files }, (_, file) => `/data/${keyOf(set, file)}`);
  const directories = [...new Set(files.map((path) => path.slice(0, path.lastIndexOf("/"))))];
  const read = (path: string) => Array.fromAsync(client.readFile(path));
  const epoch = async (seed: number) =>
    set.files / (await timed(() => pMap(shuffled(files, seed), read, { concurrency: readers })));
  const cacheShare = { minBytes: set.perDirectory * set.fileBytes, maxBytes: 1024 ** 3 };
  const rates = { with: [] as number[], without: [] as number[] };
  for (const seed of [-2, -1]) await epoch(seed);
  bucket.takeCounts();
  for (let round = 0; round < runs; round++) {
    for (const side of ["with", "without"] as const) {
      for (const path of directories.slice(0, shareCount)) {
        if (side === "with") await client.policies.set(path, { cacheShare });
        else await client.policies.clear(path);
      }
      await sleep(settleMs);
      rates[side].push(await epoch(round));
    }
  }
  if (bucket.counts.get > 0) throw new Error(`the epochs made ${bucket.counts.get} GETs`);
  const setup = `${set.files} files of 100 KB in ${shareCount} shares, ${readers} readers, 2 workers, median of ${runs}`;
  return compare(figure("shares", "cached-epoch", percentile(rates.with, 0.5), "files/s", setup), {
    name: "the same epoch without shares",
    value: percentile(rates.without, 0.5),
  });
}
