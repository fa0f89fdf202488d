/**
 * `dlio`: the accelerator utilisation of DLIO, the engine of MLPerf Storage, on a distant bucket. The
 * workload is UNet3D on one simulated H100, with smaller samples. An epoch lasts `--seconds` if the
 * accelerator never waits.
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

/** As in DLIO's unet3d_h100.yaml. */
const unet3d = { sampleBytes: 146_600_628, batchSize: 7, stepSeconds: 0.323 };
const scale = 32;
const sampleBytes = Math.round(unet3d.sampleBytes / scale);
const peers = { rclone: "rclone", disk: "local disk" };

/** In percent. */
type Utilisation = Record<"cold" | "cached", number>;

/** Runs DLIO on `files` samples in `DATA/train`. */
class Dlio {
  readonly files: number;
  readonly #output: string;
  readonly #python = execFileSync("sh", [join(import.meta.dirname, "dlio.sh")], {
    stdio: ["ignore", "pipe", "inherit"],
    encoding: "utf8",
  }).trim();

  constructor(files: number, output: string) {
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
    const script = 'for f in "$0"/train/*; do dd if="$f" iflag=nocache count=0 status=none; done';
    await execute("sh", ["-ec", script, data]);
  }

  async #epoch(data: string): Promise<number> {
    await this.#run(data, {});
    const text = await readFile(join(this.#output, "summary.json"), "utf8");
    const { metric } = JSON.parse(text) as { metric: { train_au_mean_percentage: number } };
    return metric.train_au_mean_percentage;
  }

  async #run(data: string, more: object): Promise<void> {
    const settings = Object.entries({
      "output.folder": this.#output,
      "workflow.checkpoint": false,
      "dataset.data_folder": data,
      "dataset.num_files_train": this.files,
      "dataset.record_length": sampleBytes,
      "dataset.record_length_stdev": 0,
      "dataset.record_length_resize": 2 ** 21 / scale,
      "train.epochs": 1,
      ...more,
    }).map(([key, value]) => `++workload.${key}=${value}`);
    const args = ["workload=unet3d_h100", `hydra.run.dir=${this.#output}`, ...settings];
    // Without compiled modules, every start takes many seconds.
    const env = { ...process.env, PYTHONDONTWRITEBYTECODE: undefined };
    await execute(this.#python, ["-m", "dlio_benchmark.main", ...args], { env, timeout: 900_000 });
  }
}

export function run(options: BenchOptions): Promise<Figure[]> {
  const systems = chosen(options.systems, ["local", "remote", ...Object.keys(peers)]);
  const steps = Math.max(2, Math.ceil(options.seconds / unet3d.stepSeconds));
  return withTempDir(async (directory) => {
    const dlio = new Dlio(steps * unet3d.batchSize, join(directory, "output"));
    const onDisk = join(directory, "data");
    const content = await dlio.generate(onDisk);
    await execute("sync", ["--file-system", onDisk]);
    await dlio.dropPageCache(onDisk);
    const results = new Map<string, Utilisation>();
    for (const system of systems) {
      const result = await (system === "disk"
        ? dlio.coldAndCached(onDisk)
        : onBucket(dlio, { system, content, directory }));
      process.stderr.write(`${system}: ${JSON.stringify(result)}\n`);
      results.set(system, result);
    }
    return figuresOf(results, dlio.files);
  });
}

async function onBucket(
  dlio: Dlio,
  { system, content, directory }: { system: string; content: Buffer; directory: string },
): Promise<Utilisation> {
  const { files } = dlio;
  const set = { files, perDirectory: files, fileBytes: content.length, content, suffix: ".npz" };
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

function figuresOf(results: ReadonlyMap<string, Utilisation>, files: number): Figure[] {
  const demand = (sampleBytes * unet3d.batchSize) / unet3d.stepSeconds / 1e6;
  const setup = `UNet3D at 1/${scale}: ${files} samples of ${shown(sampleBytes / 1e6)} MB, ${shown(demand)} MB/s needed; bucket at ${distance.latencyMs} ms and ${distance.bytesPerSecond / 1e6} MB/s per request`;
  return [...results]
    .filter(([system]) => !(system in peers))
    .flatMap(([system, result]) =>
      (["cold", "cached"] as const).flatMap((epoch) => {
        const ours = figure("dlio", `utilisation-${epoch}-${system}`, result[epoch], "%", setup);
        const rows = Object.entries(peers).flatMap(([peer, name]) => {
          const value = results.get(peer)?.[epoch];
          return value === undefined ? [] : [compare(ours, { name, value })];
        });
        return rows.length > 0 ? rows : [ours];
      }),
    );
}
