/**
 * `s3`: compares reading an object through the mount with a direct GET by the AWS SDK. Each round
 * uses a fresh object, the order alternates, and the median is reported. The object is then reread
 * from the worker's tmpfs tier, both through the mount with the page cache dropped and with Weir's
 * SDK. One process serves the mount throughout, so JIT warm-up affects only the first round.
 *
 * A local server has no per-connection bandwidth limit, so the benchmark is repeated with a
 * simulated remote one (far-store.ts). The worker counts the bytes read from the UFS.
 */
import { execFile } from "node:child_process";
import { closeSync, openSync, readSync } from "node:fs";
import { mkdir, mkdtemp, open, rm, stat } from "node:fs/promises";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import * as library from "@aws-sdk/client-s3";
import { WeirClient } from "../src/client/client.ts";
import { WeirError } from "../src/lib/errors.ts";
import { silentLogger } from "../src/lib/logger.ts";
import { RpcClient } from "../src/rpc/tcp/client.ts";
import { masterApi } from "../src/rpc/protocol/master-api.ts";
import { workerApi } from "../src/rpc/protocol/worker-api.ts";
import { ControlledProcess, LocalCluster } from "../test/support/local-cluster.ts";
import { type S3Server, s3Server } from "../test/support/servers/s3-server.ts";
import { buildForBench } from "./build.ts";
import { farBytesPerSecond, farLatencyMs } from "./far-store.ts";
import { compare, type Figure, figure, percentile, timed } from "./figure.ts";
import type { BenchOptions } from "./options.ts";
import { warmMemory } from "./warm-memory.ts";

const bucket = "weir-bench";
/** The first round is a warm-up. */
const rounds = 7;
const keys = Array.from({ length: rounds + 1 }, (_, round) => `object-${String(round)}`);
/** The key of the object used for the same round's cold SDK read. */
const sdkKeyOf = (key: string) => `${key}-sdk`;
const farKeyOf = (key: string) => `${key}-far`;
const randomKey = "random";
/** Two blocks. */
const objectBytes = 128 * 1024 * 1024;
const requestBytes = 1024 * 1024;
const randomReads = 500;
const pageBytes = 4096;
const deadlineMs = 10_000;

export async function run(_options: BenchOptions): Promise<Figure[]> {
  buildForBench();
  const server = await s3Server();
  const sdk = plainClient(server);
  const directory = await mkdtemp("/dev/shm/weir-bench-s3-");
  const proxy = new ControlledProcess({
    name: "far store",
    command: process.execPath,
    args: [
      "--import=tsx",
      fileURLToPath(new URL("far-store.ts", import.meta.url)),
      server.endpoint,
    ],
    logPath: join(directory, "far-store.log"),
    environment: {},
  });
  let farSdk: library.S3Client | undefined;
  let cluster: LocalCluster | undefined;
  let daemon: ControlledProcess | undefined;
  let client: WeirClient | undefined;
  try {
    await sdk.send(new library.CreateBucketCommand({ Bucket: bucket }));
    // Upload all objects before Weir lists the bucket.
    for (const key of [...keys, ...keys.map(sdkKeyOf), ...keys.map(farKeyOf), randomKey]) {
      const Body = Buffer.alloc(objectBytes, key);
      await sdk.send(new library.PutObjectCommand({ Bucket: bucket, Key: key, Body }));
    }
    cluster = await LocalCluster.start({ directory, masters: 1, workers: 1 });
    const { config } = cluster;
    client = await WeirClient.connect({ config, logger: silentLogger, name: "bench" });
    await client.mounts.add("/s3", `s3://${bucket}`, { options: optionsOf(server) });
    await mkdir(config.fuse.mountPoint, { recursive: true });
    daemon = cluster.process("fuse", "fuse", []);
    daemon.start();
    await daemon.ready();
    const mounted = join(config.fuse.mountPoint, "s3");
    const near = await new ObjectReads({ sdk, client, mounted }).measure();
    proxy.start();
    const { port } = await proxy.ready();
    const far = { ...server, endpoint: `http://127.0.0.1:${String(port)}` };
    await client.mounts.update("/s3", { set: optionsOf(far) });
    farSdk = plainClient(far);
    return [...near, await new ObjectReads({ sdk: farSdk, client, mounted }).measureFar()];
  } finally {
    await client?.close();
    await daemon?.stop();
    await cluster?.close();
    await proxy.kill();
    sdk.destroy();
    farSdk?.destroy();
    await rm(directory, { recursive: true, force: true });
  }
}

export function optionsOf({ endpoint, accessKey, secretKey }: S3Server): Record<string, string> {
  return { endpoint, accessKey, secretKey };
}

/** Returns an ordinary AWS SDK client with optional checksums disabled. */
export function plainClient({ endpoint, accessKey, secretKey }: S3Server): library.S3Client {
  return new library.S3Client({
    endpoint,
    region: "us-east-1",
    forcePathStyle: true,
    credentials: { accessKeyId: accessKey, secretAccessKey: secretKey },
    requestChecksumCalculation: "WHEN_REQUIRED",
    responseChecksumValidation: "WHEN_REQUIRED",
  });
}

/** Drops a file from the page cache with posix_fadvise(2), which Node does not expose. */
async function dropPages(path: string): Promise<void> {
  await promisify(execFile)("dd", [`if=${path}`, "iflag=nocache", "count=0"]);
}

interface Parts {
  readonly sdk: library.S3Client;
  readonly client: WeirClient;
  /** Where the bucket is in the mount. */
  readonly mounted: string;
}

class ObjectReads {
  readonly #parts: Parts;

  constructor(parts: Parts) {
    this.#parts = parts;
  }

  async measure(): Promise<Figure[]> {
    const gotten: number[] = [];
    const cold: number[] = [];
    const cached: number[] = [];
    const coldBySdk: number[] = [];
    const cachedBySdk: number[] = [];
    let storeBytes = 0;
    for (const [round, key] of keys.entries()) {
      // Load the metadata before timing the read.
      await stat(join(this.#parts.mounted, key));
      const before = await this.#storeBytes();
      const ways = [
        { seconds: gotten, way: () => this.#get(key) },
        { seconds: cold, way: () => this.#read(key) },
        { seconds: coldBySdk, way: () => this.#readBySdk(sdkKeyOf(key)) },
      ];
      for (const { seconds, way } of round % 2 === 0 ? ways : ways.toReversed()) {
        seconds.push(await timedWarm(way));
      }
      await dropPages(join(this.#parts.mounted, key));
      cached.push(await timedWarm(() => this.#read(key)));
      cachedBySdk.push(await timed(() => this.#readBySdk(key)));
      storeBytes += (await this.#storeBytes()) - before;
      for (const each of [key, sdkKeyOf(key)]) await this.#parts.client.remove(`/s3/${each}`);
    }
    const direct = { name: "GET with the library", value: rate(gotten) };
    const mounted = `${size}, through the mount`;
    const own = `${size}, by a program with our SDK`;
    return [
      compare(row("cold-read", rate(cold), "MB/s", mounted), direct),
      compare(row("cold-read-sdk", rate(coldBySdk), "MB/s", own), direct),
      compare(row("cached-read", rate(cached), "MB/s", `${mounted}, not in the kernel's cache`), {
        name: "the cold read",
        value: rate(cold),
      }),
      compare(row("cached-read-sdk", rate(cachedBySdk), "MB/s", own), {
        name: "the cold read",
        value: rate(coldBySdk),
      }),
      row(
        "store-bytes",
        storeBytes / (2 * objectBytes * keys.length),
        "B/B",
        "read cold, and again",
      ),
      row("store-bytes-random", await this.#random(), "B/B", random),
    ];
  }

  async measureFar(): Promise<Figure> {
    const gotten: number[] = [];
    const cold: number[] = [];
    for (const key of keys.map(farKeyOf)) {
      await stat(join(this.#parts.mounted, key));
      gotten.push(await timed(() => this.#get(key)));
      cold.push(await timed(() => this.#read(key)));
    }
    const store = `${String(farBytesPerSecond / 1e6)} MB/s a connection, ${String(farLatencyMs)} ms to an answer`;
    return compare(
      row("cold-read-far", rate(cold), "MB/s", `${size}, through the mount; ${store}`),
      {
        name: "GET with the library",
        value: rate(gotten),
      },
    );
  }

  async #get(key: string): Promise<void> {
    const { Body } = await this.#parts.sdk.send(
      new library.GetObjectCommand({ Bucket: bucket, Key: key }),
    );
    let total = 0;
    for await (const chunk of Body as AsyncIterable<Uint8Array>) total += chunk.length;
    needAll(total);
  }

  /** Reads with blocking calls, as most programs do. */
  async #read(key: string): Promise<void> {
    const file = openSync(join(this.#parts.mounted, key), "r");
    try {
      const buffer = Buffer.allocUnsafe(requestBytes);
      let total = 0;
      for (let got = -1; got !== 0; total += got) {
        got = readSync(file, buffer, 0, requestBytes, total);
      }
      needAll(total);
    } finally {
      closeSync(file);
    }
  }

  async #readBySdk(key: string): Promise<void> {
    const file = await this.#parts.client.open(`/s3/${key}`);
    try {
      const buffer = Buffer.allocUnsafe(requestBytes);
      let total = 0;
      for (let got = -1; got !== 0; total += got) got = await file.readInto(buffer, total);
      needAll(total);
    } finally {
      await file.close();
    }
  }

  /** Returns the UFS read amplification of small random reads. */
  async #random(): Promise<number> {
    const before = await this.#storeBytes();
    const file = await open(join(this.#parts.mounted, randomKey), "r");
    try {
      const buffer = Buffer.allocUnsafe(pageBytes);
      const pages = objectBytes / pageBytes;
      // The stride defeats read-ahead.
      for (let i = 0; i < randomReads; i++) {
        await file.read(buffer, 0, pageBytes, ((i * 7919) % pages) * pageBytes);
      }
    } finally {
      await file.close();
    }
    return ((await this.#storeBytes()) - before) / (randomReads * pageBytes);
  }

  /** Returns the total bytes that the worker has read from any UFS. */
  async #storeBytes(): Promise<number> {
    const { workers } = await this.#parts.client.masters.call(
      masterApi.workers,
      { consistency: "stale" },
      { deadlineMs, idempotent: true },
    );
    const { hostname: host, port } = new URL(`rpc://${workers[0]!.address}`);
    const rpc = new RpcClient({
      host,
      port: Number(port),
      logger: silentLogger,
      credentials: this.#parts.client.masters.credentials,
      serverRole: "worker",
    });
    try {
      const { counters } = await rpc.call(workerApi.status, {}, { deadlineMs });
      return counters.find(({ name }) => name === "bytesReadFromStores")!.value;
    } finally {
      rpc.close();
    }
  }
}

/** Times a read in seconds, after warming memory for the tier and the page cache. */
function timedWarm(read: () => Promise<void>): Promise<number> {
  warmMemory(4 * objectBytes);
  return timed(read);
}

function rate(seconds: readonly number[]): number {
  return objectBytes / 1e6 / percentile(seconds.slice(1), 0.5);
}

function row(name: string, value: number, unit: string, setup: string): Figure {
  return figure("s3", name, value, unit, setup);
}

const size = `${String(objectBytes / 2 ** 20)} MiB in 1 MiB requests, tier on tmpfs, median of ${String(rounds)} rounds`;
const random = `${String(randomReads)} reads of 4 KiB, one at a time, in ${String(objectBytes / 2 ** 20)} MiB that are cold`;

function needAll(bytes: number): void {
  if (bytes !== objectBytes)
    throw new WeirError("Internal", `Wrong read length: ${String(bytes)} bytes`);
}
