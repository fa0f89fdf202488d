/**
 * `reads`: what reading a distant bucket costs through a mount, beside plain GETs and rclone. Every
 * run starts each system with an empty cache. The systems take turns.
 */
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { sleep } from "../../src/lib/clock.ts";
import { oversizedCacheBytes, readCases, wholeFiles } from "../../test/support/read-costs/cases.ts";
import { runPass, settledCounts } from "../../test/support/read-costs/pass.ts";
import { type BucketCounts, SyntheticBucket } from "../../test/support/servers/synthetic-bucket.ts";
import { chosen } from "../chosen.ts";
import { compare, type Figure, figure, percentile, shown } from "../figure.ts";
import { onInterruption } from "../interruption.ts";
import type { BenchOptions } from "../options.ts";
import { busyMs, memoryOf } from "../process-figures.ts";
import { leaderCosts, leaderFigures } from "./leader.ts";
import { type BucketReader, distance, plainGets, rclone, WeirReader } from "./systems.ts";
import { type Pass, sharedCases, sharedWorkload, type Workload, workloadOf } from "./workloads.ts";

const allCases = [...sharedCases, "oversized", "leader", "scale"];
const allSystems = ["local", "remote", "plain", "rclone"];
/** Real epochs last longer than the default sync interval, so cached passes wait for it to end. */
const ageMs = 60_000;

interface Sample {
  /** In the unit of the case. */
  readonly rate: number;
  readonly fetchedPerByte: number;
  readonly requestsPerRead: number;
  /** Of the whole machine, with the reader and the bucket. */
  readonly cpuSecondsPerGib: number;
}

export async function run(options: BenchOptions): Promise<Figure[]> {
  const cases = chosen(options.only, allCases);
  const systems = chosen(options.systems, allSystems);
  const directory = await mkdtemp(join(tmpdir(), "weir-bench-reads-"));
  const bench = new ReadsBench(directory, await SyntheticBucket.start(distance), options);
  try {
    const workloads = new Map<string, Workload>();
    for (const name of sharedCases.filter((each) => cases.includes(each))) {
      workloads.set(name, await sharedWorkload(name, directory, options.seconds));
    }
    for (let left = options.runs; left > 0; left--) {
      for (const system of systems) {
        if (workloads.size > 0) await bench.coldAndCached(system, workloads);
        if (cases.includes("oversized") && isWeir(system)) await bench.oversized(system);
      }
      if (cases.includes("leader")) await bench.leader();
    }
    for (const system of cases.includes("scale") ? systems.filter(isWeir) : []) {
      await bench.scale(system);
    }
    return bench.figures();
  } finally {
    await bench.bucket.close();
    await rm(directory, { recursive: true, force: true });
  }
}

class ReadsBench {
  readonly bucket: SyntheticBucket;
  readonly #directory: string;
  readonly #options: BenchOptions;
  /** By the name of the pass and of the system, such as `scan-cold-remote`. */
  readonly #results = new Map<string, { workload: Workload; samples: Sample[] }>();
  readonly #scaleFigures: Figure[] = [];
  readonly #leaderRuns: ReadonlyMap<string, number>[] = [];

  constructor(directory: string, bucket: SyntheticBucket, options: BenchOptions) {
    this.#directory = directory;
    this.bucket = bucket;
    this.#options = options;
  }

  coldAndCached(system: string, workloads: ReadonlyMap<string, Workload>): Promise<void> {
    const create = (home: string): BucketReader => {
      if (isWeir(system)) return new WeirReader(home, settingsOf(system));
      return system === "rclone" ? rclone(home) : plainGets;
    };
    return this.#using(create, async (reader) => {
      const later: (() => Promise<unknown>)[] = [];
      for (const [name, workload] of workloads) {
        const root = await reader.attach(
          this.bucket,
          this.bucket.add(workload.set),
          workload.flags,
        );
        const { pass, fill } = workload.open(root);
        await this.#measure(`${name}-cold-${system}`, workload, pass);
        if (system === "plain" || name === "start") continue;
        await fill?.();
        await settledCounts(this.bucket);
        const cached = () => this.#measure(`${name}-cached-${system}`, workload, pass);
        const dueMs = performance.now() + ageMs;
        if (!this.#options.fresh && isWeir(system)) {
          later.push(() => sleep(Math.max(0, dueMs - performance.now())).then(cached));
        } else await cached();
      }
      for (const cached of later) await cached();
    });
  }

  oversized(system: string): Promise<void> {
    const worker = { tiers: [{ medium: "SSD", quotaBytes: oversizedCacheBytes / 2 }] };
    const create = (home: string) => new WeirReader(home, { ...settingsOf(system), worker });
    return this.#using(create, async (weir) => {
      const workload = workloadOf(readCases.oversized);
      const { pass } = workload.open(await weir.attach(this.bucket, this.bucket.add(workload.set)));
      for (const epoch of [1, 2, 3]) {
        await this.#measure(`oversized-${epoch}-${system}`, workload, pass);
      }
    });
  }

  leader(): Promise<void> {
    const create = (home: string) => new WeirReader(home, {});
    return this.#using(create, async (weir) => {
      this.#leaderRuns.push(await leaderCosts(weir, this.bucket, this.#directory));
    });
  }

  /** Measures cached epochs over a small and a large immutable data set. */
  async scale(system: string): Promise<void> {
    const { files: many = 300_000, runs } = this.#options;
    // Loading is not measured, so it need not wait for a distant bucket.
    const near = await SyntheticBucket.start();
    const create = (home: string) => new WeirReader(home, settingsOf(system));
    await this.#using(create, async (weir) => {
      let peakMib = 0;
      const most = { requests: 0, entries: 0 };
      for (const [size, files] of Object.entries({ few: 3000, many })) {
        const workload = workloadOf(wholeFiles({ files, perDirectory: 100, fileBytes: 4096 }));
        const name = near.add(workload.set);
        const root = await weir.attach(near, name, ["--immutable"]);
        const { pass } = workload.open(root);
        await weir.command("fs", "load", `/${name}`);
        for (let left = runs; left > 0; left--) {
          await weir.remount();
          // The first use leases the directory above, which is a log entry.
          if (size === "many") await runPass({ root, ...wholeFiles(workload.set, 100) });
          // A renewal is counted after its entry is applied, so their count spans more time.
          const renewalsBefore = (await weir.progress()).renewals;
          const entriesBefore = (await weir.progress()).entries;
          const counts = await this.#measure(`scale-${size}-${system}`, workload, pass, near);
          const entries = (await weir.progress()).entries - entriesBefore;
          await settledCounts(near);
          const renewals = (await weir.progress()).renewals - renewalsBefore;
          if (size === "many") {
            most.requests = Math.max(most.requests, counts.requests);
            most.entries = Math.max(most.entries, entries - renewals);
          }
          peakMib = Math.max(peakMib, (await memoryOf(weir.mount.servers[0]!.pid)).peak);
        }
      }
      const setup = `peak during cached epochs over ${many} files`;
      const worst = `most in one cached epoch over ${many} files`;
      this.#scaleFigures.push(
        figure("reads", `mount-resident-${system}`, peakMib, "MiB", setup),
        figure("reads", `scale-ufs-requests-${system}`, most.requests, "requests", worst),
        figure(
          "reads",
          `scale-log-entries-${system}`,
          most.entries,
          "entries",
          `${worst}, beyond session renewals`,
        ),
      );
    }).finally(() => near.close());
  }

  figures(): Figure[] {
    const figures = [...this.#results].flatMap(([name, { workload }]) => {
      const [, workloadName, pass, system] = /^(\w+)-(\w+)-(\w+)$/.exec(name)!;
      if (!isWeir(system!)) return [];
      const median = (field: keyof Sample) => this.#median(name, field)!;
      const costs = `${shown(median("fetchedPerByte"))} bytes fetched per byte, ${shown(median("requestsPerRead"))} requests per read`;
      const ours = figure(
        "reads",
        name,
        median("rate"),
        workload.unit,
        `${workload.summary}; ${costs}`,
      );
      const rows = Object.entries({
        "plain GETs": `${workloadName}-cold-plain`,
        rclone: `${workloadName}-${pass}-rclone`,
        ...(pass === "many" && { "Weir, 3,000 files": `scale-few-${system}` }),
      }).flatMap(([peer, result]) => {
        const value = this.#median(result, "rate");
        return value === undefined ? [] : [compare(ours, { name: peer, value })];
      });
      if (rows.length === 0) rows.push(ours);
      if (name.startsWith("scan-cached")) {
        const setup = "all processes of the machine, with the reader";
        rows.push(figure("reads", `${name}-cpu`, median("cpuSecondsPerGib"), "s/GiB", setup));
      }
      return rows;
    });
    return [...figures, ...leaderFigures(this.#leaderRuns), ...this.#scaleFigures];
  }

  #median(name: string, field: keyof Sample): number | undefined {
    const values = this.#results.get(name)?.samples.map((sample) => sample[field]);
    return values && percentile(values, 0.5);
  }

  async #measure(
    name: string,
    workload: Workload,
    pass: Pass,
    bucket = this.bucket,
  ): Promise<BucketCounts> {
    bucket.takeCounts();
    const busyBeforeMs = await busyMs();
    const { rate, reads, bytes } = await pass();
    const cpuSeconds = ((await busyMs()) - busyBeforeMs) / 1000;
    const counts = await settledCounts(bucket);
    const sample = {
      rate,
      fetchedPerByte: counts.bytes / bytes,
      requestsPerRead: counts.requests / reads,
      cpuSecondsPerGib: cpuSeconds / (bytes / 2 ** 30),
    };
    // A whole run takes many minutes, so show each pass as it ends.
    process.stderr.write(
      `${name}: ${shown(rate)} ${workload.unit}, ${reads} reads, ${shown(cpuSeconds)} s of CPU, ${JSON.stringify(counts)}\n`,
    );
    const samples = [...(this.#results.get(name)?.samples ?? []), sample];
    this.#results.set(name, { workload, samples });
    return counts;
  }

  async #using<R extends BucketReader>(
    create: (home: string) => R,
    use: (reader: R) => Promise<void>,
  ): Promise<void> {
    const home = await mkdtemp(join(this.#directory, "system-"));
    const reader = create(home);
    const removeHandlers = onInterruption(() => reader.destroy());
    try {
      await reader.start();
      await use(reader);
    } finally {
      removeHandlers();
      reader.destroy();
      await rm(home, { recursive: true, force: true });
    }
  }
}

function isWeir(system: string): boolean {
  return system === "local" || system === "remote";
}

function settingsOf(system: string): object {
  return { client: { shortCircuit: system === "local" } };
}
