/** Tests data jobs on a directory tree with real processes and a leader failover. */
import assert from "node:assert/strict";
import { mkdir, mkdtemp, readFile, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { CacheSurvey } from "../../../src/kubernetes/operator/dataset/survey.ts";
import { WeirClient } from "../../../src/client/client.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { RpcClient } from "../../../src/rpc/tcp/client.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";
import { workerApi } from "../../../src/rpc/protocol/worker-api.ts";
import { eventually } from "../../support/eventually.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { weir, weirJson } from "../support/weir-command.ts";

const files = 320;
const bytes = 10_000;
const blockSizeBytes = 65_536;
/** This file is processed in ranges of 16 blocks. */
const largeBytes = 8 * 1024 * 1024 + 5;

interface Job {
  readonly id: number;
  readonly state: string;
  readonly done: number;
  readonly failed: number;
  readonly movedBytes: number;
  readonly openDirectories: number;
}

describe("Data jobs on a directory tree", function () {
  this.timeout(120_000);
  let directory: string;
  let cluster: LocalCluster;
  let client: WeirClient;

  before(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-jobs-"));
    for (let i = 0; i < files; i++) {
      const below = join(directory, "store", `d${i % 8}`);
      await mkdir(below, { recursive: true });
      await writeFile(join(below, i % 4 === 0 ? `${i}.log` : `${i}.bin`), Buffer.alloc(bytes, i));
    }
    await writeFile(join(directory, "store/large"), Buffer.alloc(largeBytes, "large"));
    cluster = await LocalCluster.start({
      directory,
      masters: 3,
      workers: 2,
      overrides: { worker: { blockSizeBytes } },
    });
    const { config } = cluster;
    client = await WeirClient.connect({ config, logger: silentLogger, name: "test" });
    await client.mounts.add("/s", `file://${join(directory, "store")}`);
  });
  after(async () => {
    await client?.close();
    await cluster?.close();
    await rm(directory, { recursive: true, force: true });
  });

  const on = (...args: string[]) => weirJson<Job>(cluster.configPath, ...args);
  const jobOf = async (id: number) => (await client.treeOps.all()).find((each) => each.id === id)!;

  /** Returns the number of bytes that workers have read from the UFS. */
  async function storeBytes(): Promise<number> {
    let sum = 0;
    for (const { address } of await client.replicas.workers()) {
      const { hostname: host, port } = new URL(`rpc://${address}`);
      const rpc = new RpcClient({
        host,
        port: Number(port),
        logger: silentLogger,
        credentials: cluster.credentials(),
        serverRole: "worker",
      });
      const { counters } = await rpc.call(workerApi.status, {}, { deadlineMs: 10_000 });
      sum += counters.find(({ name }) => name === "bytesReadFromStores")!.value;
      rpc.close();
    }
    return sum;
  }

  it("survive a leader failover, load nothing twice, and can be cancelled", async () => {
    const all = files * bytes + largeBytes;
    const args = ["--limit", `${Math.round(all / 3)}B`, "--background"];
    const { id } = await on("fs", "load", "/s", ...args);
    await eventually("a part of the large file to count", async () => {
      const { matchedBytes, matched } = await jobOf(id);
      return matchedBytes > largeBytes / 4 + matched * bytes;
    });
    const options = { deadlineMs: 10_000, idempotent: true };
    const { leader } = await client.masters.call(masterApi.status, { exact: undefined }, options);
    await cluster.masters.find(({ name }) => name === leader)!.kill();
    const { state, done, failed } = await on("data-jobs", "wait", String(id));
    assert.deepEqual({ state, done, failed }, { state: "done", done: files + 1, failed: 0 });
    // The new leader may reload a few blocks that a worker had not yet reported.
    const twiceBytes = (await storeBytes()) - all;
    assert.ok(twiceBytes >= 0 && twiceBytes < 8 * blockSizeBytes, `${twiceBytes} bytes twice`);
    const { segments: ranges } = await client.replicas.locations("/s/large");
    assert.equal(new Set(ranges.flatMap(({ locations }) => locations)).size, 2);
    assert.ok(ranges.every(({ locations }) => locations.length > 0));
    for (let i = 0; i < files; i += 37) {
      const path = `/s/d${i % 8}/${i}.${i % 4 === 0 ? "log" : "bin"}`;
      const { segments } = await client.replicas.locations(path);
      assert.equal(segments[0]!.locations.length, 1, path);
    }

    const freed = await on("fs", "free", "/s/**/*.log");
    assert.deepEqual([freed.done, freed.movedBytes], [files / 4, (files / 4) * bytes]);
    const slow = await on("fs", "load", "/s", "--limit", "20kB", "--background");
    await eventually("it to begin", async () => (await jobOf(slow.id)).done > 0);
    await on("data-jobs", "cancel", String(slow.id));
    await eventually("its end", async () => (await jobOf(slow.id)).openDirectories === 0);
    const cancelled = await jobOf(slow.id);
    assert.equal(cancelled.state, "cancelled");
    assert.ok(cancelled.done < files);
  });

  it("persist dirty files, and reject an invalid pattern", async () => {
    await client.mkdir("/s/new", { mode: 0o755 });
    for (const name of ["a", "b"]) {
      await client.writeFile(`/s/new/${name}`, Buffer.from(name), { writeType: "MUST_CACHE" });
    }
    const { done, movedBytes } = await on("fs", "persist", "--wait", "/s/new");
    assert.deepEqual([done, movedBytes], [2, 2]);
    assert.equal(await readFile(join(directory, "store/new/b"), "utf8"), "b");
    const { status, stderr } = await weir(cluster.configPath, "fs", "load", "/s/[a");
    assert.notEqual(status, 0);
    assert.match(stderr, /Cannot load "\/s\/\[a": .*a "\[" has no "\]"/);
  });

  it("show in a survey of the cache, which itself lists nothing from the UFS", async () => {
    const store = join(directory, "surveyed");
    await mkdir(join(store, "d"), { recursive: true });
    for (let i = 0; i < 600; i++) await writeFile(join(store, "d", `${i}.${i % 2}`), "12345");
    const { status } = await client.mounts.add("/surveyed", `file://${store}`);
    const measure = async () => {
      const survey = new CacheSurvey(status.inode);
      while (!survey.isDone) await survey.step(client.masters);
      const onWorkers = [...survey.bytesByWorker.values()].reduce((sum, each) => sum + each, 0);
      return [survey.isListed, survey.bytes, survey.cachedBytes, onWorkers];
    };
    assert.deepEqual(await measure(), [false, 0, 0, 0]);
    await on("fs", "load", "/surveyed/d/*.1");
    await eventually("the workers' reports", async () => {
      assert.deepEqual(await measure(), [true, 3000, 1500, 1500]);
      return true;
    });
  });
});
