/**
 * `data-set`: what an indexed data set costs. `scale` builds and samples a huge one. The other cases
 * compare a data set of ImageNet's shape with rclone and with plain GETs.
 */
import { execFile } from "node:child_process";
import { mkdtemp, readdir, rm, stat } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";
import type { DataSet as Generations } from "../../src/api/schemas/data-sets.ts";
import { sleep } from "../../src/lib/clock.ts";
import { indexesDirectory } from "../../src/lib/reserved-names.ts";
import { shuffled, wholeFiles } from "../../test/support/read-costs/cases.ts";
import { type Pass, runPass } from "../../test/support/read-costs/pass.ts";
import { SyntheticBucket } from "../../test/support/servers/synthetic-bucket.ts";
import { chosen } from "../chosen.ts";
import { compare, type Figure, figure, percentile, shown, timed } from "../figure.ts";
import { onInterruption } from "../interruption.ts";
import type { BenchOptions } from "../options.ts";
import { memoryOf } from "../process-figures.ts";
import { type BucketReader, distance, rclone, WeirReader } from "./systems.ts";

const imageNet = { files: 1_280_000, perDirectory: 1280, fileBytes: 4096 };
/** Enough for the plain GETs to last one measurement. */
const epochFiles = 30_000;
/** The cached epoch reads one file in this many. */
const loadedShare = 50;
const sampledFiles = 100_000;
const settlingMs = 20_000;
const pollMs = 5000;
const walker = "import os, sys; print(sum(len(files) for _, _, files in os.walk(sys.argv[1])))";

/** Files per second of Weir and of its peer, by the name of the figure. */
type Rates = Record<string, readonly [own: number, peer: number]>;

const comparisons: Record<string, { peer: string; setup: string }> = {
  walk: { peer: "rclone", setup: "build and first walk" },
  "cold-8": { peer: "plain GETs", setup: "shuffled, 8 readers" },
  "cold-64": { peer: "plain GETs", setup: "shuffled, 64 readers" },
  cached: { peer: "plain GETs", setup: "shuffled, 8 readers, new mount, local workers" },
  load: { peer: "64 plain GETs", setup: `weir fs load of a data set of only ${epochFiles} files` },
};

export async function run(options: BenchOptions): Promise<Figure[]> {
  const cases = chosen(options.only, ["scale", "walk", "epochs"]);
  const bucket = await SyntheticBucket.start(distance);
  try {
    const runs: Rates[] = [];
    for (let left = options.runs; left > 0; left--) {
      runs.push({
        ...(cases.includes("walk") && (await walks(bucket))),
        ...(cases.includes("epochs") && (await withWeir((weir) => epochs(weir, bucket, options)))),
      });
    }
    const figures = Object.keys(runs[0]!).map((name) => {
      const median = (side: 0 | 1) =>
        percentile(
          runs.map((each) => each[name]![side]),
          0.5,
        );
      const { peer, setup } = comparisons[name]!;
      const shape = `${imageNet.files} files of 4 KiB, bucket ${distance.latencyMs} ms away`;
      const own = figure("data-set", name, median(0), "files/s", `${setup}; ${shape}`);
      return compare(own, { name: peer, value: median(1) });
    });
    if (!cases.includes("scale")) return figures;
    const { files = 100_000_000 } = options;
    return [...figures, ...(await withWeir((weir, home) => scale(weir, home, bucket, files)))];
  } finally {
    await bucket.close();
  }
}

async function walks(bucket: SyntheticBucket): Promise<Rates> {
  const walk = async (reader: BucketReader) => {
    const seconds = await timed(async () => {
      const root = await reader.attach(bucket, bucket.add(imageNet), ["--immutable"]);
      const { stdout } = await promisify(execFile)("python3", ["-c", walker, root]);
      if (Number(stdout) !== imageNet.files) throw new Error(`The walk found ${stdout} files`);
    });
    return imageNet.files / seconds;
  };
  return { walk: [await withWeir(walk), await using(rclone, walk)] };
}

async function epochs(
  weir: WeirReader,
  bucket: SyntheticBucket,
  { seconds }: BenchOptions,
): Promise<Rates> {
  const name = bucket.add(imageNet);
  const root = await weir.attach(bucket, name, ["--immutable"]);
  const rateOf = async (pass: Omit<Pass, "set">) => {
    const done = await runPass({ ...pass, set: imageNet, maxSeconds: seconds });
    return done.count / done.seconds;
  };
  const all = shuffled(wholeFiles(imageNet, 2 * epochFiles).reads, 1);
  const both = async (readers: number, reads: typeof all) => {
    const plain = await rateOf({ root: `${bucket.endpoint}/${name}`, readers, reads });
    return [await rateOf({ root, readers, reads }), plain] as const;
  };
  const [few, many] = [
    await both(8, all.slice(0, epochFiles)),
    await both(64, all.slice(epochFiles)),
  ];
  // These files are spread over all pages of the index, and no name is read twice.
  const reads = Array.from({ length: imageNet.files / loadedShare }, (_, n) => {
    return { file: n * loadedShare, offset: 0, length: imageNet.fileBytes };
  });
  await weir.command("fs", "free", `/${name}`);
  await weir.command("fs", "load", `/${name}/*/*[05]0`);
  await weir.remount();
  bucket.takeCounts();
  const cached = await rateOf({ root, reads: shuffled(reads, 2) });
  if (bucket.takeCounts().get > 0) throw new Error("The load has left files out");
  const small = bucket.add({ ...imageNet, files: epochFiles });
  await weir.attach(bucket, small, ["--immutable"]);
  const loadSeconds = await timed(() => weir.command("fs", "load", `/${small}`));
  const load = [epochFiles / loadSeconds, many[1]] as const;
  return { "cold-8": few, "cold-64": many, cached: [cached, few[1]], load };
}

/** Builds a huge data set, during which a worker is killed, and reads a sample of it. */
async function scale(
  weir: WeirReader,
  home: string,
  bucket: SyntheticBucket,
  files: number,
): Promise<Figure[]> {
  const set = { ...imageNet, files };
  const name = bucket.add(set);
  const peaks = new Map<string, number>();
  const notePeaks = async () => {
    const pids = { ...(await weir.pids()), mount: weir.mount.servers[0]!.pid };
    for (const [each, pid] of Object.entries(pids)) {
      const { peak } = await memoryOf(pid).catch(() => ({ peak: 0 }));
      peaks.set(each, Math.max(peaks.get(each) ?? 0, peak));
    }
  };
  // An empty cluster's processes grow for a while, as their code is compiled.
  await sleep(settlingMs).then(notePeaks);
  const [empty, entriesBefore] = [new Map(peaks), (await weir.progress()).entries];
  const buildSeconds = await timed(async () => {
    await weir.attach(bucket, name, ["--immutable", "--background"]);
    for (let isKilled = false; ;) {
      await sleep(pollMs);
      const { build, error } = JSON.parse(
        await weir.command("data-set", "ls", `/${name}`, "--json"),
      ) as Generations;
      if (error !== undefined) throw new Error(error);
      if (build === undefined) return;
      await notePeaks();
      if (isKilled || build.files < files / 4) continue;
      process.kill((await weir.pids())["worker-1"]!, "SIGKILL");
      isKilled = true;
    }
  });
  const entries = (await weir.progress()).entries - entriesBefore;
  const directory = join(home, ".weir/root", indexesDirectory);
  const parts = await Promise.all(
    (await readdir(directory)).map((each) => stat(join(directory, each))),
  );
  const indexBytes = parts.reduce((sum, { size }) => sum + size, 0);
  const sample = wholeFiles(set, Math.min(sampledFiles, Math.ceil(files / 1000)));
  const { count, seconds } = await runPass({
    root: join(weir.mountPoint, name),
    ...sample,
    readers: 64,
  });
  await notePeaks();
  const growths = [...peaks].flatMap(([each, peak]) =>
    each.startsWith("master") ? peak - empty.get(each)! : [],
  );
  const row = (what: string, value: number, unit: string, setup: string) =>
    figure("data-set", `scale-${what}`, value, unit, `${files} files; ${setup}`);
  return [
    row("build", files / buildSeconds, "files/s", `${shown(buildSeconds)} s, one worker killed`),
    row("log-entries", entries, "entries", "during the build"),
    row("index", indexBytes / files, "bytes/file", `${parts.length} parts`),
    row("reads", count / seconds, "files/s", `${count} cold random files, 64 readers`),
    row("memory", Math.max(...peaks.values()), "MiB", "peak of the largest process"),
    row("master-growth", Math.max(...growths), "MiB", "peak beyond that of the empty cluster"),
  ];
}

function withWeir<T>(use: (weir: WeirReader, home: string) => Promise<T>): Promise<T> {
  return using((home) => new WeirReader(home, {}), use);
}

async function using<R extends BucketReader, T>(
  create: (home: string) => R,
  use: (reader: R, home: string) => Promise<T>,
): Promise<T> {
  const home = await mkdtemp(join(tmpdir(), "weir-bench-data-set-"));
  const reader = create(home);
  const removeHandlers = onInterruption(() => reader.destroy());
  try {
    await reader.start();
    return await use(reader, home);
  } finally {
    removeHandlers();
    reader.destroy();
    await rm(home, { recursive: true, force: true });
  }
}
