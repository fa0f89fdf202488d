/**
 * `everyday`: small-file work through a mount, on the cluster of `weir start` with its default
 * settings. Systems run one after the other, and each figure is the median of three rounds.
 */
import { mkdtemp, readdir, readFile, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { crc32 } from "node:zlib";
import * as library from "@aws-sdk/client-s3";
import pMap from "p-map";
import { clientOf } from "../../src/ufs/s3/client.ts";
import { s3Server } from "../../test/support/servers/s3-server.ts";
import { compare, type Figure, figure, percentile, timed } from "../figure.ts";
import type { BenchOptions } from "../options.ts";
import { memoryOf } from "../process-figures.ts";
import { warmMemory } from "../warm-memory.ts";
import { runWorkload, type Sample, seaweedFs, type System, using, Weir } from "./systems.ts";

const rounds = [1, 2, 3];
const defaults = "weir start: 3 masters, 2 workers, 2 replicas, security on";
/** The number of processes that read an epoch. */
const readers = 4;
/** The number of concurrent GETs that Weir's prefetching may reach. */
const prefetchGets = 32;
/** Small enough that 300,000 files fit in the default tiers. */
const scaleFileBytes = 4096;
/** Enough page cache for three copies of the large file. */
const largeMemoryBytes = 1536 * 1024 ** 2;

export async function run({ only, files = 300_000 }: BenchOptions): Promise<Figure[]> {
  const directory = await mkdtemp(join(tmpdir(), "weir-bench-everyday-"));
  const parts = { mount: besideSeaweedFs, large: largeFile, cold: coldEpoch, scale: largeEpoch };
  const figures: Figure[] = [];
  try {
    for (const [name, measure] of Object.entries(parts)) {
      if (only.length > 0 && !only.includes(name)) continue;
      figures.push(...(await measure(join(directory, name), files)));
    }
    return figures;
  } finally {
    await rm(directory, { recursive: true, force: true });
  }
}

async function besideSeaweedFs(directory: string): Promise<Figure[]> {
  const all = async (system: System) => [...(await epochs(system)), ...(await writes(system))];
  const ours = await using(new Weir(join(directory, "weir")), all);
  const deferring = new Weir(join(directory, "deferred"), { WEIR_FUSE_DEFER_COMMITS: "true" });
  const deferred = await using(deferring, writes);
  const peers = await using(seaweedFs(join(directory, "seaweedfs")), all);
  const row = (samples: Sample[], name: string, suffix = "") =>
    compare(medianFigure(name + suffix, named(samples, name)), peerOf(peers, name));
  return [
    ...[...new Set(ours.map((sample) => sample.figure))].map((name) => row(ours, name)),
    row(deferred, "create", "-deferred"),
  ];
}

async function epochs(system: System): Promise<Sample[]> {
  const dataset = join(system.mountPoint, "dataset");
  await runWorkload("dataset", dataset);
  await system.settle();
  const samples: Sample[] = [];
  for (let left = rounds.length; left > 0; left--) {
    await system.remount();
    for (const name of ["epoch-cached", "epoch-warm"]) {
      samples.push({ ...(await runWorkload("epoch", dataset))[0]!, figure: name });
    }
  }
  return samples;
}

async function writes(system: System): Promise<Sample[]> {
  const samples: Sample[] = [];
  for (const round of rounds) {
    const directory = join(system.mountPoint, `round-${round}`);
    samples.push(...(await runWorkload("create", directory)));
    await system.settle();
    await system.remount();
    await rm(directory, { recursive: true });
  }
  return samples;
}

/** Writes and reads one large file. SeaweedFS has one replica, so Weir also runs with one. */
async function largeFile(directory: string): Promise<Figure[]> {
  const measure = async (system: System) => {
    const samples: Sample[] = [];
    for (const round of rounds) {
      const path = join(system.mountPoint, `round-${round}`);
      warmMemory(largeMemoryBytes);
      samples.push(...(await runWorkload("large", path)));
      await system.settle();
      await system.remount();
      samples.push(...(await runWorkload("read", path)));
      await rm(path, { recursive: true });
    }
    return samples;
  };
  const ours = await using(new Weir(join(directory, "weir")), measure);
  const oneReplica = new Weir(join(directory, "single"), { WEIR_CLIENT_WRITE_REPLICAS: "1" });
  const single = await using(oneReplica, measure);
  const peers = await using(seaweedFs(join(directory, "seaweedfs")), measure);
  const setup = defaults.replace("2 replicas", "1 replica");
  const write = "large-write";
  return [
    ...[write, "large-read"].map((name) =>
      compare(medianFigure(name, named(ours, name)), peerOf(peers, name)),
    ),
    compare(medianFigure(`${write}-single`, named(single, write), setup), peerOf(peers, write)),
  ];
}

function peerOf(samples: readonly Sample[], name: string) {
  return { name: "SeaweedFS, one replica", value: medianOf(named(samples, name)).value };
}

/** Reads a bucket of which Weir has cached neither names nor data. */
async function coldEpoch(directory: string): Promise<Figure[]> {
  const { endpoint, accessKey, secretKey } = await s3Server();
  const options = { endpoint, accessKey, secretKey };
  const Bucket = `weir-bench-everyday-${process.pid}`;
  const sdk = await clientOf(library, options, `s3://${Bucket}`);
  await sdk.send(new library.CreateBucketCommand({ Bucket }));
  try {
    await uploadDataset(sdk, Bucket, join(directory, "dataset"));
    const flags: string[] = [];
    for (const [name, value] of Object.entries(options)) {
      await writeFile(join(directory, name), value, { mode: 0o600 });
      flags.push("--option", `${name}=@file:${join(directory, name)}`);
    }
    const samples: Sample[] = [];
    for (const round of rounds) {
      await using(new Weir(join(directory, `weir-${round}`)), async (weir) => {
        await weir.command("fs", "mount", "/s3", `s3://${Bucket}`, ...flags);
        samples.push(...(await runWorkload("epoch", join(weir.mountPoint, "s3"))));
      });
    }
    const figures: Figure[] = [];
    for (const concurrency of [readers, prefetchGets]) {
      const rates = await pMap(rounds, () => getAll(sdk, Bucket, concurrency), { concurrency: 1 });
      const name = concurrency === readers ? "epoch-cold" : `epoch-cold-${concurrency}`;
      const peer = { name: `a script, ${concurrency} GETs at once`, value: percentile(rates, 0.5) };
      figures.push(compare(medianFigure(name, samples), peer));
    }
    return figures;
  } finally {
    await removeBucket(sdk, Bucket).finally(() => sdk.destroy());
  }
}

async function removeBucket(sdk: library.S3Client, Bucket: string): Promise<void> {
  for await (const page of library.paginateListObjectsV2({ client: sdk }, { Bucket })) {
    const Objects = page.Contents?.map(({ Key }) => ({ Key }));
    if (Objects) await sdk.send(new library.DeleteObjectsCommand({ Bucket, Delete: { Objects } }));
  }
  await sdk.send(new library.DeleteBucketCommand({ Bucket }));
}

async function uploadDataset(sdk: library.S3Client, Bucket: string, scratch: string) {
  await runWorkload("dataset", scratch);
  const keys = (await readdir(scratch, { recursive: true })).filter((key) => key.endsWith(".jpg"));
  const put = async (Key: string) => {
    const Body = await readFile(join(scratch, Key));
    await sdk.send(new library.PutObjectCommand({ Bucket, Key, Body }));
  };
  await pMap(keys, put, { concurrency: 16 });
}

/** Lists, reads and checks every object. Returns files per second. */
async function getAll(sdk: library.S3Client, Bucket: string, concurrency: number) {
  const keys: string[] = [];
  const check = async (Key: string) => {
    const { Body } = await sdk.send(new library.GetObjectCommand({ Bucket, Key }));
    const checksum = crc32(await Body!.transformToByteArray()).toString(16);
    if (!Key.endsWith(`${checksum}.jpg`)) throw new Error(`wrong bytes in ${Key}`);
  };
  const seconds = await timed(async () => {
    for await (const { Contents } of library.paginateListObjectsV2({ client: sdk }, { Bucket })) {
      for (const { Key } of Contents ?? []) keys.push(Key!);
    }
    await pMap(keys, check, { concurrency });
  });
  return keys.length / seconds;
}

/** Compares cached epochs over `files` files and over 3,000 files of the same size. */
function largeEpoch(directory: string, files: number): Promise<Figure[]> {
  return using(new Weir(join(directory, "weir")), async (weir) => {
    let peakMib = 0;
    const measure = async (name: string, count: number) => {
      const size = { SAMPLES: String(count), SAMPLE_BYTES: String(scaleFileBytes) };
      await runWorkload("dataset", join(directory, name), size);
      await weir.command("fs", "mount", `/${name}`, `file://${join(directory, name)}`);
      await weir.command("fs", "load", `/${name}`);
      const samples: Sample[] = [];
      for (let left = rounds.length; left > 0; left--) {
        await weir.remount();
        samples.push(...(await runWorkload("epoch", join(weir.mountPoint, name), size)));
        peakMib = Math.max(peakMib, (await memoryOf(weir.mount.servers[0]!.pid)).peak);
      }
      return samples;
    };
    const peer = { name: "Weir, 3,000 files", value: medianOf(await measure("few", 3000)).value };
    const setup = `${files.toLocaleString("en-US")} files of ${scaleFileBytes} bytes; ${defaults}`;
    const many = medianFigure("epoch-scale", await measure("many", files), setup);
    return [compare(many, peer), figure("everyday", "mount-resident", peakMib, "MiB", setup)];
  });
}

function named(samples: readonly Sample[], name: string): Sample[] {
  return samples.filter((sample) => sample.figure === name);
}

function medianOf(samples: readonly Sample[]): Sample {
  return samples.toSorted((a, b) => a.value - b.value)[samples.length >> 1]!;
}

function medianFigure(name: string, samples: readonly Sample[], setup = defaults): Figure {
  const { value, unit, cpuMs } = medianOf(samples);
  return figure("everyday", name, value, unit, `${setup}; ${cpuMs} ms of CPU each`);
}
