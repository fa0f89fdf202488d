/**
 * The cluster of `weir start`, with the CPU time of its threads during a transfer. A measurement
 * fails unless the workers' counters show that the bytes took the intended path.
 */
import assert from "node:assert/strict";
import { readdir, readFile, stat, writeFile } from "node:fs/promises";
import { dirname, join, relative } from "node:path";
import { workerNames } from "../../src/cli/start/local-config.ts";
import { loadConfig } from "../../src/lib/config/config.ts";
import { type Layout, layoutOf, logOf } from "../../src/lib/config/local-layout.ts";
import { readPidFiles } from "../../src/lib/os/pid-file.ts";
import { settledCounts } from "../../test/support/read-costs/pass.ts";
import { s3KeyOf } from "../../test/support/s3-api.ts";
import { keyOf, type SyntheticBucket } from "../../test/support/servers/synthetic-bucket.ts";
import { timed } from "../figure.ts";
import { busyMs } from "../process-figures.ts";
import { WeirReader } from "../reads/systems.ts";
import type { S3Server } from "../s3-api/load.ts";
import { type CpuTimes, cpuTimes, usedSince } from "./cpu-times.ts";
import { type Files, runJob, runJobAndHold, type Transfer } from "./workload.ts";

export interface Cost extends Transfer, CpuTimes {
  /** The bytes that each worker sent or stored, by its name. */
  readonly workerBytes: ReadonlyMap<string, number>;
  /** The CPU time of the whole machine, which includes the workload and the kernel's threads. */
  readonly machineSeconds: number;
}

export class MeteredCluster extends WeirReader {
  readonly #layout: Layout;

  constructor(home: string, settings: object) {
    super(home, settings);
    this.#layout = layoutOf(home, { ephemeral: false });
  }

  /** Mounts a new data set read-only, and caches it by reading it once. */
  async cache(bucket: SyntheticBucket, count: number, fileBytes: number): Promise<Files> {
    const set = { files: count, perDirectory: count, fileBytes };
    const root = await this.attach(bucket, bucket.add(set));
    const paths = Array.from({ length: count }, (_, file) => join(root, keyOf(set, file)));
    const files = { paths, fileBytes, isFromBucket: true };
    await runJob({ action: "read", ...files });
    await settledCounts(bucket);
    return files;
  }

  /** Evicts the result of `cache`. As reused data, it would displace files that are written later. */
  async free({ paths }: Files): Promise<void> {
    await this.command("fs", "free", `/${relative(this.mountPoint, dirname(paths[0]!))}`);
  }

  /**
   * Measures writing and syncing new files, and then waits for their upload. Write-back starts at
   * `close`, so the files stay open until the measurement has ended. `MUST_CACHE` would also avoid
   * the upload, but its `fsync` leaves the data in memory.
   */
  async measureWrite(files: Files): Promise<Cost> {
    await this.settle();
    const ufsBytes = await this.#ufsBytes();
    const finish = await this.#begin("weir_worker_written_bytes_total");
    const cost = await runJobAndHold({ action: "write", ...files }, async (transfer) => {
      const result = await finish(transfer);
      assert.ok((await this.#ufsBytes()) <= ufsBytes, "an upload began during the write");
      return result;
    });
    const replicas = [...cost.workerBytes.values()].filter((bytes) => bytes >= cost.bytes);
    assert.equal(replicas.length, 2, "the write did not reach both workers");
    await this.settle();
    assert.ok((await this.#ufsBytes()) >= cost.bytes, "the write was never uploaded");
    return cost;
  }

  /** Like `measureWrite`, on any mount, and also measures the upload from `close` on. */
  async measureWriteAndUpload(files: Files): Promise<{ write: Cost; upload: Cost }> {
    const metric = "weir_worker_written_bytes_total";
    const finishWrite = await this.#begin(metric);
    const [write, finishUpload] = await runJobAndHold(
      { action: "write", ...files },
      async (transfer) => [await finishWrite(transfer), await this.#begin(metric)] as const,
    );
    const seconds = await timed(() => this.settle());
    return { write, upload: await finishUpload({ bytes: write.bytes, seconds }) };
  }

  /** Measures any transfer. */
  async measure(transfer: () => Promise<Transfer>): Promise<Cost> {
    const finish = await this.#begin("weir_worker_streamed_bytes_total");
    return await finish(await transfer());
  }

  /** Mounts a bucket of a server for writing. */
  async mountBucket(path: string, bucket: string, { endpoint, credentials }: S3Server) {
    const { accessKeyId: accessKey, secretAccessKey: secretKey } = credentials;
    const args = ["fs", "mount", path, `s3://${bucket}`];
    for (const [name, value] of Object.entries({ endpoint, accessKey, secretKey })) {
      const file = join(dirname(this.#layout.config), `option-${name}`);
      await writeFile(file, value, { mode: 0o600 });
      args.push("--option", `${name}=@file:${file}`);
    }
    await this.command(...args);
  }

  /** Measures a read that must come over NATS from the workers' caches. */
  measureRead(read: () => Promise<Transfer>): Promise<Cost> {
    return this.withoutLoads(async () => {
      const cost = await this.measure(read);
      const sent = [...cost.workerBytes.values()].reduce((sum, bytes) => sum + bytes);
      assert.ok(sent >= cost.bytes, `the workers sent only ${sent} of ${cost.bytes} bytes`);
      return cost;
    });
  }

  /** Runs `read`, and fails if a worker loads data from a UFS meanwhile. */
  async withoutLoads<T>(read: () => Promise<T>): Promise<T> {
    const loaded = () => this.#workerCounters("weir_worker_loaded_bytes_total");
    const before = await loaded();
    const result = await read();
    assert.deepEqual(await loaded(), before, "a cached read loaded data from the UFS");
    return result;
  }

  /** Returns the bytes that the mount has served, which excludes passthrough and the page cache. */
  async mountReadBytes(): Promise<number> {
    return counter(String((await this.mount.ready())["metricsUrl"]), "weir_fuse_read_bytes_total");
  }

  async s3Server(): Promise<S3Server> {
    const path = this.#layout.config;
    const config = loadConfig({ file: { path, text: await readFile(path, "utf8") } });
    const endpoint = await this.#announced("gateway", "s3Url");
    return { endpoint, credentials: await s3KeyOf({ config }) };
  }

  /** Starts a measurement, and returns the function that ends it. */
  async #begin(metric: string): Promise<(transfer: Transfer) => Promise<Cost>> {
    const named = readPidFiles(this.#layout.run);
    const names = new Map(named.map(({ name, identity }) => [identity.pid, name]));
    names.set(this.mount.pid!, "mount");
    const bytesBefore = await this.#workerCounters(metric);
    const before = await cpuTimes(names);
    const busyBeforeMs = await busyMs();
    return async (transfer) => {
      const machineSeconds = ((await busyMs()) - busyBeforeMs) / 1000;
      const after = await cpuTimes(names);
      const bytes = await this.#workerCounters(metric);
      return {
        ...transfer,
        machineSeconds,
        processes: usedSince(before.processes, after.processes),
        threads: usedSince(before.threads, after.threads),
        workerBytes: new Map(workerNames.map((name, i) => [name, bytes[i]! - bytesBefore[i]!])),
      };
    };
  }

  #workerCounters(metric: string): Promise<number[]> {
    return Promise.all(
      workerNames.map(async (name) => counter(await this.#announced(name, "metricsUrl"), metric)),
    );
  }

  async #announced(name: string, field: string): Promise<string> {
    const lines = [
      ...(await readFile(logOf(this.#layout, name), "utf8")).matchAll(/^READY (.*)/gm),
    ];
    assert.equal(lines.length, 1, `${name} has restarted`);
    return (JSON.parse(lines[0]![1]!) as Record<string, string>)[field]!;
  }

  /** Returns the size of the root UFS, with the hidden files of unfinished uploads. */
  async #ufsBytes(): Promise<number> {
    let bytes = 0;
    for (const name of await readdir(this.#layout.root, { recursive: true })) {
      const found = await stat(join(this.#layout.root, name)).catch(() => undefined);
      if (found?.isFile() === true) bytes += found.size;
    }
    return bytes;
  }
}

async function counter(url: string, metric: string): Promise<number> {
  const text = await (await fetch(new URL("/metrics", url))).text();
  return Number(new RegExp(`^${metric}\\S* (\\S+)$`, "m").exec(text)![1]);
}
