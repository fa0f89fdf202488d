/**
 * `block-files`: measures the cost of many block files to a worker and its masters. The files are
 * created in advance, each as a sidecar and a hard link to one 100-byte data file. The worker then
 * starts, scans them and reports them. Nine in ten are dirty replicas of files that the master does
 * not know yet. It also measures the memory that a block store needs per cached file in a pack.
 */
import { closeSync, openSync, readdirSync, readSync, rmSync } from "node:fs";
import { mkdtemp } from "node:fs/promises";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { WeirClient } from "../src/client/client.ts";
import { silentLogger } from "../src/lib/logger.ts";
import { RpcClient } from "../src/rpc/tcp/client.ts";
import { masterApi } from "../src/rpc/protocol/master-api.ts";
import { workerApi } from "../src/rpc/protocol/worker-api.ts";
import { eventually } from "../test/support/eventually.ts";
import { bytesPerCachedFile } from "../test/support/index-memory.ts";
import { LocalCluster } from "../test/support/local-cluster.ts";
import { makeManyBlockFiles } from "../test/support/many-block-files.ts";
import { buildForBench } from "./build.ts";
import { compare, type Figure, figure } from "./figure.ts";
import type { BenchOptions } from "./options.ts";
import { PauseWatch } from "./scale/pause-watch.ts";
import { memoryOf } from "./process-figures.ts";

const defaultFiles = 1_000_000;
const data = Buffer.alloc(100, "x");
/** Files that the masters know. They are scattered, so they show the report's progress. */
const knownFiles = 20;
const limitMs = 1_200_000;
const restMs = 10_000;
const askEveryMs = 20;

export async function run({ files = defaultFiles }: BenchOptions): Promise<Figure[]> {
  buildForBench();
  const { cached } = await bytesPerCachedFile(files, data.length);
  const directory = await mkdtemp("/dev/shm/weir-bench-containers-");
  let cluster: LocalCluster | undefined;
  let client: WeirClient | undefined;
  try {
    cluster = await LocalCluster.start({ directory, masters: 1, workers: 1 });
    const [worker] = cluster.workers;
    const [master] = cluster.masters;
    const { config } = cluster;
    client = await WeirClient.connect({ config, logger: silentLogger, name: "bench" });
    const known = Array.from({ length: knownFiles }, (_, i) => `/f${String(i)}`);
    for (const path of known) await client.writeFile(path, data, { writeType: "CACHE_THROUGH" });
    await worker!.kill();
    const place = join(directory, "worker-1", "ssd", "block-files");
    const { blockSizeBytes } = config.worker;
    makeManyBlockFiles(place, { count: files, data, blockSizeBytes });

    const bare = readAll(place) / 1000;

    const pauses = await PauseWatch.start(client.masters.each[0]!);
    const beganMs = performance.now();
    const secondsSince = () => (performance.now() - beganMs) / 1000;
    worker!.start();
    await worker!.ready(limitMs);
    const serves = secondsSince();
    const control = await controlOf(client);
    const answers = new Answers(control);
    const isAllThere = () => answers.blockFiles >= files;
    await eventually("the worker to know what it has", isAllThere, limitMs);
    const scanned = secondsSince();
    const { replicas } = client;
    const isTold = async (path: string) => {
      const { segments } = await replicas.locations(path);
      return segments.every(({ locations }) => locations.length > 0);
    };
    for (const path of known) {
      await eventually(`the master to know where "${path}" is`, () => isTold(path), limitMs);
    }
    const told = secondsSince();
    // Measure the periodic background work on the block files.
    await sleep(restMs);
    const longestAnswerMs = await answers.end();
    const { turnMs } = await pauses.end();
    const row = (name: string, value: number, unit: string) =>
      figure("block-files", name, value, unit, setupOf(files));
    const rows = [
      row("serves-after", serves, "s"),
      compare(row("knows-all-after", scanned, "s"), {
        name: "a loop that opens, reads and closes as many files",
        value: bare,
        lowerIsBetter: true,
      }),
      row("told-all-after", told, "s"),
      row("worker-answer-max", longestAnswerMs, "ms"),
      row("leader-turn-max", turnMs, "ms"),
      row("worker-resident", (await memoryOf(worker!.pid!)).resident, "MiB"),
      row("memory-per-cached-file", cached, "bytes"),
      row("leader-resident", (await memoryOf(master!.pid!)).resident, "MiB"),
    ];
    control.close();
    return rows;
  } finally {
    await client?.close();
    await cluster?.close();
    // Synchronous, to avoid a thread pool round trip for each file.
    rmSync(directory, { recursive: true, force: true });
  }
}

/** Reads all sidecars in a bare loop; returns how long that took, in ms. */
function readAll(place: string): number {
  const sidecars = readdirSync(place).filter((name) => name.endsWith(".meta"));
  const memory = Buffer.alloc(4096);
  const beganMs = performance.now();
  for (const name of sidecars) {
    const file = openSync(join(place, name), "r");
    readSync(file, memory);
    closeSync(file);
  }
  return performance.now() - beganMs;
}

/** Connects to the worker's control RPC endpoint. */
async function controlOf({ masters }: WeirClient): Promise<RpcClient> {
  const options = { deadlineMs: 10_000, idempotent: true };
  const { workers } = await masters.call(masterApi.workers, { consistency: "stale" }, options);
  const [host, port] = workers[0]!.address.split(":") as [string, string];
  return new RpcClient({
    host,
    port: Number(port),
    logger: silentLogger,
    credentials: masters.credentials,
    serverRole: "worker",
  });
}

/** Polls a worker's status and measures the response times. */
class Answers {
  readonly #worker: RpcClient;
  readonly #asking: Promise<void>;
  #isOver = false;
  #longestMs = 0;
  blockFiles = 0;

  constructor(worker: RpcClient) {
    this.#worker = worker;
    this.#asking = this.#ask();
  }

  async #ask(): Promise<void> {
    while (!this.#isOver) {
      const beganMs = performance.now();
      const asking = this.#worker.call(workerApi.status, {}, { deadlineMs: 60_000 });
      // A request that times out counts with the time spent waiting.
      const status = await asking.catch(() => undefined);
      this.#longestMs = Math.max(this.#longestMs, performance.now() - beganMs);
      this.blockFiles = status?.blockFiles ?? this.blockFiles;
      await sleep(askEveryMs);
    }
  }

  /** Stops polling and returns the longest response time in ms. */
  async end(): Promise<number> {
    this.#isOver = true;
    await this.#asking;
    return this.#longestMs;
  }
}

function setupOf(files: number): string {
  return `${files.toLocaleString("en-US")} block files of ${String(data.length)} bytes on tmpfs, 1 master, 1 worker`;
}
