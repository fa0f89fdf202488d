import assert from "node:assert/strict";
import { chmod, mkdir, mkdtemp, rm, symlink, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import type { CachedData } from "../../../src/api/schemas/cache.ts";
import { WeirClient } from "../../../src/client/client.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { eventually } from "../../support/eventually.ts";
import { startGateway, type TestGateway } from "../../support/gateway.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { SyntheticBucket } from "../../support/servers/synthetic-bucket.ts";
import { configOfUser } from "../../support/users.ts";
import { weir, weirIn, weirJson } from "../support/weir-command.ts";

/** test/client/monitoring/cache-survey.test.ts has larger trees. */
const largeCount = Number(process.env["WEIR_TEST_FILES"] ?? 40_000);

describe("The cached percentage", function () {
  this.timeout(400_000);
  let cluster: LocalCluster;
  let bucket: SyntheticBucket;
  let gateway: TestGateway;
  let client: WeirClient;

  before(async () => {
    const directory = await mkdtemp(join(tmpdir(), "weir-cached-"));
    bucket = await SyntheticBucket.start();
    cluster = await LocalCluster.start({ directory, masters: 1, startTimeoutMs: 60_000 });
    gateway = await startGateway(cluster);
    const { config } = cluster;
    client = await WeirClient.connect({ config, logger: silentLogger, name: "test" });
  });

  after(async () => {
    await Promise.all([client?.close(), gateway?.stop(), bucket.close()]);
    await cluster.close();
    await rm(cluster.directory, { recursive: true });
  });

  const fs = (...args: string[]) => weir(cluster.configPath, "fs", ...args);
  const run = (...args: string[]) => weirJson(cluster.configPath, "fs", ...args);
  const cached = (...args: string[]) => run("cached", ...args) as Promise<CachedData>;
  const gate = async (path: string, percent: string) =>
    (await fs("cached", path, "--wait", percent, "--timeout", "0")).status;
  const inStore = (path: string) => join(cluster.directory, "stores", path);

  /** Creates files of a size, and links to a target. */
  async function store(entries: Record<string, number | string>): Promise<void> {
    for (const [path, content] of Object.entries(entries)) {
      await mkdir(dirname(inStore(path)), { recursive: true });
      if (typeof content === "string") await symlink(content, inStore(path));
      else await writeFile(inStore(path), Buffer.alloc(content, 1));
    }
  }
  const mount = (path: string, ...flags: string[]) =>
    run("mount", path, `file://${inStore(path)}`, ...flags);

  async function shows(path: string, expected: Partial<CachedData>): Promise<void> {
    for (const flags of [[], ["--exact"]]) {
      const found = await cached(path, ...flags);
      assert.deepEqual(found, { ...found, estimated: false, complete: true, ...expected });
    }
  }

  it("is that of the bytes, and gates a script", async () => {
    await store({ "tree/a": 1000, "tree/é/b": 3000, "tree/empty": 0 });
    await mount("/tree");
    await run("load", "/tree/a");
    await shows("/tree", { percent: 25, bytes: 4000, cachedBytes: 1000, files: 3 });
    await shows("/tree/é/b", { percent: 0, bytes: 3000, files: 1 });
    const { stdout } = await fs("cached", "/tree");
    assert.equal(stdout, "/tree: 25% cached, 1.00 kB of 4.00 kB in 3 files\n");
    assert.deepEqual([await gate("/tree", "25%"), await gate("/tree", "25.1")], [0, 1]);
    assert.deepEqual([await gate("/tree", "101"), await gate("/missing", "2")], [64, 2]);
    const fraction = await fs("cached", "/tree", "--wait", "0.95");
    assert.match(fraction.stderr, /for 95%, write 95/);
    assert.deepEqual([fraction.status, await gate("/tree", "1.0")], [64, 64]);
    const refused = await gateway.fetch("/api/v1/files/cached?path=/tree&wait=0.95");
    assert.deepEqual([refused.status, /write 95/.test(await refused.text())], [400, true]);
    const late = await fs("cached", "/tree", "--wait", "100", "--timeout", "1s");
    assert.deepEqual([late.status, late.stderr], [1, "100% is not reached\n"]);
    const waiting = cached("/tree", "--wait", "100");
    await run("load", "/tree");
    assert.equal((await waiting).reached, true);
  });

  it("does not pass a gate while the UFS has files that Weir has not listed", async () => {
    await store({ "growing/a": 1000, "growing/sub/b": 1000 });
    await mount("/growing", "-o", "syncIntervalMs=0");
    await run("load", "/growing/a");
    const response = await gateway.fetch("/api/v1/files/cached?path=/growing&knownOnly=true");
    const known = (await response.json()) as CachedData;
    assert.deepEqual([known.complete, known.unlistedDirectories, known.bytes], [false, 1, 1000]);
    assert.equal(await gate("/growing", "100"), 1);
    await run("load", "/growing");
    assert.equal(await gate("/growing", "100"), 0);
    await store({ "growing/sub/c": 1000 });
    assert.equal(await gate("/growing", "100"), 1);
  });

  it("does not pass a gate before a job has produced its output, which may be empty", async () => {
    await client.mkdir("/made");
    const outputs = ["--out", "/made/file", "--out", "/made/tree/"];
    const job = (...flags: string[]) =>
      weirJson(cluster.configPath, "run", ...flags, ...outputs, "--stdout", "--shell", "true");
    await job("--record-only");
    assert.deepEqual(
      [await gate("/made", "100"), (await cached("/made")).uncomputedOutputs],
      [1, 2],
    );
    await job();
    assert.equal(await gate("/made", "100"), 0);
  });

  for (const [top, ...flags] of [["/links"], ["/frozen", "--immutable"]] as const) {
    it(`follows the links of ${top} as a load does`, async () => {
      const entries = {
        "blobs/a": 1000,
        "blobs/b": 2000,
        "blobs/self": "../blobs",
        "other/c": 4000,
        "other/unused": 50_000,
        "top/own": 8000,
        "top/again": "own",
        "top/a": "../blobs/a",
        "top/all": "../blobs",
        "top/c": "../other/c",
        "top/c2": "../other/c",
        "top/far": "/tree/a",
        "top/up": "..",
        "top/loop": "loop",
        "top/broken": "missing",
      };
      await store(Object.fromEntries(Object.entries(entries).map(([k, v]) => [`${top}/${k}`, v])));
      await mount(top, ...flags);
      await run("load", `${top}/blobs/a`);
      await shows(`${top}/top`, { bytes: 16_000, cachedBytes: 2000, files: 5 });
      await run("load", `${top}/top`);
      await shows(`${top}/top`, { bytes: 16_000, percent: 100 });
      assert.equal((await cached(`${top}/top`)).skippedLinks?.count, 3);
      await shows(top, { bytes: 66_000, cachedBytes: 16_000 });
    });
  }

  it("counts a file with two names once, and holes as cached", async () => {
    await client.mkdir("/written");
    const { inode } = await client.writeFile("/written/a", Buffer.alloc(1000), {
      writeType: "MUST_CACHE",
    });
    await client.link("/written/a", "/written/b");
    await client.inodes.truncate(inode, 2 ** 35 + 1);
    await shows("/written", { percent: 100, bytes: 2 ** 35 + 1, files: 1 });
  });

  it("counts only the current generation of a data set", async () => {
    await store({ "set/a": 1000, "set/b": 1000 });
    await mount("/set", "--immutable");
    await run("load", "/set");
    await shows("/set", { percent: 100 });
    await store({ "set/b": 999 });
    await run("sync", "/set");
    await shows("/set", { bytes: 1999, cachedBytes: 1000 });
    await shows("/set/.weir-generations/1", { bytes: 2000, percent: 100 });
  });

  it("tells a user nothing about directories that are closed to them", async () => {
    await store({ "mixed/open": 1000, "mixed/closed/secret": 3000, "mixed/l": "closed/secret" });
    await chmod(inStore("mixed/closed"), 0o700);
    await mount("/mixed");
    await run("load", "/mixed");
    const { token } = (await configOfUser(cluster, { uid: 4321 })).security;
    const get = (query: string) => gateway.fetch(`/api/v1/files/cached?${query}`, { token });
    for (const query of ["path=/mixed", "path=/mixed&wait=50&timeoutMs=0"]) {
      const found = (await (await get(query)).json()) as CachedData;
      const { bytes, unreadableDirectories, complete, reached = false } = found;
      assert.deepEqual([bytes, unreadableDirectories, complete, reached], [1000, 1, false, false]);
    }
    assert.equal((await get("path=/mixed/closed")).status, 403);
    const wait = ["fs", "cached", "/mixed", "--wait", "50", "--timeout", "0"];
    const environment = { WEIR_PROGRESS: "0", WEIR_TOKEN: token };
    const { status, stderr } = await weirIn({ environment }, [
      ...wait,
      "--config",
      cluster.configPath,
    ]);
    assert.equal(status, 1);
    assert.match(stderr, /^50% cannot be confirmed while you may not list/);
  });

  for (const immutable of [false, true]) {
    it(`takes bounded work for a large ${immutable ? "data set" : "directory"}`, async () => {
      const files = immutable ? 3 * largeCount : largeCount;
      const name = bucket.add({ files, perDirectory: files, fileBytes: 100 });
      const settings = { options: bucket.mountOptions, readOnly: true, immutable };
      await client.mounts.add(`/${name}`, `s3://${name}`, settings);
      if (!immutable) assert.match((await fs("cached", `/${name}`)).stdout, /has yet to list/);
      await run("load", `/${name}/d0000000/f000000000`);
      const exact = await client.cache.measure(`/${name}`, { exact: true });
      assert.deepEqual([exact.files, exact.cachedBytes, exact.isEstimate], [files, 100, false]);
      bucket.takeCounts();
      const counts = { calls: 0, pieces: 0 };
      const call = client.masters.call.bind(client.masters);
      client.masters.call = (method, request, options) => {
        const { offsets = [], objects = [] } = request as { offsets?: []; objects?: [] };
        counts.calls++;
        counts.pieces += offsets.length + objects.length;
        return call(method, request, options);
      };
      const found = await client.cache.measure(`/${name}`).finally(() => {
        client.masters.call = call;
      });
      assert.ok(found.isEstimate && Math.abs(found.files / files - 1) < 0.1, `${found.files}`);
      assert.ok(counts.calls <= 1000 && counts.pieces <= 8192, JSON.stringify(counts));
      assert.equal(bucket.takeCounts().requests, 0);
      assert.match((await fs("cached", `/${name}`)).stdout, /about 0% .*\nestimated from a sample/);
    });
  }

  it("reports workers that do not respond, and does not count their data", async () => {
    for (const worker of cluster.workers) worker.pause();
    try {
      for (const path of ["/tree", "/written"]) {
        const found = await cached(path);
        assert.equal(found.unresponsiveWorkers.length, 2);
        assert.equal(found.bytes - found.cachedBytes, path === "/tree" ? 4000 : 1000);
      }
      assert.match((await fs("cached", "/tree")).stdout, /worker \d+ does not respond/);
    } finally {
      for (const worker of cluster.workers) worker.resume();
    }
    await eventually("the workers", async () => (await gate("/tree", "100")) === 0, 60_000);
  });
});
