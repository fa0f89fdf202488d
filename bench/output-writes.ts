/**
 * Measures the gain from not persisting job outputs: writing to a worker's memory versus `THROUGH`
 * to a local S3 server. `write` uses the SDK. `write-job` runs a whole recorded job, which also
 * hashes its output, so it cannot exceed the rate that `blake3` reports.
 */
import { randomBytes } from "node:crypto";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { CreateBucketCommand } from "@aws-sdk/client-s3";
import { createOutputHash } from "../src/lib/codec/output-hash.ts";
import type { WeirClient } from "../src/client/client.ts";
import type { LocalCluster } from "../test/support/local-cluster.ts";
import { s3Server } from "../test/support/servers/s3-server.ts";
import { compare, type Figure, figure, percentile, timed } from "./figure.ts";
import { optionsOf, plainClient } from "./s3.ts";

const bucket = "weir-bench-lineage";
const fileBytes = 64 * 2 ** 20;
/** Measured rounds, after one warm-up round. */
const rounds = 3;

export async function measureWrites(client: WeirClient, cluster: LocalCluster): Promise<Figure[]> {
  const server = await s3Server();
  const sdk = plainClient(server);
  await sdk.send(new CreateBucketCommand({ Bucket: bucket })).finally(() => sdk.destroy());
  await client.mounts.add("/s3", `s3://${bucket}`, { options: optionsOf(server) });
  const bytes = randomBytes(fileBytes);
  const source = join(cluster.directory, "bytes");
  await writeFile(source, bytes);

  const inMemory = await rateOf("memory", (path) =>
    client.writeFile(path, bytes, { writeType: "MUST_CACHE" }),
  );
  const byJob = await rateOf("job", async (path) => {
    const job = {
      argv: ["cat", source],
      environment: {},
      timeoutMs: 60_000,
      captureStdout: true,
      checkpoint: "lazy" as const,
    };
    await client.lineages.run(await client.lineages.record({ inputs: [], outputs: [path], job }));
  });
  const through = await rateOf("through", (path) =>
    client.writeFile(path, bytes, { writeType: "THROUGH" }),
  );
  const hashing = await rateOf("hash", async () => createOutputHash().update(bytes).digest("hex"));

  const row = (name: string, value: number, how: string) => {
    const setup = `${how}; ${fileBytes / 2 ** 20} MiB, one holder, tier on tmpfs, median of ${rounds}`;
    return compare(figure("lineage", name, value, "MB/s", setup), {
      name: "THROUGH to S3 on loopback",
      value: through,
    });
  };
  return [
    row("write", inMemory, "MUST_CACHE with our SDK, until it is closed"),
    row("write-job", byJob, "cat as a job, from its record to its commit, with blake3"),
    figure("lineage", "blake3", hashing, "MB/s", "one core; the upper bound of write-job"),
  ];
}

/** Returns the write throughput in MB/s. */
async function rateOf(name: string, write: (path: string) => Promise<unknown>): Promise<number> {
  const seconds: number[] = [];
  for (let round = 0; round <= rounds; round++) {
    seconds.push(await timed(() => write(`/s3/${name}-${round}`)));
  }
  return fileBytes / 1e6 / percentile(seconds.slice(1), 0.5);
}
