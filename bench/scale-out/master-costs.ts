/**
 * Measures what workers, clients and opens cost real masters. Each figure is the difference between
 * two stages: masters with one worker, with simulated workers, with some active clients, with their
 * opens, and with all clients idle. Opens come before most clients, because all of them together
 * nearly saturate two cores, and the difference would then mean nothing.
 */
import assert from "node:assert/strict";
import { randomInt } from "node:crypto";
import { dirname, join } from "node:path";
import pMap from "p-map";
import { WeirClient } from "../../src/client/client.ts";
import { idleAfterMs } from "../../src/client/metadata/change-feed.ts";
import { splitPath } from "../../src/client/path-names.ts";
import { sleep } from "../../src/lib/clock.ts";
import { silentLogger } from "../../src/lib/logger.ts";
import { eventually } from "../../test/support/eventually.ts";
import { ControlledProcess, LocalCluster } from "../../test/support/local-cluster.ts";
import { sum } from "../../test/support/scale-out/host-cluster.ts";
import {
  type DataSet,
  keyOf,
  SyntheticBucket,
} from "../../test/support/servers/synthetic-bucket.ts";
import { withTempDir } from "../../test/support/temp-dir.ts";
import { configOfUser } from "../../test/support/users.ts";
import { type Figure, figure, timed } from "../figure.ts";
import { onInterruption } from "../interruption.ts";
import type { BenchOptions } from "../options.ts";
import { cpuUs } from "../process-figures.ts";

const clientsPerWorker = 5;
const activeShare = 0.1;
const openingClients = 32;
const warmUpMs = 3000;
const root = "/data";

/** One value per master. */
interface Stage {
  readonly cpuMsPerSecond: readonly number[];
  /** The heap and buffers after a garbage collection. */
  readonly liveKib: readonly number[];
  readonly residentKib: readonly number[];
  readonly opensPerSecond: number;
}

export function masterCosts(options: BenchOptions): Promise<Figure[]> {
  return withTempDir(async (directory) => {
    const preload = `--expose-gc --require "${join(import.meta.dirname, "report-memory.cjs")}"`;
    const cluster = await LocalCluster.start({
      directory,
      masters: options.masters,
      workers: 1,
      overrides: {
        master: { workerSuspectMs: 30_000 },
        worker: { jobs: false },
        // A small cache keeps a client light, and makes its opens misses.
        client: { shortCircuit: false, cacheEntries: 1000 },
      },
      environmentOf: (name) => (name.startsWith("master-") ? { NODE_OPTIONS: preload } : {}),
      startTimeoutMs: 120_000,
    });
    const run = new Run(cluster, await SyntheticBucket.start(), options);
    const removeHandlers = onInterruption(() => void run.kill());
    try {
      return await run.figures();
    } finally {
      removeHandlers();
      await run.close();
    }
  });
}

class Run {
  readonly #cluster: LocalCluster;
  readonly #bucket: SyntheticBucket;
  readonly #options: BenchOptions;
  readonly #set: DataSet;
  readonly #clients: WeirClient[] = [];
  #simulated: ControlledProcess | undefined;
  #opens = 0;

  constructor(cluster: LocalCluster, bucket: SyntheticBucket, options: BenchOptions) {
    this.#cluster = cluster;
    this.#bucket = bucket;
    this.#options = options;
    this.#set = { files: options.files ?? 50_000, perDirectory: 100, fileBytes: 100_000 };
  }

  async figures(): Promise<Figure[]> {
    const { clients, masters } = this.#options;
    const workers = Math.ceil(clients / clientsPerWorker);
    const loadSeconds = await timed(() => this.#loadMetadata());
    const alone = await this.#measure("alone");
    await this.#addWorkers(workers);
    const withWorkers = await this.#measure("workers");
    await this.#addClients(Math.ceil(clients * activeShare));
    const some = [...this.#clients];
    const useCache = (client: WeirClient) =>
      client.inodes.walk(splitPath(root)).then(() => sleep(1000));
    const open = (client: WeirClient, i: number) =>
      i < openingClients ? this.#open(client) : useCache(client);
    const active = await whileRepeating(some, useCache, () => this.#measure("active"));
    const first = await whileRepeating(some, open, () => this.#measure("first opens"));
    await this.#loadAttributes();
    const [loaded, opensBefore] = [await this.#measure("loaded"), this.#opens];
    const busy = await whileRepeating(some, open, () => this.#measure("opens"));
    const openCount = this.#opens - opensBefore;
    await this.#addClients(clients - some.length);
    await sleep(idleAfterMs);
    const idle = await this.#measure("clients");
    const crowded = await whileRepeating(some, open, () => this.#measure("crowded opens"));
    const live = await this.#clients[0]!.inodes.workers.live();
    assert.equal(live.length, workers + 1, "some workers were lost");

    const scale = `${workers} workers, ${clients} clients, ${this.#set.files} files`;
    const row = (name: string, value: number, unit: string, setup: string) =>
      figure("scale-out", `master-${name}`, value, unit, `${scale}; ${setup}`);
    const all = `sum of ${masters} masters`;
    const added = (from: Stage, to: Stage, field: Exclude<keyof Stage, "opensPerSecond">) =>
      to[field].map((value, master) => value - from[field][master]!);
    const cpu = (name: string, from: Stage, to: Stage, count: number, unit = "ms/s") => {
      const each = added(from, to, "cpuMsPerSecond");
      const busiest = `${Math.round((100 * Math.max(...each)) / sum(each))} % on the busiest`;
      return row(`cpu-per-${name}`, sum(each) / count, unit, `${all}, ${busiest}`);
    };
    const memory = (name: string, from: Stage, to: Stage, count: number) =>
      row(`memory-per-${name}`, sum(added(from, to, "liveKib")) / count, "KiB", all);
    const inFlight = `${openingClients} in flight`;
    return [
      row("load", this.#set.files / loadSeconds, "files/s", "a recursive sync of the bucket"),
      row("cpu-alone", sum(alone.cpuMsPerSecond), "ms/s", `${all}, with one worker`),
      cpu("worker", alone, withWorkers, workers),
      memory("worker", alone, withWorkers, workers),
      cpu("client", withWorkers, idle, clients),
      cpu("active-client", withWorkers, active, some.length),
      memory("client", busy, idle, clients - some.length),
      cpu("first-open", active, first, first.opensPerSecond / 1000, "µs"),
      cpu("open", active, busy, busy.opensPerSecond / 1000, "µs"),
      memory("open", loaded, busy, openCount),
      row("opens", busy.opensPerSecond, "opens/s", `${inFlight}, ${some.length} clients connected`),
      row("opens-crowded", crowded.opensPerSecond, "opens/s", `${inFlight}, all connected`),
      row("resident", Math.max(...crowded.residentKib) / 1024, "MiB", "the largest master"),
    ];
  }

  async kill(): Promise<void> {
    await Promise.all([this.#simulated?.kill(), this.#cluster.kill()]);
  }

  async close(): Promise<void> {
    await pMap(this.#clients, (each) => each.close(), { concurrency: 32 }).finally(() =>
      Promise.all([this.kill(), this.#bucket.close()]),
    );
  }

  async #loadMetadata(): Promise<void> {
    const { config } = this.#cluster;
    const admin = await WeirClient.connect({ config, logger: silentLogger, name: "admin" });
    try {
      const options = { immutable: true, shared: true, options: this.#bucket.mountOptions };
      await admin.mounts.add(root, `s3://${this.#bucket.add(this.#set)}`, options);
      await admin.sync(root, { recursive: true });
    } finally {
      await admin.close();
    }
  }

  /** Fetches every object's mode and owner, which a first open otherwise does. */
  async #loadAttributes(): Promise<void> {
    const client = this.#clients[0]!;
    const { files, perDirectory } = this.#set;
    const list = async (directory: number) => {
      const path = dirname(`${root}/${keyOf(this.#set, directory * perDirectory)}`);
      for await (const { status } of client.list(path)) assert.ok(!status.attributesPending);
    };
    await pMap(Array(Math.ceil(files / perDirectory)).keys(), list, { concurrency: 8 });
  }

  async #addWorkers(count: number): Promise<void> {
    const { configPath, directory, workers } = this.#cluster;
    const { uuid, natsUrl } = (await workers[0]!.ready()) as { uuid: string; natsUrl: string };
    const program = join(import.meta.dirname, "simulated-workers.ts");
    this.#simulated = new ControlledProcess({
      name: "simulated workers",
      command: process.execPath,
      args: ["--import=tsx", program, configPath, String(count)],
      logPath: join(directory, "simulated.log"),
      environment: { WEIR_WORKER_NATS_EXTERNAL_NAME: uuid, WEIR_WORKER_NATS_URL: natsUrl },
    });
    this.#simulated.start();
    await this.#simulated.ready(300_000);
  }

  /** Like a FUSE mount, each client has a session, a change feed and a grant of the data set. */
  async #addClients(count: number): Promise<void> {
    const config = await configOfUser(this.#cluster, { uid: 1000 });
    const add = async (name: string) => {
      const client = await WeirClient.connect({ config, logger: silentLogger, name, leases: true });
      this.#clients.push(client);
      await this.#open(client);
    };
    const names = Array.from({ length: count }, (_, i) => `client-${this.#clients.length + i + 1}`);
    await pMap(names, add, { concurrency: 16 });
  }

  /** Does what a mount does before it reads the first byte of a random file. */
  async #open(client: WeirClient): Promise<void> {
    const path = `${root}/${keyOf(this.#set, randomInt(this.#set.files))}`;
    const { inode } = await client.inodes.walk(splitPath(path));
    const file = await client.inodes.open(inode, { read: true, write: false });
    const { layouts, workers } = client.inodes;
    if (layouts.cached(file.status, 0) === undefined) await layouts.fetch(inode, 0);
    await workers.live();
    await file.close();
    this.#opens++;
  }

  async #measure(name: string): Promise<Stage> {
    const { masters } = this.#cluster;
    const mark = async () => {
      const cpu = await Promise.all(masters.map(({ pid }) => cpuUs(pid!)));
      return { cpu, opens: this.#opens, atMs: performance.now() };
    };
    const from = await sleep(warmUpMs).then(mark);
    const to = await sleep(this.#options.seconds * 1000).then(mark);
    const memory = await pMap(masters, memoryUsageOf, { concurrency: 1 });
    const elapsedMs = to.atMs - from.atMs;
    const stage = {
      cpuMsPerSecond: to.cpu.map((us, master) => (us - from.cpu[master]!) / elapsedMs),
      liveKib: memory.map(({ heapUsed, external }) => (heapUsed + external) / 1024),
      residentKib: memory.map(({ rss }) => rss / 1024),
      opensPerSecond: (1000 * (to.opens - from.opens)) / elapsedMs,
    };
    const rounded = (_: string, value: unknown) =>
      typeof value === "number" ? Math.round(value) : value;
    process.stderr.write(`${name}: ${JSON.stringify(stage, rounded)}\n`);
    return stage;
  }
}

/** Measures a stage while each of the clients repeats `work`. */
async function whileRepeating(
  clients: readonly WeirClient[],
  work: (client: WeirClient, index: number) => Promise<unknown>,
  measure: () => Promise<Stage>,
): Promise<Stage> {
  const state = { isOver: false };
  const repeat = async (client: WeirClient, index: number) => {
    while (!state.isOver) await work(client, index);
  };
  const measured = measure().finally(() => (state.isOver = true));
  await Promise.all([measured, ...clients.map(repeat)]);
  return measured;
}

/** Asks report-memory.cjs. */
async function memoryUsageOf(master: ControlledProcess): Promise<NodeJS.MemoryUsage> {
  const reports = async () => [...(await master.log()).matchAll(/^MEMORY (.*)\n/gm)];
  const { length } = await reports();
  master.signal("SIGUSR2");
  const report = await eventually("a memory report", async () => (await reports())[length]);
  return JSON.parse(report[1]!) as NodeJS.MemoryUsage;
}
