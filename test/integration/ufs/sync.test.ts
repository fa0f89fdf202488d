import assert from "node:assert/strict";
import {
  chmod,
  link,
  mkdir,
  mkdtemp,
  readFile,
  rename,
  rm,
  symlink,
  unlink,
  utimes,
  writeFile,
} from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { text as readText } from "node:stream/consumers";
import { pathToFileURL } from "node:url";
import {
  CreateBucketCommand,
  DeleteObjectCommand,
  ListObjectsV2Command,
  PutObjectCommand,
  S3Client,
} from "@aws-sdk/client-s3";
import { WeirClient } from "../../../src/client/client.ts";
import type { TreeSyncProgress } from "../../../src/client/admin/tree-sync.ts";
import type { FileHandle } from "../../../src/client/file-system.ts";
import { sleep } from "../../../src/lib/clock.ts";
import { hasCode, undefinedOn } from "../../../src/lib/errors.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { eventually } from "../../support/eventually.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { type S3Server, s3Server } from "../../support/servers/s3-server.ts";
import { S3Tap } from "../../support/servers/s3-tap.ts";

const overrides = { master: { serveStaleMetadata: false } };

describe("An external change to a UFS", function () {
  this.timeout(120_000);
  let directory: string;
  let store: string;
  let cluster: LocalCluster;
  let client: WeirClient;
  let mounts = 0;
  let at: string;

  before(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-sync-"));
    cluster = await LocalCluster.start({ directory, masters: 1, workers: 2, overrides });
    client = await connect();
  });
  after(async () => {
    await (client as WeirClient | undefined)?.close();
    await (cluster as LocalCluster | undefined)?.close();
    await rm(directory, { recursive: true, force: true });
  });
  beforeEach(async () => {
    at = `/m${String(mounts)}`;
    store = join(directory, `store-${String(mounts++)}`);
    await mkdir(store);
  });

  const connect = () =>
    WeirClient.connect({ config: cluster.config, logger: silentLogger, name: "test" });
  const mount = (options: Record<string, string> = {}) =>
    client.mounts.add(at, pathToFileURL(store).href, { options });
  const text = async (path: string, by = client) => {
    const pieces: Uint8Array[] = [];
    for await (const piece of by.readFile(path)) pieces.push(piece);
    return Buffer.concat(pieces).toString();
  };
  const names = async (path: string) => {
    const all: string[] = [];
    for await (const { name } of client.list(path)) all.push(name);
    return all;
  };

  it("appears after a sync, which adds, updates and removes names but keeps dirty files", async () => {
    await mkdir(join(store, "d/e"), { recursive: true });
    for (const name of ["a", "b", "d/c", "d/e/f"]) await writeFile(join(store, name), name);
    await mount();
    const told = new Set<number>();
    const onProgress = ({ directories }: TreeSyncProgress) => void told.add(directories);
    const first = await client.sync(at, { recursive: true, onProgress });
    assert.deepEqual([first.directories, first.names, first.failed], [3, 6, 0]);
    assert.deepEqual([...told].slice(-3), [1, 2, 3], "each directory is told of as it is done");
    assert.equal(await text(`${at}/d/c`), "d/c");
    await client.writeFile(`${at}/mine`, Buffer.from("unsaved"), { writeType: "MUST_CACHE" });
    await client.writeFile(`${at}/d/e/mine`, Buffer.from("unsaved"), { writeType: "MUST_CACHE" });

    await writeFile(join(store, "new"), "new");
    await writeFile(join(store, "a"), "A");
    await unlink(join(store, "b"));
    await writeFile(join(store, "d/c"), "x/y");
    await rm(join(store, "d/e"), { recursive: true });
    await symlink("a", join(store, "link"));
    assert.deepEqual(await names(at), ["a", "b", "d", "mine"], "nobody looked yet");
    const done = await client.sync(at, { recursive: true });
    assert.deepEqual(
      [done.added, done.changed, done.removed, done.failed],
      [2, 2, 2, 0],
      JSON.stringify(done),
    );
    assert.deepEqual(await names(at), ["a", "d", "link", "mine", "new"]);
    assert.deepEqual(await names(`${at}/d/e`), ["mine"], "what is nowhere else keeps its place");
    assert.equal(await text(`${at}/a`), "A");
    assert.equal(await text(`${at}/d/c`), "x/y", "served from blocks of the object before");
    assert.equal(await text(`${at}/mine`), "unsaved");
    await assert.rejects(client.stat(`${at}/b`), (error) => hasCode(error, "NotFound"));
  });

  it("appears automatically by the nearest sync interval, and only for the accessed path", async () => {
    await mkdir(join(store, "slow"));
    await mkdir(join(store, "fast"));
    await mount({ syncIntervalMs: "0" });
    await client.policies.set(`${at}/slow`, { syncIntervalMs: -1 });
    assert.deepEqual(
      await client.policies.syncInterval(`${at}/slow`).then((of) => of.setOn),
      `${at}/slow`,
    );
    assert.deepEqual(
      await client.policies.syncInterval(`${at}/fast`).then((of) => of.intervalMs),
      0,
    );
    assert.deepEqual([await names(`${at}/slow`), await names(`${at}/fast`)], [[], []]);
    await writeFile(join(store, "slow/x"), "1");
    await writeFile(join(store, "fast/x"), "1");
    assert.deepEqual([await names(`${at}/slow`), await names(`${at}/fast`)], [[], ["x"]]);
    await assert.rejects(client.stat(`${at}/slow/x`), (error) => hasCode(error, "NotFound"));
    await client.sync(`${at}/slow/x`);
    assert.equal(await text(`${at}/slow/x`), "1");
    await unlink(join(store, "fast/x"));
    await assert.rejects(client.stat(`${at}/fast/x`), (error) => hasCode(error, "NotFound"));
    await client.policies.clear(`${at}/slow`, ["syncIntervalMs"]);
    await writeFile(join(store, "slow/y"), "1");
    assert.deepEqual(await names(`${at}/slow`), ["x", "y"]);
  });

  it("is not hidden beyond the sync interval by a client's cached names", async () => {
    await writeFile(join(store, "old"), "1");
    await mount({ syncIntervalMs: "1000" });
    const { inode } = await client.stat(at);
    const exists = (name: string) =>
      client.inodes.lookup(inode, name).then(Boolean, undefinedOn("NotFound"));
    const found = async () => [await exists("old"), await exists("new")];
    // A client caches a missing name only once it has connected to the change feed.
    for (let turn = 0; turn < 5; turn++) {
      assert.deepEqual(await found(), [true, undefined]);
      await sleep(100);
    }
    await rename(join(store, "old"), join(store, "new"));
    await sleep(1050);
    assert.deepEqual(await found(), [undefined, true]);
  });

  it("A14: is never served from stale blocks: a read that detects it reloads and continues", async () => {
    const file = join(store, "f");
    const at1 = new Date(1_700_000_000_000);
    await writeFile(file, "first version");
    await utimes(file, at1, at1);
    await mount();
    const read = async () => {
      // Use a client that has no block of the file open.
      const fresh = await connect();
      try {
        return await text(`${at}/f`, fresh);
      } finally {
        await fresh.close();
      }
    };
    // A worker reports its replicas in its next heartbeat.
    const freed = () =>
      eventually("a copy to be dropped", async () => (await client.replicas.free(`${at}/f`)) > 0);
    assert.equal(await read(), "first version");
    // Replace the cached file externally, with the same length and within the same second.
    await unlink(file);
    await writeFile(file, "other version");
    await utimes(file, at1, at1);
    await freed();
    assert.equal(await read(), "other version");
    // Overwrite in place and restore the timestamps. Only a sync can detect this, not a read.
    await writeFile(file, "third version");
    await utimes(file, at1, at1);
    assert.equal(await read(), "other version");
    assert.equal((await client.sync(`${at}/f`)).changed, 1);
    assert.equal(await read(), "third version");
    await unlink(file);
    await eventually("a read to find nothing", async () => {
      await client.replicas.free(`${at}/f`).catch(() => undefined);
      return read().then(
        () => false,
        (error: unknown) => hasCode(error, "NotFound"),
      );
    });
    await assert.rejects(client.stat(`${at}/f`), (error) => hasCode(error, "NotFound"));
  });

  it("can replace a directory with a file and vice versa", async () => {
    await mkdir(join(store, "d"));
    await writeFile(join(store, "d/x"), "x");
    await writeFile(join(store, "f"), "f");
    await mount();
    await client.sync(at, { recursive: true });
    await rm(join(store, "d"), { recursive: true });
    await unlink(join(store, "f"));
    await writeFile(join(store, "d"), "a file now");
    await mkdir(join(store, "f"));
    await writeFile(join(store, "f/y"), "y");
    await client.sync(at, { recursive: true });
    assert.equal(await text(`${at}/d`), "a file now");
    assert.deepEqual(await names(`${at}/f`), ["y"]);
  });

  describe("that keeps a local file's size and mtime", () => {
    const size = 64 * 1024 ** 2;
    const fill = async (letter: string, length = size) => {
      await writeFile(join(store, "f"), Buffer.alloc(length, letter));
      await utimes(join(store, "f"), 1_700_000_000, 1_700_000_000);
    };
    const letterAt = async (handle: FileHandle, offset: number) =>
      Buffer.from(await handle.read(offset, 1)).toString();
    /** Opens the file, and reads its first byte, which caches only its start. */
    const begin = async (options = {}) => {
      const { inode } = await client.stat(`${at}/f`);
      const handle = await client.inodes.open(inode, { read: true, write: false, ...options });
      assert.equal(await letterAt(handle, 0), "A");
      return handle;
    };

    it("fails a reader of the old content, and gives the next one the new", async () => {
      await fill("A");
      await mount();
      const handle = await begin();
      await fill("B");
      await assert.rejects(letterAt(handle, size - 1), { code: "Stale" });
      await handle.close();
      assert.ok((await text(`${at}/f`)) === "B".repeat(size));
    });

    it("fails a first read if the kernel may have pages of the old content", async () => {
      await fill("A");
      await mount();
      await (await begin({ sharesPageCache: true })).close();
      await fill("B");
      const options = { read: true, write: false, sharesPageCache: true };
      const handle = await client.inodes.open((await client.stat(`${at}/f`)).inode, options);
      await assert.rejects(letterAt(handle, size - 1), { code: "Stale" });
      await handle.close();
    });

    it("lets a reader continue if it was only a chmod and a hard link", async () => {
      await fill("A");
      await mount();
      const handle = await begin();
      await handle.read(1, 3 * 1024 ** 2);
      await chmod(join(store, "f"), 0o755);
      await link(join(store, "f"), join(store, "backup"));
      assert.equal(await letterAt(handle, size - 1), "A");
      await handle.close();
    });

    it("lets a reader continue after a chmod if it has skipped a part of the file", async () => {
      await fill("A");
      await mount();
      const handle = await begin();
      assert.equal(await letterAt(handle, size - 1), "A");
      await chmod(join(store, "f"), 0o755);
      assert.equal(await letterAt(handle, size / 2), "A");
      await handle.close();
    });

    it("is noticed after Weir has renamed the file", async () => {
      await fill("A", 4);
      await mount();
      await (await begin()).close();
      await fill("B", 4);
      await client.rename(`${at}/f`, `${at}/g`);
      await eventually("write-back", async () => (await client.writeback.count()) === 0);
      await client.sync(at);
      assert.equal(await text(`${at}/g`), "BBBB");
    });

    it("is kept under an append that began before it", async () => {
      await fill("A", 4);
      await mount();
      await (await begin()).close();
      const handle = await client.open(`${at}/f`, "a");
      await handle.write(undefined, Buffer.from("+"));
      await fill("B", 4);
      await handle.close();
      await client.replicas.persist(`${at}/f`, { wait: true });
      assert.equal(await readFile(join(store, "f"), "utf8"), "BBBB+");
      await client.sync(at);
      assert.equal(await text(`${at}/f`), "BBBB+");
    });
  });

  it("that makes it unreachable fails readers of expired entries, and removes none", async () => {
    await writeFile(join(store, "a"), "a");
    await mkdir(join(store, "d"));
    await writeFile(join(store, "d/b"), "b");
    await mount({ syncIntervalMs: "0" });
    await client.sync(at, { recursive: true });
    await rm(store, { recursive: true });
    await assert.rejects(names(at), { code: "Unavailable" });
    await assert.rejects(client.stat(`${at}/d/b`), { code: "Unavailable" });
    await client.policies.set(at, { syncIntervalMs: -1 });
    assert.deepEqual(await names(at), ["a", "d"]);
    assert.deepEqual(await names(`${at}/d`), ["b"]);
    const failed = await client.sync(at, { recursive: true }).catch((error: unknown) => error);
    assert(hasCode(failed, "Unavailable", "NotFound") || (failed as { failed: number }).failed > 0);
  });
});

describe("A bucket that others write to [needs: s3]", function () {
  this.timeout(600_000);
  const bucket = `weir-sync-${Date.now()}`;
  let server: S3Server;
  let direct: S3Client;
  let directory: string;
  let cluster: LocalCluster;
  let client: WeirClient;

  before(async () => {
    server = await s3Server();
    const { endpoint, accessKey: accessKeyId, secretKey: secretAccessKey } = server;
    direct = new S3Client({
      endpoint,
      region: "us-east-1",
      forcePathStyle: true,
      credentials: { accessKeyId, secretAccessKey },
      requestChecksumCalculation: "WHEN_REQUIRED",
    });
    await direct.send(new CreateBucketCommand({ Bucket: bucket }));
    directory = await mkdtemp(join(tmpdir(), "weir-sync-s3-"));
    cluster = await LocalCluster.start({ directory, masters: 1, workers: 2, overrides });
    client = await WeirClient.connect({
      config: cluster.config,
      logger: silentLogger,
      name: "test",
    });
    const { accessKey, secretKey } = server;
    await client.mounts.add("/b", `s3://${bucket}/top`, {
      options: { endpoint, accessKey, secretKey },
    });
  });
  after(async () => {
    direct.destroy();
    await client.close();
    await cluster.close();
    await rm(directory, { recursive: true, force: true });
  });

  const put = (key: string, body: string) =>
    direct.send(new PutObjectCommand({ Bucket: bucket, Key: `top/${key}`, Body: body }));
  const take = (key: string) =>
    direct.send(new DeleteObjectCommand({ Bucket: bucket, Key: `top/${key}` }));
  const text = async (path: string) => {
    const pieces: Uint8Array[] = [];
    for await (const piece of client.readFile(path)) pieces.push(piece);
    return Buffer.concat(pieces).toString();
  };

  /** Returns the content of every file, keyed by its path below the mount. */
  async function filesBelow(): Promise<Map<string, string>> {
    const files = new Map<string, string>();
    for await (const { path, status } of client.walk("/b")) {
      if (status.kind === "file") files.set(path.slice("/b/".length), await text(path));
    }
    return files;
  }

  it("delays a reader of expired metadata while it is slow, even past the call's timeout", async () => {
    const tap = await S3Tap.start(server.endpoint);
    const limits = { operationTimeoutMs: 4000 };
    const config = { ...cluster.config, client: { ...cluster.config.client, ...limits } };
    const reader = await WeirClient.connect({ config, logger: silentLogger, name: "reader" });
    reader.waitOutOutages(120_000);
    const store = (Body: string) =>
      direct.send(new PutObjectCommand({ Bucket: bucket, Key: "slow/f", Body }));
    try {
      await store("old");
      const { accessKey, secretKey } = server;
      const options = { endpoint: tap.endpoint, accessKey, secretKey, syncIntervalMs: "0" };
      await client.mounts.add("/slow", `s3://${bucket}/slow`, { options, readOnly: true });
      assert.equal(await text("/slow/f"), "old");
      await store("new");
      // Each delay exceeds `syncWaitMs`, and two exceed the worker's timeout for a lookup.
      let isAnswered = false;
      tap.beforeCall = async ({ method }) => {
        if (!isAnswered) await sleep(5500);
        isAnswered ||= method === "HEAD";
        return true;
      };
      assert.equal(await readText(reader.readFile("/slow/f")), "new");
      await client.mounts.remove("/slow");
    } finally {
      await reader.close();
      await tap.close();
    }
  });

  it("A14: is shown accurately after a sync, including keys that are not valid paths", async () => {
    const keys = ["a", "a/b", "a//c", "/d", "e/./f", "g/full/", "h"];
    for (const key of keys) await put(key, key);
    await client.sync("/b", { recursive: true });
    const first = await filesBelow();
    assert.deepEqual([...first.values()].sort(), [...keys].sort());
    assert.equal(first.get("%S3%a%"), "a");

    await put("h", "H");
    await put("a//c", "A//C");
    await take("a");
    await take("/d");
    await put("new//key", "new//key");
    const done = await client.sync("/b", { recursive: true });
    assert.deepEqual([done.failed, done.changed], [0, 2]);
    const wanted = ["A//C", "H", "a/b", "e/./f", "g/full/", "new//key"];
    assert.deepEqual([...(await filesBelow()).values()].sort(), wanted.sort());
    // Sync again: keys that only sort differently in a listing must not appear deleted.
    const again = await client.sync("/b", { recursive: true });
    assert.deepEqual([again.added, again.changed, again.removed, again.kept], [0, 0, 0, 0]);
  });

  it("loses no object to changes through Weir, because each path maps to its own key", async () => {
    await put("x//y", "odd");
    await put("x/z", "even");
    await client.sync("/b", { recursive: true });
    await client.writeFile("/b/x/%S3%/y", Buffer.from("written"), { writeType: "CACHE_THROUGH" });
    await client.remove("/b/x/z");
    await eventually("the removal below", async () => (await client.writeback.count()) === 0);
    const { Contents = [] } = await direct.send(
      new ListObjectsV2Command({ Bucket: bucket, Prefix: "top/x/" }),
    );
    assert.deepEqual(
      Contents.map(({ Key, Size }) => [Key, Size]),
      [["top/x//y", "written".length]],
    );
  });
});
