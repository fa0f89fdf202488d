/**
 * A cluster whose master and workers each have a network namespace, in front of a synthetic bucket.
 * This process is one more host. It must run under scripts/in-namespaces.sh, whose end removes all
 * processes and links.
 */
import { createHash } from "node:crypto";
import { chmod, mkdir, mkdtemp, readdir, readFile, rm, stat, writeFile } from "node:fs/promises";
import { networkInterfaces, tmpdir } from "node:os";
import { join } from "node:path";
import { bridgeAddress, Network } from "../../../jepsen-like/cluster/network.ts";
import { pageBytes } from "../../../src/blocks/pages.ts";
import { WeirClient } from "../../../src/client/client.ts";
import type { Config } from "../../../src/lib/config/config.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { eventually } from "../eventually.ts";
import { type ControlledProcess, LocalCluster } from "../local-cluster.ts";
import { type DataSet, SyntheticBucket } from "../servers/synthetic-bucket.ts";
import { configOfUser } from "../users.ts";

/** A stripe is no longer than its block, so this block size gives the smallest stripes. */
export const smallStripeBytes = pageBytes;

const startTimeoutMs = 120_000;

export interface HostClusterOptions {
  /** The most workers that will be added. */
  readonly maxWorkers: number;
  /** Tier quotas of each worker. */
  readonly quotaBytes: Readonly<Partial<Record<"MEM" | "SSD", number>>>;
  /** The names of further hosts. */
  readonly hosts?: readonly string[];
  /** The bucket's delay before each response. */
  readonly latencyMs?: number;
}

export class HostCluster {
  readonly workers: ControlledProcess[] = [];
  network!: Network;
  bucket!: SyntheticBucket;
  cluster!: LocalCluster;
  admin!: WeirClient;
  /** Has an ordinary user's token, and no short-circuit I/O. */
  userConfig!: Config;
  readonly #options: HostClusterOptions;
  readonly #cleanUps: (() => Promise<unknown>)[] = [];

  constructor(options: HostClusterOptions) {
    this.#options = options;
  }

  /** Starts everything but the workers. Call `close` even if this fails. */
  async start(): Promise<void> {
    if (Object.keys(networkInterfaces()).join() !== "lo") {
      throw new Error(
        "Cannot add hosts to a network that is in use. Hint: run this with sh scripts/in-namespaces.sh",
      );
    }
    const { maxWorkers, hosts = [], latencyMs = 0 } = this.#options;
    const directory = await mkdtemp(join(tmpdir(), "weir-scale-out-"));
    this.defer(() => rm(directory, { recursive: true }));
    // /run is a tmpfs, so write-back does not count in `diskBytesWritten`.
    const root = await mkdtemp("/run/weir-root-");
    this.defer(() => rm(root, { recursive: true }));
    await chmod(root, 0o755);
    const workers = Array.from({ length: maxWorkers }, (_, i) => `worker-${i + 1}`);
    this.network = await Network.create(["master-1", ...workers, ...hosts]);
    this.defer(() => this.network.close());
    this.bucket = await SyntheticBucket.start({ host: bridgeAddress, latencyMs });
    this.defer(() => this.bucket.close());
    this.cluster = await LocalCluster.start({
      directory,
      masters: 1,
      workers: 0,
      hostOf: (name) => this.network.host(name),
      overrides: {
        master: { rootUri: `file://${root}`, workerSuspectMs: 30_000 },
        worker: { blockSizeBytes: smallStripeBytes, jobs: false },
        client: { shortCircuit: false },
      },
      startTimeoutMs,
    });
    this.defer(() => this.cluster.close());
    this.defer(() => Promise.all(this.workers.map((each) => each.kill())));
    this.admin = await this.connect(this.cluster.config);
    this.userConfig = await configOfUser(this.cluster, { uid: 1000 });
  }

  /** Registers a step for `close`, which runs the latest first. */
  defer(cleanUp: () => Promise<unknown>): void {
    this.#cleanUps.push(cleanUp);
  }

  async close(): Promise<void> {
    const cleanUp = this.#cleanUps.pop();
    if (cleanUp === undefined) return;
    try {
      await cleanUp();
    } finally {
      await this.close();
    }
  }

  /** Starts more workers, each with the further environment variables of `environmentOf`. */
  async addWorkers(
    count: number,
    environmentOf: (index: number) => Record<string, string> = () => ({}),
  ): Promise<void> {
    const from = this.workers.length;
    for (let index = from; index < from + count; index++) {
      const name = `worker-${index + 1}`;
      const tiers = Object.entries(this.#options.quotaBytes).map(([medium, quotaBytes]) => {
        return { medium, quotaBytes, directories: [join(this.tiersOf(name), medium)] };
      });
      // Placement hashes the UUID. With random ones, one run in 400 would be too uneven by chance.
      const home = tiers.at(-1)!.directories[0]!;
      await mkdir(home, { recursive: true, mode: 0o700 });
      await writeFile(join(home, "uuid"), createHash("md5").update(name).digest("hex"));
      const worker = this.cluster.process(name, "worker", [], {
        WEIR_WORKER_TIERS: JSON.stringify(tiers),
        WEIR_WORKER_DATA_DIR: join(this.cluster.directory, name, "data"),
        WEIR_WORKER_SCRATCH_DIR: join(this.cluster.directory, name, "scratch"),
        WEIR_WORKER_HOST: this.network.host(name).address,
        ...environmentOf(index),
      });
      this.workers.push(worker);
      worker.start();
    }
    await Promise.all(this.workers.slice(from).map((each) => each.ready(startTimeoutMs)));
  }

  /** Returns a client in this process. */
  async connect(config = this.userConfig): Promise<WeirClient> {
    const client = await WeirClient.connect({ config, logger: silentLogger, name: "scale-out" });
    this.defer(() => client.close());
    return client;
  }

  /** Mounts a new bucket, and returns its path. */
  async attach(set: DataSet): Promise<string> {
    const name = this.bucket.add(set);
    const options = { readOnly: true, options: this.bucket.mountOptions };
    await this.admin.mounts.add(`/${name}`, `s3://${name}`, options);
    return `/${name}`;
  }

  /** Returns the directory that contains a worker's tiers. */
  tiersOf(worker: string): string {
    return join(this.cluster.directory, worker, "tiers");
  }

  /** Returns the size of the files in each worker's tiers, without their holes. */
  storedBytes(): Promise<number[]> {
    const bytesIn = async (directory: string) => {
      const names = await readdir(directory, { recursive: true });
      const found = await Promise.all(names.map((name) => stat(join(directory, name))));
      const files = found.filter((each) => each.isFile());
      return sum(files.map(({ size, blocks }) => Math.min(size, 512 * blocks)));
    };
    const scan = () => Promise.all(this.workers.map(({ name }) => bytesIn(this.tiersOf(name))));
    return eventually("a scan of the tiers during which no file disappears", scan);
  }

  /** Returns the bytes that the workers have written to files on disk, by the kernel's count. */
  async diskBytesWritten(): Promise<number> {
    const texts = await Promise.all(
      this.workers.map(({ pid }) => readFile(`/proc/${pid!}/io`, "latin1")),
    );
    return sum(texts.map((text) => Number(/^write_bytes: (\d+)$/m.exec(text)![1])));
  }
}

export function sum(values: readonly number[]): number {
  return values.reduce((total, value) => total + value, 0);
}
