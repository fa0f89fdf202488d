/**
 * The parts of `models` that use the cluster of `weir start` and root's mount. Each cold load reads a
 * new data set. The cached loads read what the first of them has left, without `weir fs load`.
 */
import assert from "node:assert/strict";
import { rmSync } from "node:fs";
import { cp, mkdtempDisposable, open, readdir, readFile, rm } from "node:fs/promises";
import { join } from "node:path";
import pMap from "p-map";
import { settledCounts } from "../../test/support/read-costs/pass.ts";
import { setOf, SyntheticBucket } from "../../test/support/servers/synthetic-bucket.ts";
import { chosen } from "../chosen.ts";
import { using } from "../everyday/systems.ts";
import { compare, type Figure, figure, timed } from "../figure.ts";
import { onInterruption } from "../interruption.ts";
import { bytesPerSecond, latencyMs } from "../node/slow-store.ts";
import { logged, medians } from "../throughput/figures.ts";
import { MeteredCluster } from "../throughput/metered-cluster.ts";
import { loaderNames, Loaders } from "./loaders.ts";
import type { Part } from "./part.ts";

export const oneHostParts = ["cold", "cached", "save"];

const connections = 8;
/** The bucket sends each chunk of 256 KiB at the start of its time, so the first is delayed instead. */
const origin = { bytesPerSecond, latencyMs: latencyMs + (1000 * 256 * 1024) / bytesPerSecond };

type Contents = Readonly<Record<string, Buffer>>;

interface Setup extends Part {
  readonly weir: MeteredCluster;
  readonly bucket: SyntheticBucket;
  readonly loaders: Loaders;
  /** The model on a disk. */
  readonly local: string;
  readonly contents: Contents;
}

export async function oneHost(part: Part): Promise<Figure[]> {
  const { home, only, sizeMib, runs } = part;
  const [local, names] = [join(home, "model"), chosen(part.systems, loaderNames)];
  await using loaders = new Loaders(sizeMib);
  await loaders.write(local);
  const contents: Record<string, Buffer> = {};
  for (const name of await readdir(local)) contents[name] = await readFile(join(local, name));
  await using resources = new AsyncDisposableStack();
  const bucket = resources.adopt(await SyntheticBucket.start(origin), (each) => each.close());
  const tmpfs = resources.use(await mkdtempDisposable("/dev/shm/weir-models-")).path;
  resources.defer(onInterruption(() => rmSync(tmpfs, { recursive: true })));
  await cp(local, tmpfs, { recursive: true });
  return await using(new MeteredCluster(home, {}), async (weir) => {
    const setup = { ...part, weir, bucket, loaders, local, contents };
    // This also lets V8 compile the servers.
    const cached = await attach(setup);
    await loaders.load("transformers", cached.directory);
    if (only.includes("cached") && names.includes("dcp"))
      await loaders.load("dcp", cached.directory);
    const downloadSeconds = only.includes("cold") ? await download(setup) : 0;
    const figures: Figure[] = [];
    for (let run = 0; run < runs; run++) {
      for (const loader of only.includes("cached") ? names : [])
        figures.push(...logged([await loadCached(setup, loader, { ...cached, tmpfs })]));
      for (const loader of only.includes("cold") ? names : [])
        figures.push(...logged([await loadCold(setup, loader, downloadSeconds)]));
      if (only.includes("save")) figures.push(...logged([await save(setup)]));
    }
    return medians(figures);
  });
}

/** Mounts the model as a new data set, and waits for its index. */
async function attach({ weir, bucket, contents }: Setup) {
  const name = bucket.add(setOf(contents));
  const directory = await weir.attach(bucket, name, ["--immutable"]);
  await readdir(directory);
  await settledCounts(bucket);
  return { name, directory };
}

/** Returns the files that a loader reads. Both formats have the same size, within 0.1 %. */
function weightsOf(contents: Contents, loader: string) {
  const suffix = loader === "dcp" ? ".distcp" : ".safetensors";
  return Object.entries(contents).filter(([name]) => name.endsWith(suffix));
}

/** Returns the seconds of a download to the disk, in which each connection gets an equal part of a file. */
async function download({ bucket, contents, home }: Setup): Promise<number> {
  const url = `${bucket.endpoint}/${bucket.add(setOf(contents))}`;
  return await timed(async () => {
    for (const [name, { length }] of weightsOf(contents, "safetensors")) {
      await using file = await open(join(home, "download"), "w");
      const partBytes = Math.ceil(length / connections);
      await pMap(Array.from({ length: connections }).keys(), async (part) => {
        let at = part * partBytes;
        const headers = { range: `bytes=${at}-${at + partBytes - 1}` };
        for await (const chunk of (await fetch(`${url}/${name}`, { headers })).body!)
          at += (await file.write(chunk as Uint8Array, { position: at })).bytesWritten;
      });
    }
  });
}

async function loadCold(setup: Setup, loader: string, downloadSeconds: number): Promise<Figure> {
  const { weir, bucket, loaders, local, contents, sizeMib } = setup;
  const value = downloadSeconds + (await loaders.load(loader, local));
  const { name, directory } = await attach(setup);
  const { seconds, busyShare } = await loaders.measure(loader, directory);
  const { get, bytes, maxInFlight } = await settledCounts(bucket);
  const modelBytes = weightsOf(contents, loader).reduce((sum, [, { length }]) => sum + length, 0);
  assert.ok(bytes >= modelBytes, "the model was not cold");
  // Give every load the same free space.
  await weir.command("fs", "free", `/${name}`);
  const counts = `${get} GETs, ${maxInFlight} at once, ${(bytes / modelBytes).toFixed(2)} bytes per byte`;
  const peer = { name: `${connections} connections, then the disk`, value, lowerIsBetter: true };
  return compare(
    figure(
      "models",
      `cold-${loader}`,
      seconds,
      "s",
      `${sizeMib} MiB; ${counts}; CPUs ${Math.round(100 * busyShare)} % busy`,
    ),
    peer,
  );
}

async function loadCached(
  { weir, loaders, sizeMib }: Setup,
  loader: string,
  { directory, tmpfs }: { readonly directory: string; readonly tmpfs: string },
): Promise<Figure> {
  const peer = { name: "a tmpfs", value: await loaders.load(loader, tmpfs), lowerIsBetter: true };
  const before = await weir.mountReadBytes();
  const seconds = await weir.withoutLoads(() => loaders.load(loader, directory));
  const percent = Math.round(
    (100 * ((await weir.mountReadBytes()) - before)) / (sizeMib * 2 ** 20),
  );
  const setup = `${sizeMib} MiB; ${percent} % served by the mount's process`;
  return compare(figure("models", `cached-${loader}`, seconds, "s", setup), peer);
}

async function save({ weir, loaders, sizeMib }: Setup): Promise<Figure> {
  const secondsOf = async (writer: "dcp" | "plain") => {
    const directory = join(weir.mountPoint, writer);
    const seconds = await loaders.save(writer, directory);
    await rm(directory, { recursive: true });
    await weir.settle();
    return seconds;
  };
  const peer = {
    name: "write(2) on the mount",
    value: await secondsOf("plain"),
    lowerIsBetter: true,
  };
  const setup = `${sizeMib} MiB and fsync, two replicas`;
  return compare(figure("models", "save-dcp", await secondsOf("dcp"), "s", setup), peer);
}
