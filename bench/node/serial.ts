/**
 * The CPU time of the main threads, which more cores cannot multiply, with eight data threads. It bounds
 * the rate on any machine. Passthrough is off, because it would leave the mount nothing to do.
 */
import assert from "node:assert/strict";
import { mkdir, rm } from "node:fs/promises";
import { join } from "node:path";
import { withMinio } from "../s3-api/minio.ts";
import { CreateBucketCommand, S3Client } from "@aws-sdk/client-s3";
import { using } from "../everyday/systems.ts";
import { type Figure, figure } from "../figure.ts";
import { totalSeconds } from "../throughput/cpu-times.ts";
import { allProcesses } from "../throughput/figures.ts";
import { type Cost, MeteredCluster } from "../throughput/metered-cluster.ts";
import { measurePipe } from "../throughput/pipe.ts";
import { gib, mib } from "../throughput/workload.ts";
import { type Part, repeat } from "./part.ts";
import { imagesOf, runCase, shardsOf, type Sizes } from "./workload.ts";

const dataThreads = 8;
const readCases = { eight: "streams", one: "stream" } as const;

export async function serialThreads(part: Part): Promise<Figure[]> {
  const figures: Figure[] = [];
  await withMinio(async ({ endpoint, credentials }) => {
    const s3 = new S3Client({ endpoint, credentials, region: "us-east-1", forcePathStyle: true });
    for (const place of ["local", "remote"]) {
      const home = join(part.home, place);
      await mkdir(home);
      await s3.send(new CreateBucketCommand({ Bucket: place }));
      const settings = {
        client: { dataThreads, shortCircuit: place === "local" },
        worker: { dataThreads },
        fuse: { passthrough: "off" },
      };
      await using(new MeteredCluster(home, settings), async (weir) => {
        await weir.mountBucket("/out", place, { endpoint, credentials });
        figures.push(...(await repeat(part, (sizes) => measure(part, weir, place, sizes))));
      });
    }
  });
  return figures;
}

async function measure({ bucket }: Part, weir: MeteredCluster, place: string, sizes: Sizes) {
  const pipe = await measurePipe();
  const figures: Figure[] = [];
  const add = (name: string, cost: Cost, { isReplicated = false } = {}) => {
    const setup = `${Math.round(cost.bytes / mib)} MiB`;
    figures.push(
      busiestMainThread(`serial-${name}`, cost, pipe, isReplicated),
      allProcesses(`cpu-${name}`, cost, pipe, setup),
    );
  };
  for (const [count, each] of Object.entries(readCases)) {
    // One file is as large as four of the eight, so that its opening does not dominate.
    const own = count === "one" ? { ...sizes, shardMib: 4 * sizes.shardMib } : sizes;
    const name = bucket.add(shardsOf(own));
    const root = await weir.attach(bucket, name);
    add(`cold-${place}-${count}`, await weir.measure(() => runCase(each, root, own)));
    await runCase("forget", root, own);
    const cached = () => weir.withoutLoads(() => runCase(each, root, own));
    add(`read-${place}-${count}`, await weir.measure(cached));
    await weir.command("fs", "unmount", `/${name}`);

    const directory = join(weir.mountPoint, "out", name);
    await mkdir(directory);
    const paths = Array.from({ length: count === "one" ? 1 : own.ranks }, (_, i) =>
      join(directory, `rank-${i}`),
    );
    const { write, upload } = await weir.measureWriteAndUpload({
      paths,
      fileBytes: own.shardMib * mib,
    });
    add(`write-${place}-${count}`, write, { isReplicated: true });
    if (place === "local") add(`upload-${count}`, upload);
    await rm(directory, { recursive: true });
    await weir.settle();
  }
  if (place === "local") figures.push(await epochShare(bucket, weir, sizes));
  return figures;
}

/** Two workers share reads and uploads, so their main threads count as one. Each stores all of a write. */
function busiestMainThread(name: string, cost: Cost, pipe: number, isReplicated: boolean): Figure {
  const pipes = new Map<string, number>();
  for (const { id, pid, owner, seconds } of cost.threads) {
    if (id !== pid || owner.endsWith("-nats")) continue;
    const group = owner.startsWith("worker") && !isReplicated ? "workers" : owner;
    pipes.set(group, (pipes.get(group) ?? 0) + seconds / ((pipe * cost.bytes) / gib));
  }
  const ranked = [...pipes].sort((a, b) => b[1] - a[1]);
  const setup = ranked.slice(0, 3).map(([owner, each]) => `${owner} ${each.toFixed(3)}`);
  return figure("node", name, ranked[0]![1], "pipes", setup.join(", "));
}

async function epochShare(bucket: Part["bucket"], weir: MeteredCluster, sizes: Sizes) {
  const name = bucket.add(imagesOf(sizes));
  const root = await weir.attach(bucket, name, ["--immutable"]);
  await weir.command("fs", "load", `/${name}`);
  await runCase("epoch", root, sizes);
  await runCase("forget", root, sizes);
  const cost = await weir.measure(() => weir.withoutLoads(() => runCase("epoch", root, sizes)));
  await weir.command("fs", "unmount", `/${name}`);
  const threads = cost.threads.filter(({ owner }) => owner === "mount");
  assert.ok(totalSeconds(threads) > 0, "the mount has not served the epoch");
  const share = totalSeconds(threads.filter(({ id, pid }) => id === pid)) / totalSeconds(threads);
  const setup = `the main thread's part of the mount's CPU time; ${sizes.images} cached images`;
  return figure("node", "serial-epoch-share", share, "of 1", setup);
}
