/**
 * `loader`: a PyTorch `DataLoader` reads the cold `sample` with the classes of `weir.torch`, and with
 * plain GETs. Every pass has a newly started cluster. loader.py measures.
 */
import { execFile, execFileSync } from "node:child_process";
import { symlink } from "node:fs/promises";
import { join } from "node:path";
import { promisify } from "node:util";
import { readCases, wholeFiles } from "../../test/support/read-costs/cases.ts";
import { settledCounts } from "../../test/support/read-costs/pass.ts";
import { keyOf, SyntheticBucket } from "../../test/support/servers/synthetic-bucket.ts";
import { withTempDir } from "../../test/support/temp-dir.ts";
import { chosen } from "../chosen.ts";
import { compare, type Figure, figure, percentile, shown } from "../figure.ts";
import { onInterruption } from "../interruption.ts";
import type { BenchOptions } from "../options.ts";
import { distance, plainGets, WeirReader } from "./systems.ts";

/** `batch` reads with `FileDataset`, and `prefetch` adds `PrefetchSampler`. */
const allWays = ["mount-prefetch", "batch", "batch-prefetch"];
const loader = { workers: 8, batchSize: 32 };

export async function run(options: BenchOptions): Promise<Figure[]> {
  const passes = chosen(options.systems, ["local", "remote"]).flatMap((system) =>
    chosen(options.only, allWays).map((way) => ({ way, system, rates: [] as number[] })),
  );
  const plain = { way: "plain", system: "gets", rates: [] as number[] };
  const { sample } = readCases;
  const { set, reads, summary } = wholeFiles(sample.set, options.files ?? sample.reads.length);
  const files = reads.map(({ file }) => file);
  const job = { ...loader, ...set, files, keys: files.map((file) => keyOf(set, file)) };
  const installation = install();
  const bucket = await SyntheticBucket.start(distance);

  const measure = async ({ way, system, rates }: typeof plain, home: string) => {
    const settings = { client: { shortCircuit: system === "local" } };
    const reader = way === "plain" ? plainGets : new WeirReader(home, settings);
    const removeHandlers = onInterruption(() => reader.destroy());
    try {
      await reader.start();
      const name = bucket.add(set);
      const attached = await reader.attach(bucket, name);
      const root = way.startsWith("batch") ? `weir://${name}` : attached;
      bucket.takeCounts();
      const rate = files.length / (await epochSeconds({ ...job, way, root }, home, installation));
      rates.push(rate);
      const counts = JSON.stringify(await settledCounts(bucket));
      process.stderr.write(`${way}-${system}: ${shown(rate)} files/s, ${counts}\n`);
    } finally {
      removeHandlers();
      reader.destroy();
    }
  };

  try {
    for (let left = options.runs; left > 0; left--) {
      for (const pass of [plain, ...passes]) await withTempDir((home) => measure(pass, home));
    }
  } finally {
    await bucket.close();
  }
  const setup = `${summary}; ${loader.workers} workers, batches of ${loader.batchSize}`;
  const peer = { name: "plain GETs", value: percentile(plain.rates, 0.5) };
  return passes.map(({ way, system, rates }) =>
    compare(figure("loader", `${way}-${system}`, percentile(rates, 0.5), "files/s", setup), peer),
  );
}

/** Returns the directory that has the Python client and its dependencies. */
interface Installation {
  /** The interpreter that has PyTorch. */
  readonly python: string;
  /** The directory that has the client and its dependencies. */
  readonly packages: string;
}

function install(): Installation {
  const sh = (...args: string[]) =>
    execFileSync("sh", args, { stdio: ["ignore", "pipe", "inherit"], encoding: "utf8" }).trim();
  const program = "import site; print(site.getsitepackages()[0])";
  return {
    python: sh("scripts/torch-python.sh"),
    packages: sh("scripts/python.sh", "python", "-c", program),
  };
}

/** Runs loader.py in `home`, where it finds the cluster. */
async function epochSeconds(job: object, home: string, { python, packages }: Installation) {
  // PyTorch belongs to another interpreter, which borrows these pure Python packages.
  for (const name of ["weir", "fsspec", "urllib3", "yaml"]) {
    await symlink(join(packages, name), join(home, name));
  }
  const inherited = Object.entries(process.env).filter(([name]) => !name.startsWith("WEIR_"));
  const running = promisify(execFile)(
    python,
    ["-Wignore:This DataLoader will create", join(import.meta.dirname, "loader.py")],
    { cwd: home, env: { ...Object.fromEntries(inherited), PYTHONPATH: home } },
  );
  running.child.stdin!.end(JSON.stringify(job));
  const { stdout, stderr } = await running;
  process.stderr.write(stderr);
  return Number(stdout);
}
