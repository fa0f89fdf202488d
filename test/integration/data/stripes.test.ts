/** Tests that the masters find cached pages, with real processes and a sparse object of 1 TiB. */
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { mkdir, mkdtemp, readdir, readFile, rm, truncate, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import { pageBytes } from "../../../src/blocks/pages.ts";
import { WeirClient } from "../../../src/client/client.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { cachedBytesIn } from "../../../src/rpc/protocol/cached-bytes.ts";
import { eventually } from "../../support/eventually.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { weirJson } from "../support/weir-command.ts";

const MiB = 1024 * 1024;

describe("Cached stripes", function () {
  this.timeout(120_000);
  const content = randomBytes(9 * MiB + 5);
  let directory: string;
  let cluster: LocalCluster;
  let client: WeirClient;

  before(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-stripes-"));
    const store = join(directory, "store");
    await mkdir(store);
    for (const name of ["huge", "deleted", "partly-read", "read", "pinned"]) {
      await writeFile(join(store, name), content);
    }
    await truncate(join(store, "huge"), 1024 ** 4);
    const overrides = { master: { retiredGraceMs: 500 }, worker: { heartbeatMs: 200 } };
    cluster = await LocalCluster.start({ directory, masters: 1, workers: 1, overrides });
    client = await WeirClient.connect({ config: cluster.config, logger: silentLogger, name: "t" });
    await client.mounts.add("/s", `file://${store}`);
  });
  after(async () => {
    await client?.close();
    await cluster?.close();
    await rm(directory, { recursive: true, force: true });
  });

  const tier = () => join(directory, "worker-1", "mem", "block-files");
  const read = (path: string, offset: number, length: number) =>
    buffer(client.readFile(path, { offset, length }));
  const filesOf = async (inode: number) =>
    (await readdir(tier())).filter((name) => new RegExp(`^${inode}(\\.\\d+)+$`).test(name));
  const untilCached = (path: string, bytes: number) =>
    eventually(`${bytes} cached bytes`, async () => {
      const { segments } = await client.replicas.locations(path);
      return segments.reduce((sum, each) => sum + cachedBytesIn(each), 0) === bytes;
    });
  const untilFiles = (inode: number, count: number) =>
    eventually(`${count} files`, async () => (await filesOf(inode)).length === count);

  it("are hints but not replicas, survive a restart, and can be freed", async () => {
    const { inode } = await client.stat("/s/huge");
    for (const offset of [MiB, 2 ** 39, 2 ** 40 - 10]) await read("/s/huge", offset, 10);
    await untilCached("/s/huge", 3 * pageBytes);
    await untilFiles(inode, 3);
    const [worker] = cluster.workers;
    await worker!.stop();
    worker!.start();
    await worker!.ready(60_000);
    await untilCached("/s/huge", 3 * pageBytes);
    const { segments } = await client.replicas.locations("/s/huge");
    assert.ok(segments.every(({ locations }) => locations.length === 0));
    assert.equal(
      (await client.replicas.cacheStates([inode])).get(inode)?.cachedBytes,
      3 * pageBytes,
    );
    await client.replicas.free("/s/huge");
    await untilFiles(inode, 0);
    await untilCached("/s/huge", 0);
  });

  it("are deleted with their file", async () => {
    const { inode } = await client.stat("/s/deleted");
    await read("/s/deleted", MiB, 10);
    await untilCached("/s/deleted", pageBytes);
    await weirJson(cluster.configPath, "fs", "rm", "/s/deleted");
    await untilFiles(inode, 0);
  });

  for (const [name, length, ...command] of [
    ["partly-read", 10, "fs", "load"],
    ["read", content.length, "fs", "load"],
    ["pinned", content.length, "policy", "set", "--pin"],
  ] as const) {
    it(`of a ${name} file become one block file with "${command.join(" ")}"`, async () => {
      const path = `/s/${name}`;
      const { inode } = await client.stat(path);
      await read(path, content.length - length, length);
      await untilCached(path, length === content.length ? length : pageBytes + 5);
      await weirJson(cluster.configPath, ...command.slice(0, 2), path, ...command.slice(2));
      const [file] = await eventually("one file", async () => {
        const files = await filesOf(inode);
        return files.length === 1 && /^\d+\.\d+$/.test(files[0]!) ? files : undefined;
      });
      assert.ok((await readFile(join(tier(), file!))).equals(content));
      await untilCached(path, content.length);
    });
  }
});
