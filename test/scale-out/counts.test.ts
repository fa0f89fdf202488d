/**
 * Limits what reads and writes cost on eight workers. The counts come from the bucket, the network
 * interfaces and the kernel, not from Weir. Run it with `npm run test:full scale-out`.
 */
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import type { Config } from "../../src/lib/config/config.ts";
import { signalProcess } from "../../src/lib/os/process-identity.ts";
import { eventually } from "../support/eventually.ts";
import { shuffled, wholeFiles } from "../support/read-costs/cases.ts";
import { settledCounts } from "../support/read-costs/pass.ts";
import { HostCluster, smallStripeBytes, sum } from "../support/scale-out/host-cluster.ts";
import { type FileReads, readFiles } from "../support/scale-out/read-files.ts";
import { Reader } from "../support/scale-out/reader.ts";
import { keyOf } from "../support/servers/synthetic-bucket.ts";

const mib = 1024 ** 2;
const workerCount = 8;
const settleMs = 60_000;

/** Also prints the figure, so that a passing run shows its margin. */
function assertAtMost(what: string, value: number, limit: number): void {
  const text = `${what}: ${value.toFixed(3)}, at most ${limit}`;
  process.stdout.write(`      ${text}\n`);
  assert.ok(value <= limit, text);
}

describe("eight workers with space to spare [needs: netns]", function () {
  this.timeout(240_000);
  const hosts = new HostCluster({
    maxWorkers: workerCount + 1,
    quotaBytes: { MEM: 2048 * mib, SSD: 4096 * mib },
    latencyMs: 10,
  });
  const attach = async (files: number, fileBytes: number): Promise<FileReads> => {
    const set = { files, perDirectory: files, fileBytes };
    return { root: await hosts.attach(set), set };
  };
  const ufsBytes = async () => (await settledCounts(hosts.bucket)).bytes;
  const stripes = 1000;
  let largeObject: FileReads;
  let readers: Reader[];

  /** Reads with a new client, and returns the growth of each worker's tiers. */
  async function growthFrom(reads: FileReads, minBytes = 0): Promise<number[]> {
    const before = await hosts.storedBytes();
    await readFiles(await hosts.connect(), reads);
    // A worker may store data after it has sent it.
    let last = -1;
    const settledGrowth = async () => {
      const growth = (await hosts.storedBytes()).map((now, i) => Math.max(0, now - before[i]!));
      const isSettled = sum(growth) === last && last >= minBytes;
      last = sum(growth);
      return isSettled && growth;
    };
    return eventually("the workers to store what was read", settledGrowth, settleMs, 500);
  }

  before(async () => {
    await hosts.start();
    await hosts.addWorkers(workerCount);
    largeObject = await attach(1, stripes * smallStripeBytes);
    // Placement hashes the inode id, which must not depend on the tests that run.
    await hosts.admin.stat(`${largeObject.root}/${keyOf(largeObject.set, 0)}`);
    readers = hosts.workers.map(({ name }) => new Reader(hosts, name));
  });
  after(() => hosts.close());

  it("fetch cold data once for eight clients", async () => {
    const reads = await attach(4, 8 * mib);
    await ufsBytes();
    await Promise.all(readers.map((each) => each.read(hosts.userConfig, reads)));
    assertAtMost("UFS bytes per byte", (await ufsBytes()) / (32 * mib), 1.05);
  });

  it("send cached data over the network once", async () => {
    const reads = await attach(4, 16 * mib);
    await growthFrom(reads, 64 * mib);
    await ufsBytes();
    const before = await hosts.network.carriedBytes();
    await readFiles(await hosts.connect(), reads);
    const perByte = ((await hosts.network.carriedBytes()) - before) / (64 * mib);
    assert.equal(await ufsBytes(), 0);
    assert.ok(perByte >= 1, `only ${perByte} network bytes per byte were counted`);
    assertAtMost("network bytes per byte", perByte, 1.1);
  });

  it("share one object of 1,000 stripes evenly", async () => {
    const growth = await growthFrom(largeObject, largeObject.set.fileBytes);
    const mean = largeObject.set.fileBytes / workerCount;
    assertAtMost("fullest worker to the mean", Math.max(...growth) / mean, 1.3);
  });

  /** Kills something while eight clients read, and counts the clients that see an error. */
  async function failedReadsAround(kill: () => void): Promise<number> {
    const reads = await attach(6, 4 * mib);
    // Half of the files are cached, and the others are being loaded.
    await readFiles(await hosts.connect(), { ...reads, files: [0, 2, 4] });
    const before = await hosts.network.carriedBytes();
    const carriedMib = async () => ((await hosts.network.carriedBytes()) - before) / mib;
    const reading = Promise.allSettled(readers.map((each) => each.read(hosts.userConfig, reads)));
    await eventually("the reads to begin", async () => (await carriedMib()) > 16, settleMs, 5);
    kill();
    const atKillMib = await carriedMib();
    const failures = (await reading).filter((each) => each.status === "rejected");
    for (const { reason } of failures) process.stdout.write(`      ${String(reason)}\n`);
    assert.ok((await carriedMib()) > atKillMib + 16, "the reads did not outlast the kill");
    return failures.length;
  }

  it("fail no read when a worker's NATS server is killed", async () => {
    const worker = hosts.workers[1]!;
    const server = worker.natsServer!;
    const failed = await failedReadsAround(() => signalProcess(server, "SIGKILL"));
    await eventually("a new NATS server", () => worker.natsServer!.pid !== server.pid, settleMs);
    assertAtMost("failed reads", failed, 0);
  });

  it("fail no read when a worker is killed", async () => {
    const worker = hosts.workers[2]!;
    const failed = await failedReadsAround(() => worker.signal("SIGKILL"));
    assert.equal(worker.running, false);
    worker.start();
    await worker.ready(settleMs);
    assertAtMost("failed reads", failed, 0);
  });

  it("write each replica of a 1 GiB file with fsync once", async () => {
    await hosts.admin.mkdir("/checkpoints", { mode: 0o777 });
    const client = await hosts.connect();
    const chunks = Array<Buffer>(1024).fill(randomBytes(mib));
    const before = await hosts.diskBytesWritten();
    // The memory tiers are on disk here, so the count includes them.
    await client.writeFile("/checkpoints/model", chunks, { durable: true });
    await client.replicas.persist("/checkpoints/model", { wait: true });
    const replicaBytes = hosts.userConfig.client.writeReplicas * 1024 * mib;
    const perByte = ((await hosts.diskBytesWritten()) - before) / replicaBytes;
    assert.ok(perByte >= 1, `only ${perByte} bytes per byte were counted; is TMPDIR on a disk?`);
    assertAtMost("tier bytes per byte and replica", perByte, 1.05);
  });

  it("hand few stripes to a ninth worker, without the UFS", async () => {
    await growthFrom(largeObject);
    await ufsBytes();
    await hosts.addWorkers(1);
    // Each stripe that has a new owner is stored there when it is read. The new worker's first
    // replies can be late, and a reader then prefers the previous owners, so read until nothing moves.
    let [movedBytes, takenBytes] = [0, 0];
    for (let growth = [1]; sum(growth) > 0;) {
      growth = await growthFrom(largeObject);
      movedBytes += sum(growth);
      takenBytes += growth.at(-1)!;
    }
    const shareOf = (bytes: number) => bytes / smallStripeBytes / stripes;
    assertAtMost("share of stripes with a new owner", shareOf(movedBytes), 0.15);
    assert.ok(shareOf(takenBytes) > 0.05, `the ninth worker took ${takenBytes} bytes`);
    assert.equal(await ufsBytes(), 0);
  });
});

describe("eight workers with readers beside them, and data of 0.7 × their caches [needs: netns]", function () {
  this.timeout(240_000);
  const set = { files: 252, perDirectory: 50, fileBytes: 4 * smallStripeBytes };
  const dataBytes = set.files * set.fileBytes;
  const cacheBytes = Math.round(dataBytes / 0.7 / workerCount);
  const hosts = new HostCluster({ maxWorkers: workerCount, quotaBytes: { SSD: cacheBytes } });
  let readers: Reader[];
  let root: string;

  before(async () => {
    await hosts.start();
    await hosts.addWorkers(workerCount);
    root = await hosts.attach(set);
    readers = hosts.workers.map(({ name }) => new Reader(hosts, name));
  });
  after(() => hosts.close());

  /** Reads three epochs from empty caches. Each one reassigns the files to the readers. */
  async function thirdEpoch(config: Config): Promise<{ ufsShare: number; inPlaceBytes: number }> {
    await hosts.admin.replicas.free(root);
    const isEmpty = async () => Math.max(...(await hosts.storedBytes())) < smallStripeBytes;
    await eventually("the caches to be empty", isEmpty, settleMs);
    const epoch = async (seed: number) => {
      const order = shuffled(wholeFiles(set).reads, seed).map(({ file }) => file);
      const inPlace = await Promise.all(
        readers.map((reader, rank) => {
          const files = order.filter((_, place) => place % readers.length === rank);
          return reader.read(config, { root, set, files });
        }),
      );
      const { bytes } = await settledCounts(hosts.bucket);
      return { ufsShare: bytes / dataBytes, inPlaceBytes: sum(inPlace) };
    };
    assert.ok((await epoch(1)).ufsShare >= 1);
    await epoch(2);
    return epoch(3);
  }

  it("serve the third epoch from their caches", async () => {
    const { ufsShare } = await thirdEpoch(hosts.userConfig);
    assertAtMost("share from the UFS", ufsShare, 0.05);
  });

  it("do so with short-circuit I/O, which makes second copies", async () => {
    // Like a node's FUSE mount, these readers have the mount certificate, which may see the tiers.
    const { config } = hosts.cluster;
    const client = { ...config.client, shortCircuit: true };
    const { ufsShare, inPlaceBytes } = await thirdEpoch({ ...config, client });
    assertAtMost("share from the UFS", ufsShare, 0.05);
    assert.ok(inPlaceBytes > 0, "nothing was read in place");
    assert.ok(sum(await hosts.storedBytes()) > 1.05 * dataBytes, "no second copy was made");
  });
});
