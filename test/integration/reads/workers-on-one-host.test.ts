/** Tests that the workers of one host, which take whole read-only files, still use all their space. */
import assert from "node:assert/strict";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import { WeirClient } from "../../../src/client/client.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { eventually } from "../../support/eventually.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { keyOf, SyntheticBucket } from "../../support/servers/synthetic-bucket.ts";
import { weir } from "../support/weir-command.ts";

const MiB = 1024 ** 2;
const quotaBytes = { MEM: 2 * MiB, SSD: 48 * MiB };
/** One of two workers owns at least four files, and has room for fewer. */
const set = { files: 7, perDirectory: 100, fileBytes: 12 * MiB };
const setBytes = set.files * set.fileBytes;

describe("Read-only files that nearly fill the workers of one host", function () {
  this.timeout(180_000);
  const cleanup = new AsyncDisposableStack();
  let [cluster, bucket, local, remote] = [] as unknown as [
    LocalCluster,
    SyntheticBucket,
    WeirClient,
    WeirClient,
  ];

  before(async () => {
    const directory = await mkdtemp(join(tmpdir(), "weir-one-host-"));
    cleanup.defer(() => rm(directory, { recursive: true, force: true }));
    bucket = cleanup.adopt(await SyntheticBucket.start(), (each) => each.close());
    // Others take over the pins of a suspect worker, however slowly this machine restarts it.
    const overrides = { worker: { blockSizeBytes: MiB }, master: { workerSuspectMs: 120_000 } };
    cluster = await LocalCluster.start({
      directory,
      masters: 1,
      workers: 2,
      quotaBytes,
      overrides,
    });
    cleanup.defer(() => cluster.close());
    const connect = async (shortCircuit: boolean) => {
      const config = { ...cluster.config, client: { ...cluster.config.client, shortCircuit } };
      const client = await WeirClient.connect({ config, logger, name: "test" });
      return cleanup.adopt(client, () => client.close());
    };
    [local, remote] = [await connect(true), await connect(false)];
  });
  after(() => cleanup.disposeAsync());

  async function command(...args: string[]): Promise<void> {
    const { status, stdout, stderr } = await weir(cluster.configPath, ...args);
    assert.equal(status, 0, stdout + stderr);
  }

  /** Mounts a new bucket. Returns its path, and those of its files. */
  async function attach(kind: "read-only" | "immutable", files = set.files) {
    const name = bucket.add({ ...set, files });
    const options = Object.entries(bucket.mountOptions).flatMap((each) => ["-o", each.join("=")]);
    await command("fs", "mount", `/${name}`, `s3://${name}`, `--${kind}`, ...options);
    const paths = Array.from({ length: files }, (_, file) => `/${name}/${keyOf(set, file)}`);
    return { root: `/${name}`, paths };
  }

  async function read(client: WeirClient, paths: readonly string[]): Promise<void> {
    for (const [file, path] of paths.entries()) {
      const bytes = await buffer(client.readFile(path));
      assert.deepEqual([bytes.length, bytes.readUInt32LE(bytes.length - 4096)], [12 * MiB, file]);
    }
  }

  async function assertCached(paths: readonly string[]): Promise<void> {
    for (const client of [remote, local]) {
      bucket.takeCounts();
      await read(client, paths);
      assert.equal(bucket.counts.bytes, 0);
    }
  }

  it("stay cached after a load, which still fails if it exceeds them all", async () => {
    const { root, paths } = await attach("immutable");
    await command("fs", "load", root);
    await assertCached(paths);
    const larger = await attach("immutable", 8);
    await assert.rejects(command("fs", "load", larger.root), /exceeds what its worker can cache/);
  });

  it("stay cached after the load of a list into a full cache", async () => {
    const { paths } = await attach("read-only");
    const list = join(cluster.directory, "list.txt");
    await writeFile(list, `${paths.join("\n")}\n`);
    await command("fs", "load", "--from-list", list);
    await assertCached(paths);
  });

  it("stay cached after they were read", async () => {
    await command("fs", "free", "/");
    const { root, paths } = await attach("read-only");
    await read(local, paths);
    await assertCached(paths);
    await command("fs", "free", root);
  });

  it("stay pinned, also while one of them restarts later than the other", async () => {
    const { root, paths } = await attach("immutable");
    bucket.takeCounts();
    await command("policy", "set", root, "--pin");
    const isPinned = async () => {
      const { stdout } = await weir(cluster.configPath, "fs", "df", "--json");
      return /"pinnedBytes": *(\d+)/.exec(stdout)?.[1] === `${setBytes}`;
    };
    await eventually("the pin", isPinned, 30_000);
    await assertCached(paths);
    const failures = async () =>
      (await local.problems()).filter(({ kind }) => kind === "failingDataSet");
    for (const worker of cluster.workers) await worker.end();
    // The first has the overflow of the second, or the other way round.
    cluster.workers[0]!.start();
    const waiting = await eventually("its pin to wait", async () => (await failures())[0], 30_000);
    assert.equal(bucket.counts.bytes, 0);
    assert.match(waiting.examples[0]!.detail, /another worker of its host does not answer/);
    cluster.workers[1]!.start();
    const isSettled = async () => (await failures()).length === 0 && (await isPinned());
    await eventually("the pin", isSettled, 60_000);
    assert.equal(bucket.counts.bytes, 0);
    await assertCached(paths);
  });
});
