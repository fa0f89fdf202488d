/**
 * `dlio`: the accelerator utilisation of DLIO, the engine of MLPerf Storage, on a distant bucket. An
 * epoch lasts `--seconds` if the simulated accelerator never waits.
 */
import { execFile, execFileSync } from "node:child_process";
import { mkdir, mkdtemp, readdir, readFile, rm, symlink } from "node:fs/promises";
import { dirname, join } from "node:path";
import { promisify } from "node:util";
import { keyOf, SyntheticBucket } from "../../test/support/servers/synthetic-bucket.ts";
import { withTempDir } from "../../test/support/temp-dir.ts";
import { chosen } from "../chosen.ts";
import { compare, type Figure, figure, shown } from "../figure.ts";
import { onInterruption } from "../interruption.ts";
import type { BenchOptions } from "../options.ts";
import { type BucketReader, distance, rclone, WeirReader } from "../reads/systems.ts";

const execute = promisify(execFile);

/** Both demand more than two cores deliver from a bucket, so that utilisation ranks the systems. */
const workloads = {
  /** DLIO's unet3d_h100.yaml, with smaller samples. */
  unet3d: {
    title: "UNet3D at 1/8",
    format: "npz",
    sampleBytes: Math.round(146_600_628 / 8),
    batchSize: 7,
    stepSeconds: 0.323,
    readers: 4,
  },
  /** The sample size and rate of resnet50_a100.yaml, with a file per sample and no decoding. */
  images: {
    title: "ResNet-50 on small files",
    format: "npy",
    sampleBytes: 114_660,
    batchSize: 400 / 8,
    stepSeconds: 0.435 / 8,
    readers: 8,
  },
};
type Workload = (typeof workloads)[keyof typeof workloads];
/** The size of a sample after reading. It is small, so that the CPU time goes to storage. */
const resizedBytes = 4096;
const peers = { rclone: "rclone", disk: "local disk" };

/** In percent. */
type Utilisation = Record<"cold" | "cached", number>;

/** Runs DLIO on `files` samples in `DATA/train`. */
class Dlio {
  readonly workload: Workload;
  readonly files: number;
  readonly #output: string;
  readonly #python = execFileSync("sh", [join(import.meta.dirname, "dlio.sh")], {
    stdio: ["ignore", "pipe", "inherit"],
    encoding: "utf8",
  }).trim();

  constructor(workload: Workload, files: number, output: string) {
    this.workload = workload;
    this.files = files;
    this.#output = output;
  }

  /** Returns the content of one sample. */
  async generate(data: string): Promise<Buffer> {
    await this.#run(data, { "workflow.generate_data": true, "workflow.train": false });
    const [name] = await readdir(join(data, "train"));
    return readFile(join(data, "train", name!));
  }

  async coldAndCached(data: string): Promise<Utilisation> {
    const cold = await this.#epoch(data);
    await this.dropPageCache(data);
    return { cold, cached: await this.#epoch(data) };
  }

  /** A real data set exceeds the page cache of the machine that trains. */
  async dropPageCache(data: string): Promise<void> {
    const script = `import os, sys
for entry in os.scandir(sys.argv[1]):
    with open(entry, "rb") as file:
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)`;
    await execute(this.#python, ["-c", script, join(data, "train")]);
  }

  async #epoch(data: string): Promise<number> {
    await this.#run(data, {});
    const text = await readFile(join(this.#output, "summary.json"), "utf8");
    const { metric } = JSON.parse(text) as { metric: { train_au_mean_percentage: number } };
    return metric.train_au_mean_percentage;
  }

  async #run(data: string, more: object): Promise<void> {
    const { format, sampleBytes, batchSize, stepSeconds, readers } = this.workload;
    const settings = Object.entries({
      "output.folder": this.#output,
      "workflow.checkpoint": false,
      "dataset.data_folder": data,
      "dataset.num_files_train": this.files,
      "dataset.record_length": sampleBytes,
      "dataset.record_length_stdev": 0,
      "dataset.record_length_resize": resizedBytes,
      "dataset.format": format,
      "reader.batch_size": batchSize,
      "reader.read_threads": readers,
      "train.computation_time": stepSeconds,
      "train.epochs": 1,
      ...more,
    }).map(([key, value]) => `++workload.${key}=${value}`);
    const args = ["workload=unet3d_h100", `hydra.run.dir=${this.#output}`, ...settings];
    // Without compiled modules, every start takes many seconds.
    const env = { ...process.env, PYTHONDONTWRITEBYTECODE: undefined };
    await execute(this.#python, ["-m", "dlio_benchmark.main", ...args], { env, timeout: 900_000 });
  }
}

export async function run(options: BenchOptions): Promise<Figure[]> {
  const names = chosen(options.only, Object.keys(workloads));
  const figures: Figure[] = [];
  for (const [name, workload] of Object.entries(workloads)) {
    if (names.includes(name)) figures.push(...(await measure(name, workload, options)));
  }
  return figures;
}

function measure(name: string, workload: Workload, options: BenchOptions): Promise<Figure[]> {
  const systems = chosen(options.systems, ["local", "remote", ...Object.keys(peers)]);
  const steps = Math.max(2, Math.ceil(options.seconds / workload.stepSeconds));
  return withTempDir(async (directory) => {
    const dlio = new Dlio(workload, steps * workload.batchSize, join(directory, "output"));
    const onDisk = join(directory, "data");
    const content = await dlio.generate(onDisk);
    await execute("sync", ["--file-system", onDisk]);
    await dlio.dropPageCache(onDisk);
    const results = new Map<string, Utilisation>();
    for (const system of systems) {
      const result = await (system === "disk"
        ? dlio.coldAndCached(onDisk)
        : onBucket(dlio, { system, content, directory }));
      process.stderr.write(`${name}, ${system}: ${JSON.stringify(result)}\n`);
      results.set(system, result);
    }
    return figuresOf(name, dlio, results);
  });
}

async function onBucket(
  dlio: Dlio,
  { system, content, directory }: { system: string; content: Buffer; directory: string },
): Promise<Utilisation> {
  const { files } = dlio;
  const suffix = `.${dlio.workload.format}`;
  const set = { files, perDirectory: files, fileBytes: content.length, content, suffix };
  const home = await mkdtemp(join(directory, "system-"));
  const settings = { client: { shortCircuit: system === "local" } };
  const reader: BucketReader = system === "rclone" ? rclone(home) : new WeirReader(home, settings);
  const bucket = await SyntheticBucket.start(distance);
  const removeHandlers = onInterruption(() => reader.destroy());
  try {
    await reader.start();
    const data = join(home, "data");
    await mkdir(join(data, "valid"), { recursive: true });
    const root = await reader.attach(bucket, bucket.add(set));
    await symlink(join(root, dirname(keyOf(set, 0))), join(data, "train"));
    return await dlio.coldAndCached(data);
  } finally {
    removeHandlers();
    reader.destroy();
    await bucket.close();
    await rm(home, { recursive: true, force: true });
  }
}

function figuresOf(
  prefix: string,
  { workload, files }: Dlio,
  results: ReadonlyMap<string, Utilisation>,
): Figure[] {
  const { title, sampleBytes, batchSize, stepSeconds } = workload;
  const demand = (sampleBytes * batchSize) / stepSeconds / 1e6;
  const setup = `${title}: ${files} samples of ${shown(sampleBytes / 1e6)} MB, ${shown(demand)} MB/s needed; bucket at ${distance.latencyMs} ms and ${distance.bytesPerSecond / 1e6} MB/s per request`;
  return [...results]
    .filter(([system]) => !(system in peers))
    .flatMap(([system, result]) =>
      (["cold", "cached"] as const).flatMap((epoch) => {
        const ours = figure("dlio", `${prefix}-${epoch}-${system}`, result[epoch], "%", setup);
        const rows = Object.entries(peers).flatMap(([peer, name]) => {
          const value = results.get(peer)?.[epoch];
          return value === undefined ? [] : [compare(ours, { name, value })];
        });
        return rows.length > 0 ? rows : [ours];
      }),
    );
}
