/**
 * `lineage`: runs a job graph, kills and wipes all workers, and reads the final output. The peer is
 * `make -j` on tmpfs with the same parallelism. Timing starts when new workers are up and the loss
 * is detected (`master.workerTimeoutMs`), and ends at the last byte. The output must match make's,
 * and each job must rerun exactly once.
 *
 * The ratio depends on job size, so `NAME-overhead` reports the extra slot time per job.
 */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdir, mkdtemp, readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import { promisify } from "node:util";
import { WeirClient } from "../src/client/client.ts";
import { silentLogger } from "../src/lib/logger.ts";
import { eventually } from "../test/support/eventually.ts";
import { type LocalCluster, withCluster } from "../test/support/local-cluster.ts";
import { buildForBench } from "./build.ts";
import { compare, type Figure, figure, shown, timed } from "./figure.ts";
import {
  chain,
  fan,
  type GraphJob,
  grid,
  makefileOf,
  seedContent,
  seedName,
} from "./job-graphs.ts";
import type { BenchOptions } from "./options.ts";
import { measureWrites } from "./output-writes.ts";

/** Each worker has one job slot. */
const workers = 2;

interface Graph {
  readonly name: string;
  readonly jobs: readonly GraphJob[];
  /** Number of jobs that run concurrently. */
  readonly width: number;
}

const graphs: readonly Graph[] = [
  { name: "chain", jobs: chain(20), width: 1 },
  { name: "fan", jobs: fan(200), width: workers },
  { name: "grid", jobs: grid({ rows: 37, columns: 27 }), width: workers },
];

export async function run({ only, jobKib }: BenchOptions): Promise<Figure[]> {
  buildForBench();
  const isWanted = (name: string) => only.length === 0 || only.includes(name);
  const figures: Figure[] = [];
  for (const graph of graphs.filter(({ name }) => isWanted(name))) {
    process.stderr.write(`${graph.name}: ${graph.jobs.length} jobs run three times …\n`);
    figures.push(
      ...(await onCluster((client, cluster) => measure({ ...graph, jobKib }, client, cluster))),
    );
  }
  if (isWanted("write")) figures.push(...(await onCluster(measureWrites)));
  return figures;
}

async function onCluster<T>(
  use: (client: WeirClient, cluster: LocalCluster) => Promise<T>,
): Promise<T> {
  const directory = await mkdtemp("/dev/shm/weir-bench-lineage-");
  // Long enough to prevent checkpointing, so that all outputs are lost.
  const hourMs = 3_600_000;
  const master = { workerTimeoutMs: 4000, recoveryTimeMaxMs: hourMs, recoveryWaitMs: hourMs };
  const overrides = { master, worker: { jobSlots: 1 }, client: { writeReplicas: 1 } };
  return withCluster({ directory, masters: 1, workers, overrides }, async (cluster) => {
    const { config } = cluster;
    const client = await WeirClient.connect({ config, logger: silentLogger, name: "bench" });
    return use(client, cluster).finally(() => client.close());
  });
}

async function measure(
  { name, jobs, width, jobKib }: Graph & Pick<BenchOptions, "jobKib">,
  client: WeirClient,
  cluster: LocalCluster,
): Promise<Figure[]> {
  const last = `/${jobs.at(-1)!.output}`;
  const seed = seedContent(1024 * jobKib);
  await client.writeFile(`/${seedName}`, seed, { writeType: "CACHE_THROUGH" });
  for (const job of jobs) await record(client, job);
  await client.lineages.recover(last);

  await cluster.replaceWorkers();
  await eventually("all outputs to be lost", async () => {
    return (await client.lineages.plan(last)).length === jobs.length || undefined;
  });
  let content: Buffer | undefined;
  const seconds = await timed(async () => {
    content = await buffer(client.readFile(last));
  });
  const peer = await byMake(jobs, seed, join(cluster.directory, "make"));

  assert.ok(content?.equals(peer.content), `"${last}" is not what make made`);
  for await (const { outputs, attempts } of client.lineages.all()) {
    const { path } = outputs[0]!;
    assert.equal(attempts.length, 2, `"${path}" was made ${attempts.length} times`);
  }
  const msPerJob = (all: number) => (1000 * all * width) / jobs.length;
  const setup = `${jobs.length} jobs run, the minimum, ${width} at once; gzip | awk | sort | gzip of ${jobKib} KiB, ${shown(msPerJob(peer.seconds))} ms each; 1 master, all on tmpfs`;
  return [
    compare(figure("lineage", name, seconds, "s", setup), {
      name: `make -j${workers}`,
      value: peer.seconds,
      lowerIsBetter: true,
    }),
    figure(
      "lineage",
      `${name}-overhead`,
      msPerJob(seconds - peer.seconds),
      "ms/job",
      "what a job holds its slot longer than under make",
    ),
  ];
}

async function record(client: WeirClient, { inputs, output, script }: GraphJob): Promise<void> {
  await client.lineages.record({
    inputs: inputs.map((name) => `/${name}`),
    outputs: [`/${output}`],
    job: {
      argv: [script, "{in}"],
      shell: true,
      captureStdout: true,
      // Otherwise the outputs would be persisted, and there would be nothing to recompute.
      checkpoint: "lazy",
      environment: {},
      timeoutMs: 60_000,
    },
  });
}

/** Builds the final file with make and returns the duration and the result. */
async function byMake(
  jobs: readonly GraphJob[],
  seed: Buffer,
  directory: string,
): Promise<{ seconds: number; content: Buffer }> {
  const { output } = jobs.at(-1)!;
  await mkdir(directory);
  await writeFile(join(directory, seedName), seed);
  await writeFile(join(directory, "Makefile"), makefileOf(jobs));
  // Match the jobs' environment, because the speed of sort depends on the locale.
  const env = { PATH: "/usr/local/bin:/usr/bin:/bin", LANG: "C.UTF-8" };
  const seconds = await timed(async () => {
    await promisify(execFile)("make", ["-rs", `-j${workers}`, output], { cwd: directory, env });
  });
  return { seconds, content: await readFile(join(directory, output)) };
}
