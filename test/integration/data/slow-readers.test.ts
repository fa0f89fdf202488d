/** Tests a worker's memory use with slow or stalled readers, which must still get all data. */
import assert from "node:assert/strict";
import { createHash, randomBytes } from "node:crypto";
import { setMaxListeners } from "node:events";
import { mkdtemp, readFile, rm, stat } from "node:fs/promises";
import { join } from "node:path";
import { memoryOf } from "../../../bench/process-figures.ts";
import { createBlockClient } from "../../../src/blocks/client.ts";
import { openPool } from "../../support/block-connection.ts";
import { WeirClient } from "../../../src/client/client.ts";
import { sleep } from "../../../src/lib/clock.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";
import { ControlledProcess, LocalCluster, programOf } from "../../support/local-cluster.ts";

const MiB = 1024 * 1024;
const readers = 256;
/**
 * NATS disconnects a consumer that stalls for ten seconds. Set `WEIR_TEST_STALL_SECONDS` above 30
 * to also trigger the timeouts of the worker and the masters.
 */
const stallSeconds = Number(process.env["WEIR_TEST_STALL_SECONDS"] ?? 11);
/** Memory limit for the worker process, excluding its tiers and data threads. */
const baseMiB = 256;
/** Each data thread has its own heap and connections, which take 25 to 35 MiB. */
const threadMiB = 48;
/** Limit per client, across all its streams. */
const maxInFlightMiB = 24;

describe("Slow readers", function () {
  this.timeout((60 + stallSeconds) * 1000);

  it("are served 256 at a time within 256 MiB, and a stalled one can resume", () => serve(0));

  it("need at most 48 MiB more for each data thread", () => serve(2));

  async function serve(threads: number): Promise<void> {
    const maxResidentMiB = baseMiB + threads * threadMiB;
    const directory = await mkdtemp("/dev/shm/weir-slow-");
    const cluster = await LocalCluster.start({
      directory,
      masters: 1,
      workers: 1,
      // `weir start` uses the same settings for workers.
      environmentOf: () => ({
        MALLOC_MMAP_THRESHOLD_: "4194304",
        MALLOC_TRIM_THRESHOLD_: "16777216",
        WEIR_WORKER_DATA_THREADS: String(threads),
      }),
    });
    const { config } = cluster;
    const client = await WeirClient.connect({ config, logger: silentLogger, name: "test" });
    const pool = openPool(config, cluster.credentials());
    try {
      const bytes = randomBytes(64 * MiB);
      const options = { writeType: "MUST_CACHE", writeReplicas: 1 } as const;
      const { inode } = await client.writeFile("/large", [bytes], options);
      const { layout } = await client.masters.call(
        masterApi.layout,
        { inode, offset: 0, length: bytes.length, consistency: "linearizable" },
        { deadlineMs: 10_000, idempotent: true },
      );
      const { block, locations } = layout.segments[0]!;
      const [worker] = locations;

      const printed = join(directory, "stalled.log");
      const stalled = new ControlledProcess({
        name: "stalled",
        command: process.execPath,
        args: [...programOf("cli"), "fs", "cat", "/large", "--config", cluster.configPath],
        logPath: printed,
        environment: {
          WEIR_CLIENT_SHORT_CIRCUIT: "false",
          WEIR_CLIENT_DATA_THREADS: String(threads),
        },
      });
      stalled.start();
      const began = async () => (await stat(printed)).size > 0;
      while (!(await began())) await sleep(5);
      stalled.pause();
      let stalledPeak = 0;
      const resumed = sleep(stallSeconds * 1000).then(async () => {
        stalled.resume();
        while (stalled.pid !== undefined) {
          const { peak } = await memoryOf(stalled.pid).catch(() => ({ peak: 0 }));
          stalledPeak = Math.max(stalledPeak, peak || 0);
          await sleep(20);
        }
      });

      const { signal } = new AbortController();
      setMaxListeners(0, signal);
      const blocks = createBlockClient(pool, {
        clusterName: config.clusterName,
        logger: silentLogger,
      });
      const length = MiB;
      let maxHeld = 0;
      const read = async (place: number): Promise<void> => {
        const offset = (place % 32) * length;
        const request = {
          blockFile: { inode, writeId: block!.writeId },
          blockIndex: 0,
          blockLength: block!.length,
          offset,
          length,
          cache: false,
          token: layout.tokens?.[0],
        };
        let at = offset;
        for await (const chunk of blocks.read(worker!, request, { signal })) {
          assert.ok(bytes.subarray(at, at + chunk.length).equals(chunk));
          at += chunk.length;
          maxHeld = Math.max(maxHeld, pool.credit.heldBytes);
          await sleep(200);
        }
        assert.equal(at, offset + length);
      };
      await Promise.all(Array.from({ length: readers }, (_, place) => read(place)));
      await resumed;
      assert.equal(await stalled.gone(), 0);
      const hash = (of: Uint8Array) => createHash("sha256").update(of).digest("hex");
      assert.equal(hash(await readFile(printed)), hash(bytes));
      const { peak } = await memoryOf(cluster.workers[0]!.pid!);
      assert.ok(peak <= maxResidentMiB, `the worker had ${peak} MiB`);
      assert.ok(stalledPeak <= maxResidentMiB, `the stalled reader had ${stalledPeak} MiB`);
      assert.ok(maxHeld <= maxInFlightMiB * MiB, `${maxHeld} bytes were on their way`);
    } finally {
      await pool.close();
      await client.close();
      await cluster.close();
      await rm(directory, { recursive: true, force: true });
    }
  }
});
