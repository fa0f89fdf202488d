/** Counts what large writes cost, on two workers in one zone and one in another. */
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import { WeirClient } from "../../../src/client/client.ts";
import { checksummedBytes } from "../../../src/lib/codec/crc32.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { eventually } from "../../support/eventually.ts";
import { startGateway } from "../../support/gateway.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { metricsUrlOf } from "../../support/servers/prometheus.ts";
import { weir } from "../support/weir-command.ts";

const MiB = 1024 * 1024;
const replicas = 2;
const zones: Record<string, string> = { "worker-1": "a", "worker-2": "a", "worker-3": "b" };

describe("a large write", function () {
  this.timeout(180_000);
  let directory: string;
  let cluster: LocalCluster;
  let client: WeirClient;
  /** Its odd length keeps writes and commits off the boundaries of checksum units. */
  const piece = randomBytes(MiB + 4321);

  function connect(
    shortCircuit: boolean,
    dataThreads = cluster.config.client.dataThreads,
  ): Promise<WeirClient> {
    const own = { ...cluster.config.client, shortCircuit, dataThreads };
    const config = { ...cluster.config, client: own };
    return WeirClient.connect({ config, logger: silentLogger, name: "test" });
  }

  before(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-large-writes-"));
    cluster = await LocalCluster.start({
      directory,
      startTimeoutMs: 120_000,
      masters: 1,
      workers: 3,
      // A writer starts a second block file at half of the largest tier.
      quotaBytes: { MEM: 320 * MiB, SSD: 320 * MiB },
      // The scrubber would add checksum passes of its own.
      overrides: { worker: { scrubBytesPerSecond: 0 }, master: { retiredGraceMs: 500 } },
      environmentOf: (name) => ({
        WEIR_WORKER_ZONE: zones[name] ?? "",
        // Every write has a replica in each zone, so it covers both paths.
        WEIR_WORKER_DATA_THREADS: zones[name] === "b" ? "1" : "0",
      }),
    });
    client = await connect(true);
  });
  after(async () => {
    await client?.close();
    await cluster?.close();
    await rm(directory, { recursive: true, force: true });
  });

  /** Sums the series whose name starts with `weir_worker_${name}` over all workers. */
  async function total(name: string): Promise<number> {
    let sum = 0;
    for (const worker of cluster.workers) {
      const text = await (await fetch(new URL("/metrics", await metricsUrlOf(worker)))).text();
      for (const line of text.split("\n"))
        if (line.startsWith(`weir_worker_${name}`)) sum += Number(line.split(" ").at(-1));
    }
    return sum;
  }

  /** Returns the costs of `work` for each of `bytes`. */
  async function costsOf(bytes: number, work: () => Promise<unknown>) {
    const read = async () => [
      await total("tier_written_bytes_total"),
      await total('tier_written_bytes_total{medium="SSD"'),
      await total("checksummed_bytes_total"),
      checksummedBytes(),
    ];
    const before = await read();
    await work();
    const [tiers, disks, workerPasses, clientPasses] = (await read()).map(
      (value, i) => (value - before[i]!) / bytes,
    ) as [number, number, number, number];
    return { tiers, disks, workerPasses, clientPasses };
  }

  async function zonesOf(path: string): Promise<string[]> {
    const workers = await client.replicas.workers();
    const zoneOf = (id: number) => workers.find((each) => each.id === id)!.zone!;
    const { segments } = await client.replicas.locations(path);
    return [...new Set(segments.map(({ locations }) => locations.map(zoneOf).sort().join()))];
  }

  const modes = [true, false].flatMap((each) => [[each, 0] as const, [each, 2] as const]);
  for (const [shortCircuit, dataThreads] of modes) {
    const mode = `${shortCircuit ? "with" : "without"} short-circuit I/O and ${dataThreads} threads`;
    it(`is stored and checksummed once per replica, ${mode}`, async () => {
      const count = 240;
      const writer = await connect(shortCircuit, dataThreads);
      const earlierBytes = await total("data_thread_bytes_total");
      try {
        // A file without a name is not written back, which would verify it once more.
        await writer.writeFile("/large", Buffer.alloc(0));
        const file = await writer.open("/large", "r+");
        await writer.remove("/large");
        const costs = await costsOf(count * piece.length, async () => {
          for (let i = 0; i < count; i++) await file.write(i * piece.length, piece);
          await file.sync();
        });
        const message = JSON.stringify(costs);
        assert.ok(costs.disks >= replicas && costs.tiers <= 1.05 * replicas, message);
        // These are the main thread's passes. It stands in while a thread starts and connects.
        if (dataThreads > 0) assert.ok(costs.clientPasses <= 0.25, message);
        else assert.ok(costs.clientPasses >= 1 && costs.clientPasses <= 1.05, message);
        assert.ok(costs.workerPasses <= ((shortCircuit ? 0 : 1) + 0.05) * replicas, message);
        // A thread receives one whole replica, and its share of any bytes that are stored twice.
        const movedBytes = (await total("data_thread_bytes_total")) - earlierBytes;
        const onThreads = movedBytes / (count * piece.length);
        const repeated = costs.tiers - replicas;
        if (shortCircuit) assert.equal(onThreads, 0);
        else
          assert.ok(onThreads >= 1 && onThreads - 1 <= repeated + 1e-9, `${onThreads} ${message}`);
        assert.ok((await total("block_files")) > replicas);
        await file.close();
      } finally {
        await writer.close();
      }
      await eventually("the deletion", async () => (await total("block_files")) === 0, 60_000);
    });
  }

  for (const shortCircuit of [true, false]) {
    const mode = `${shortCircuit ? "with" : "without"} short-circuit I/O`;
    it(`loses no byte and no replica when the client's threads end, ${mode}`, async () => {
      const writer = await connect(shortCircuit, 2);
      try {
        await writer.writeFile("/crashed", Buffer.alloc(0), { writeType: "MUST_CACHE" });
        const file = await writer.open("/crashed", "r+");
        const content = randomBytes(48 * MiB);
        for (let at = 0; at < content.length; at += 2 * MiB) {
          await file.write(at, content.subarray(at, at + 2 * MiB));
          if (at === 20 * MiB) await file.sync();
          if (at === 30 * MiB || at === 44 * MiB) await writer.threads!.restart();
        }
        await file.close();
        const { segments } = await client.replicas.locations("/crashed");
        for (const { locations } of segments) assert.equal(locations.length, replicas);
        assert.ok((await buffer(client.readFile("/crashed"))).equals(content));
        await writer.remove("/crashed");
      } finally {
        await writer.close();
      }
    });
  }

  it("is read at scattered offsets without streams, which would send 16 KiB each", async () => {
    const reader = await connect(false);
    try {
      const content = randomBytes(16 * MiB);
      await reader.writeFile("/scattered", content, { writeType: "MUST_CACHE" });
      const file = await reader.open("/scattered", "r");
      const before = await total("streamed_bytes_total");
      for (let i = 0; i < 400; i++) {
        const at = ((i * 37) % 128) * 128 * 1024;
        assert.ok(content.subarray(at, at + 1024).equals(await file.read(at, 1024)));
      }
      const sentBytes = (await total("streamed_bytes_total")) - before;
      assert.ok(sentBytes >= 400 * 1024 && sentBytes < 400 * 12 * 1024, `${sentBytes} bytes`);
      await file.close();
      await reader.remove("/scattered");
    } finally {
      await reader.close();
    }
  });

  it("is stored once per replica if it is an HTTP upload", async () => {
    const gateway = await startGateway(cluster);
    const body = Buffer.concat(Array.from({ length: 12 }, () => piece));
    const costs = await costsOf(body.length, async () => {
      const response = await gateway.fetch("/api/v1/files/content?path=/upload", {
        method: "PUT",
        body,
      });
      assert.ok(response.ok, await response.text());
    }).finally(() => gateway.stop());
    assert.ok(costs.disks >= replicas && costs.tiers <= 1.05 * replicas, JSON.stringify(costs));
    assert.ok((await buffer(client.readFile("/upload"))).equals(body));
  });

  it("stays in memory with MUST_CACHE, and moves to a second zone when there is one", async () => {
    const body = Buffer.concat(Array.from({ length: 12 }, () => piece));
    const write = (path: string) => client.writeFile(path, body, { writeType: "MUST_CACHE" });
    assert.equal((await costsOf(body.length, () => write("/spread"))).disks, 0);
    assert.deepEqual(await zonesOf("/spread"), ["a,b"]);

    const { id } = (await client.replicas.workers()).find(({ zone }) => zone === "b")!;
    await client.replicas.drain(id);
    await write("/crowded");
    assert.deepEqual(await zonesOf("/crowded"), ["a,a"]);
    await client.replicas.drain(id, { end: true });
    await eventually(
      "the move",
      async () => (await zonesOf("/crowded")).join().endsWith("b"),
      60_000,
    );
    assert.ok((await buffer(client.readFile("/crowded"))).equals(body));
    assert.match((await weir(cluster.configPath, "workers", "ls")).stdout, /HOST +ZONE +ADDRESS/);
  });
});
