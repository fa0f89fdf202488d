/**
 * `load`: measures `weir fs load` on many small objects. The peer is a script that lists the bucket
 * and copies it to the same medium with the AWS SDK, at its best concurrency.
 *
 * Weir runs first, so any server warm-up favours the script.
 */
import { mkdir, mkdtemp, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import * as library from "@aws-sdk/client-s3";
import { WeirClient } from "../src/client/client.ts";
import { WeirError } from "../src/lib/errors.ts";
import { silentLogger } from "../src/lib/logger.ts";
import { clientOf } from "../src/ufs/s3/client.ts";
import { weirJson } from "../test/integration/support/weir-command.ts";
import { LocalCluster } from "../test/support/local-cluster.ts";
import { s3Server } from "../test/support/servers/s3-server.ts";
import { buildForBench } from "./build.ts";
import { compare, type Figure, figure, timed } from "./figure.ts";
import type { BenchOptions } from "./options.ts";

const defaultFiles = 100_000;
const objectBytes = 10 * 1024;
const filesPerDirectory = 1000;
/** The script's concurrency. Higher values are no faster. */
const concurrentCopies = 32;
const Bucket = "weir-bench-load";

export async function run({ files = defaultFiles }: BenchOptions): Promise<Figure[]> {
  buildForBench();
  const server = await s3Server();
  const options = {
    endpoint: server.endpoint,
    accessKey: server.accessKey,
    secretKey: server.secretKey,
  };
  const sdk = await clientOf(library, options, `s3://${Bucket}`);
  const directory = await mkdtemp("/dev/shm/weir-bench-load-");
  let cluster: LocalCluster | undefined;
  try {
    const keys = Array.from(
      { length: files },
      (_, i) => `d${Math.floor(i / filesPerDirectory)}/f${i}`,
    );
    await sdk.send(new library.CreateBucketCommand({ Bucket }));
    await atOnce(keys, async (Key) => {
      const Body = Buffer.alloc(objectBytes, Key);
      await sdk.send(new library.PutObjectCommand({ Bucket, Key, Body }));
    });
    cluster = await LocalCluster.start({ directory, masters: 1, workers: 1 });
    const { config, configPath } = cluster;
    const client = await WeirClient.connect({ config, logger: silentLogger, name: "bench" });
    await client.mounts.add("/s3", `s3://${Bucket}`, { options });
    await client.close();

    const loadSeconds = await timed(async () => {
      const job = await weirJson<{ done: number; failed: number }>(configPath, "fs", "load", "/s3");
      if (job.done !== files || job.failed > 0) {
        throw new WeirError("Internal", `${job.done} of ${files} are loaded, ${job.failed} failed`);
      }
    });
    // Keep Weir from competing with the script for CPU.
    await cluster.close();
    cluster = undefined;
    const copySeconds = await timed(() => copyAll(sdk, join(directory, "copy")));
    const setup = `${files.toLocaleString("en-US")} objects of ${objectBytes / 1024} KiB, 1 worker, tier on tmpfs, names included`;
    return [
      compare(figure("load", "small-objects", files / loadSeconds, "1/s", setup), {
        name: `a script with the SDK, ${concurrentCopies} at once`,
        value: files / copySeconds,
      }),
    ];
  } finally {
    await cluster?.close();
    sdk.destroy();
    await rm(directory, { recursive: true, force: true });
  }
}

async function copyAll(sdk: library.S3Client, target: string): Promise<void> {
  const keys: string[] = [];
  for await (const { Contents } of library.paginateListObjectsV2({ client: sdk }, { Bucket })) {
    for (const { Key } of Contents ?? []) keys.push(Key!);
  }
  const directories = new Set(keys.map((key) => join(target, key, "..")));
  for (const path of directories) await mkdir(path, { recursive: true });
  await atOnce(keys, async (Key) => {
    const { Body } = await sdk.send(new library.GetObjectCommand({ Bucket, Key }));
    await writeFile(join(target, Key), await Body!.transformToByteArray());
  });
}

async function atOnce<T>(items: readonly T[], work: (item: T) => Promise<void>): Promise<void> {
  const left = items.values();
  const workOff = async (): Promise<void> => {
    for (const item of left) await work(item);
  };
  await Promise.all(Array.from({ length: concurrentCopies }, workOff));
}
