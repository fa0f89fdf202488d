/** A cluster with FUSE mounts over MinIO, which counts the requests that a program causes. */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { chmod, mkdtemp, readFile, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";
import { WeirClient } from "../../../src/client/client.ts";
import { mountedAt } from "../../../src/fuse/mount-point.ts";
import { rootInodeId } from "../../../src/lib/ids.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { unmount } from "../../../src/lib/os/unmount.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";
import { s3Store } from "../../ecosystem/stores/support/s3-store.ts";
import type { TestBucket, TestStore } from "../../ecosystem/stores/support/store.ts";
import { eventually } from "../../support/eventually.ts";
import { type ControlledProcess, LocalCluster } from "../../support/local-cluster.ts";
import { callsBetween, type Scrape, scrape } from "../../support/rpc-counts.ts";
import { startMinio } from "../../support/servers/minio.ts";
import { S3Tap, type TappedRequest } from "../../support/servers/s3-tap.ts";

/** Bucket requests, log entries, FUSE requests, and calls to the master and to the workers. */
const layers = ["bucket", "log", "fuse", "master", "worker"] as const;
type Layer = (typeof layers)[number];
/** Counts by layer and kind of request. */
export type Costs = Record<Layer, Map<string, number>>;
export type Limits = Partial<Record<Layer, number>>;

const waitMs = 300_000;

export class CountedMount {
  directory!: string;
  client!: WeirClient;
  /** The bucket in which scripts run. */
  bucket!: TestBucket;
  #cluster!: LocalCluster;
  #store!: TestStore;
  #tap!: S3Tap;
  readonly #mounts = new Map<string, ControlledProcess>();
  #mountPoint = "";
  #bucketCount = 0;

  async start(): Promise<void> {
    this.directory = await mkdtemp(join(tmpdir(), "weir-counted-"));
    await chmod(this.directory, 0o755);
    const minio = await startMinio();
    this.#store = s3Store(minio);
    this.#tap = await S3Tap.start(minio.endpoint);
    this.#cluster = await LocalCluster.start({
      directory: this.directory,
      masters: 1,
      // On a slow machine, the default sync interval would end during a program and add requests.
      overrides: { master: { workerSuspectMs: undefined, syncIntervalMs: 3_600_000 } },
      startTimeoutMs: waitMs,
    });
    this.client = await WeirClient.connect({ config: this.#cluster.config, logger, name: "test" });
  }

  async close(): Promise<void> {
    await this.client?.close();
    for (const [point, mount] of this.#mounts) {
      await mount.kill();
      if ((await mountedAt(point)) !== undefined) await unmount(point, { lazy: true });
    }
    try {
      await this.#cluster?.close();
    } finally {
      await this.#tap?.close();
      await this.#store?.close();
      await rm(this.directory, { recursive: true, force: true });
    }
  }

  /** Makes later scripts run in an empty bucket, under this mount option. Returns its Weir path. */
  async enterNewBucket(option = "defaults"): Promise<string> {
    this.bucket = await this.#store.createBucket();
    const path = `/${++this.#bucketCount}`;
    const { uri, options } = this.bucket.target(this.#tap.endpoint);
    await this.client.mounts.add(path, uri, { options });
    this.#mountPoint = join(this.directory, option);
    if (!this.#mounts.has(this.#mountPoint)) {
      const mount = this.#cluster.process(option, "fuse", [
        "--mount",
        this.#mountPoint,
        "-o",
        option,
      ]);
      this.#mounts.set(this.#mountPoint, mount);
      mount.start();
      await mount.ready(waitMs);
    }
    await eventually("the bucket to appear", () => this.sh("pwd"), waitMs);
    return path;
  }

  /** Runs a script in the bucket's directory, and returns its output. */
  async sh(script: string, uid = 0): Promise<string> {
    // `cwd` would block this process, and so the proxy, until the mount has resolved the path.
    const words = ["-ec", `cd ${this.#mountPoint}/${this.#bucketCount}; ${script}`];
    const env = { ...process.env, GIT_CONFIG_GLOBAL: "/dev/null", HOME: "/" };
    return (await promisify(execFile)("sh", words, { env, uid, gid: uid })).stdout;
  }

  /** Waits until write-back has ended and the bucket receives no more requests. */
  async settle(): Promise<void> {
    await this.sh("sync .");
    let seen = -1;
    const isSettled = async () => {
      const before = seen;
      seen = (await this.client.writeback.count()) === 0 ? this.#tap.requests.length : -1;
      return seen >= 0 && seen === before;
    };
    await eventually("write-back", isSettled, waitMs, 500);
  }

  /** Returns the costs of `work`, including its write-back. */
  async costsOf(work: () => Promise<unknown>): Promise<Costs> {
    const before = await this.#settledTotals();
    await work();
    const { masters, workers, ...costs } = await this.#settledTotals();
    const master = totalCalls(before.masters, masters);
    // `settle` polls with this call.
    master.delete(masterApi.pendingWritebackOps.name);
    for (const layer of ["bucket", "log", "fuse"] as const) {
      for (const [kind, count] of before[layer])
        costs[layer].set(kind, costs[layer].get(kind)! - count);
    }
    return { ...costs, master, worker: totalCalls(before.workers, workers) };
  }

  async #settledTotals() {
    await this.settle();
    const { appliedIndex } = await this.client.masters.call(
      masterApi.getStatus,
      { inode: rootInodeId, consistency: "linearizable" },
      { deadlineMs: waitMs, idempotent: true },
    );
    const bucket = new Map<string, number>();
    // Reading the metrics makes the master check the buckets of earlier tests too.
    const { hostname } = new URL(this.bucket.target(this.#tap.endpoint).uri);
    const own = this.#tap.requests.filter(({ path }) => path.split("/")[1] === hostname);
    for (const kind of own.map(kindOf)) bucket.set(kind, (bucket.get(kind) ?? 0) + 1);
    const stats = await readFile(join(this.#mountPoint, ".weir/stats"), "utf8");
    return {
      bucket,
      log: new Map<string, number>([["entries", appliedIndex]]),
      fuse: new Map(countsIn(stats, /"operation":"(\w+)","count":(\d+)/g)),
      masters: await Promise.all(this.#cluster.masters.map(scrape)),
      workers: await Promise.all(this.#cluster.workers.map(scrape)),
    };
  }
}

export class OverLimit extends Error {}

/** Asserts that the costs, divided by `units`, are within the limits and were measured at all. */
export function assertCosts(costs: Costs, units: number, limits: Limits): void {
  const totalOf = (layer: Layer) => [...costs[layer].values()].reduce((a, b) => a + b, 0) / units;
  const lines = layers.map((layer) => {
    const kinds = [...costs[layer]].filter(([, count]) => count > 0).sort((a, b) => b[1] - a[1]);
    const counts = kinds.map((each) => each.join(" ")).join(", ");
    return `${layer}: ${totalOf(layer).toFixed(3)} for each of ${units} (${counts})\n`;
  });
  if (process.env["WEIR_TEST_VERBOSE"] === "1") process.stdout.write(lines.join(""));
  for (const [layer, limit] of Object.entries(limits) as [Layer, number][]) {
    const total = totalOf(layer);
    assert.ok(total > 0, `${layer}: nothing was counted`);
    if (total > limit)
      throw new OverLimit(`${layer}: expected at most ${limit}\n${lines.join("")}`);
  }
}

function totalCalls(before: readonly Scrape[], after: readonly Scrape[]): Map<string, number> {
  const calls = new Map<string, number>();
  for (const [method, count] of after.flatMap((each, i) => [...callsBetween(before[i]!, each)]))
    calls.set(method, (calls.get(method) ?? 0) + count);
  return calls;
}

function countsIn(text: string, pattern: RegExp): [string, number][] {
  return [...text.matchAll(pattern)].map(([, kind, count]) => [kind!, Number(count)]);
}

/** Returns a name such as `LIST`, `GET?tagging`, or `PUT/` for a directory marker. */
function kindOf({ method, path, query, copiedFrom }: TappedRequest): string {
  const parameters = new URLSearchParams(query);
  if (parameters.has("list-type")) return parameters.has("delimiter") ? "LIST" : "LIST-recursive";
  const resource = [...parameters].find(([, value]) => value === "")?.[0];
  if (resource !== undefined) return `${method}?${resource}`;
  return (copiedFrom === undefined ? method : "COPY") + (path.endsWith("/") ? "/" : "");
}
