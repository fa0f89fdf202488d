/** Tests the prefetching and bulk loading of files by counting the requests to S3. */
import assert from "node:assert/strict";
import { mkdtemp, open, readdir, readFile, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { basename, join } from "node:path";
import { buffer } from "node:stream/consumers";
import * as library from "@aws-sdk/client-s3";
import pMap from "p-map";
import { WeirClient } from "../../../src/client/client.ts";
import type { Config } from "../../../src/lib/config/config.ts";
import type { InodeId, WorkerId } from "../../../src/lib/ids.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { bulkLoadConcurrency } from "../../../src/rpc/protocol/bulk-reads.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";
import { clientOf } from "../../../src/ufs/s3/client.ts";
import { eventually } from "../../support/eventually.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { s3Server } from "../../support/servers/s3-server.ts";
import { S3Tap } from "../../support/servers/s3-tap.ts";
import { weirJson } from "../support/weir-command.ts";

const Bucket = `weir-prefetch-${process.pid}`;
const fileBytes = 20_000;
const chunkBytes = 300_000;
const names = Array.from({ length: 60 }, (_, i) => `f${String(i).padStart(2, "0")}`);
/** Three files that are large enough to earn the credit for all others. */
const leadingBytes = 200_000;
const [leading, others] = [names.slice(0, 3), names.slice(3)];

describe("Prefetching [needs: s3]", function () {
  this.timeout(120_000);
  let directory: string;
  let cluster: LocalCluster;
  let tap: S3Tap;
  let sdk: library.S3Client;
  let admin: WeirClient;
  let reader: WeirClient;
  let options: Record<string, string>;
  /** Each test mounts its own prefix of the bucket here. */
  let root: string;
  let mounts = 0;

  const contentOf = (name: string) =>
    Buffer.alloc(
      name.startsWith("c/") ? chunkBytes : leading.includes(name) ? leadingBytes : fileBytes,
      `${root}/${name}`,
    );
  const requestsFor = (some: readonly string[]) =>
    tap.requests
      .filter(({ path }) => some.some((name) => path.endsWith(`${root}/${name}`)))
      .map(({ method }) => method);

  before(async () => {
    const { endpoint, accessKey, secretKey } = await s3Server();
    sdk = await clientOf(library, { endpoint, accessKey, secretKey }, `s3://${Bucket}`);
    await sdk.send(new library.CreateBucketCommand({ Bucket }));
    tap = await S3Tap.start(endpoint);
    options = { endpoint: tap.endpoint, accessKey, secretKey };
    directory = await mkdtemp(join(tmpdir(), "weir-prefetch-"));
    cluster = await LocalCluster.start({ directory, masters: 1, workers: 1 });
    admin = await WeirClient.connect({ config: cluster.config, logger, name: "admin" });
  });
  beforeEach(async () => {
    root = `/set${mounts++}`;
    const Metadata = { "weir-mode": "640", "weir-uid": "1234", "weir-mtime": "77.000000005" };
    const put = (name: string) => {
      const object = { Bucket, Key: `${root.slice(1)}/${name}`, Body: contentOf(name), Metadata };
      return sdk.send(new library.PutObjectCommand(object));
    };
    await pMap(names, put, { concurrency: 8 });
    await admin.mounts.add(root, `s3://${Bucket}${root}`, { options });
  });
  afterEach(() => reader?.close());
  after(async () => {
    await admin?.close();
    await cluster?.close();
    await tap?.close();
    sdk?.destroy();
    await rm(directory, { recursive: true, force: true });
  });

  async function read(some: readonly string[]): Promise<void> {
    for (const name of some) {
      assert.ok(contentOf(name).equals(await buffer(reader.readFile(`${root}/${name}`))), name);
    }
  }

  /** Lists the mount without loading any attributes. */
  async function listRoot() {
    const page = { directory: (await admin.stat(root)).inode, after: undefined, limit: 2 };
    const request = { ...page, namesOnly: true, consistency: "linearizable" } as const;
    const limits = { deadlineMs: 30_000, idempotent: true };
    return (await admin.masters.call(masterApi.list, request, limits)).entries;
  }

  /** Connects a reader that leases the directory. */
  async function connect(settings: Partial<Config["client"]> = {}): Promise<void> {
    const config = { ...cluster.config, client: { ...cluster.config.client, ...settings } };
    reader = await WeirClient.connect({ config, logger, name: "reader", leases: true });
    const { inode } = await reader.stat(root);
    const { leases } = reader.inodes;
    await eventually("a lease", async () => (await leases!.acquire(inode, "shared")) || undefined);
  }

  /** Connects a reader, reads `first` and waits for the prefetch. */
  async function begin(settings: Partial<Config["client"]> = {}, first = leading): Promise<void> {
    await connect(settings);
    await read(first);
    await eventually("the prefetch", () => reader.inodes.queue.batches === 0 || undefined);
  }

  for (const shortCircuit of [true, false]) {
    const kind = shortCircuit ? "co-located" : "remote";

    it(`costs one GET per object, and then reads without the ${kind} worker`, async () => {
      await begin({ shortCircuit });
      assert.equal(reader.inodes.queue.missBytes, 0);
      cluster.workers[0]!.pause();
      await read(others).finally(() => cluster.workers[0]!.resume());
      assert.deepEqual(requestsFor(others), Array(others.length).fill("GET"));
      assert.equal(reader.inodes.queue.missBytes, others.length * fileBytes);
      const { mode, uid, mtime } = await admin.stat(`${root}/f50`);
      assert.deepEqual([mode, uid, mtime.sec, mtime.nsec], [0o640, 1234, 77, 5]);
    });

    it(`reads the new content of a file prefetched from a ${kind} worker`, async () => {
      await begin({ shortCircuit });
      await admin.writeFile(`${root}/f50`, contentOf("new"));
      assert.ok(contentOf("new").equals(await buffer(reader.readFile(`${root}/f50`))));
    });
  }

  it("notices that a location holds other bytes now", async () => {
    await begin();
    let overwritten = 0;
    for (const entry of await readdir(directory, { recursive: true, withFileTypes: true })) {
      const path = join(entry.parentPath, entry.name);
      const at = entry.isFile() ? (await readFile(path)).indexOf(contentOf("f50")) : -1;
      if (at === -1) continue;
      const file = await open(path, "r+");
      await file.write("other", at).finally(() => file.close());
      overwritten++;
    }
    assert.equal(overwritten, 1);
    await read(["f50"]);
    assert.deepEqual(requestsFor(["f50"]), ["GET", "GET"]);
  });

  it("serves fetched, running and queued files of a stuck batch, with one GET each", async () => {
    // These occupy all requests of the batch, once the files before them are fetched.
    const stuck = names.slice(10, 10 + bulkLoadConcurrency);
    const held = new Map<string, (passes: boolean) => void>();
    tap.beforeCall = async ({ path }) =>
      !stuck.includes(basename(path)) || new Promise((go) => held.set(basename(path), go));
    await connect();
    const { queue } = reader.inodes;
    try {
      // In this order, the leader does not read attributes ahead.
      await read(leading.toReversed());
      await eventually("the held GETs", () => held.size === stuck.length || undefined);
      assert.deepEqual(requestsFor(["f05", "f50"]), ["GET"]);
      await read(["f50"]);
      const running = read(["f20"]);
      await read(["f05"]);
      held.get("f20")!(true);
      await running;
      assert.equal(queue.batches, 1);
    } finally {
      tap.beforeCall = () => Promise.resolve(true);
      for (const go of held.values()) go(true);
    }
    await eventually("the prefetch", () => queue.batches === 0 || undefined);
    await read(others);
    assert.deepEqual(requestsFor(others), Array(others.length).fill("GET"));
    assert.equal(queue.missBytes, others.length * fileBytes);
  });

  it("loads only the next few files for a reader that stops after 5 %", async () => {
    await begin({}, names.slice(20, 23));
    assert.deepEqual(
      names.filter((name) => requestsFor([name]).includes("GET")),
      names.slice(20, 30),
    );
  });

  it("is not started by two files", async () => {
    await begin({}, ["f00", "f02"]);
    assert.deepEqual(requestsFor(others), []);
  });

  it("loads nothing with NO_CACHE", async () => {
    await begin({ readType: "NO_CACHE" });
    assert.ok(!requestsFor(others).includes("GET"));
  });

  it("stays within the budget", async () => {
    await begin({ prefetchBytes: 10 * fileBytes });
    assert.equal(requestsFor(others).filter((method) => method === "GET").length, 10);
  });

  it("checks the rights that come with a file's content", async () => {
    const parent = await admin.stat(root);
    const [first, second] = (await listRoot()).map(({ status }) => status.inode);
    const loadAs = async (uid: number, inode: InodeId) => {
      const request = { files: { directory: parent.inode, inodes: [inode] }, workers: [] };
      const masters = admin.masters.as({ uid, gid: uid, groups: [] });
      const limits = { deadlineMs: 30_000, idempotent: true };
      const { loaded, located } = await masters.call(masterApi.prefetch, request, limits);
      const inodes = loaded.map((file) => file.inode);
      assert.deepEqual(
        located!.layouts.map(({ status }) => status.inode),
        inodes,
      );
      assert.deepEqual(
        located!.token!.grants.map((grant) => grant.inode),
        inodes,
      );
      return inodes;
    };
    assert.deepEqual(await loadAs(999, first!), []);
    assert.deepEqual(await loadAs(1234, second!), [second]);
    assert.deepEqual(requestsFor(["f00", "f01"]), ["GET", "GET"]);
    const known = await admin.stat(`${root}/f50`);
    assert.deepEqual(await loadAs(999, known.inode), []);
    assert.deepEqual(requestsFor(["f50"]), ["HEAD"]);
  });

  it("loads a listed file's attributes with one request", async () => {
    await listRoot();
    await admin.stat(`${root}/f30`);
    const key = `${root.slice(1)}/f30`;
    const sent = tap.requests.filter(({ path, query }) =>
      (path + decodeURIComponent(query)).includes(key),
    );
    assert.deepEqual(
      sent.map(({ method }) => method),
      ["HEAD"],
    );
  });

  describe("of partitions", () => {
    const chunks = [0, 1, 2].flatMap((x) => [0, 1, 2, 3, 4, 5].map((y) => `c/${x}/${y}/0`));
    const samples = ["c/1/3/0", "c/0/1/0", "c/2/0/0", "c/2/4/0"];
    const rest = chunks.filter((name) => !samples.includes(name));
    const fetched = () => rest.filter((name) => requestsFor([name]).includes("GET"));
    const settled = () =>
      eventually("the prefetch", () => !reader.inodes.queue.batches || undefined);

    const put = (name: string, Body: Buffer, mode = "644") => {
      const [Key, Metadata] = [`${root.slice(1)}/${name}`, { "weir-mode": mode }];
      return sdk.send(new library.PutObjectCommand({ Bucket, Key, Body, Metadata }));
    };

    async function scan(some: string[], settings: Partial<Config["client"]> = {}): Promise<void> {
      const config = { ...cluster.config, client: { ...cluster.config.client, ...settings } };
      reader = await WeirClient.connect({ config, logger, name: "reader" });
      for (const name of some) await read([name]).then(settled);
    }

    beforeEach(() => pMap(chunks, (name) => put(name, contentOf(name)), { concurrency: 8 }));

    it("loads one batch across directories, wrapping around", async () => {
      await scan(samples, { prefetchBytes: 6 * chunkBytes });
      assert.deepEqual(fetched(), [...rest.slice(0, 5), "c/2/5/0"]);
    });

    it("loads nothing for scattered reads of a large data set", async () => {
      const more = Array.from({ length: 60 }, (_, y) => `c/2/more${y}/0`);
      await pMap(more, (name) => put(name, Buffer.alloc(1)), { concurrency: 8 });
      await scan(samples.toReversed());
      assert.deepEqual(fetched(), []);
    });

    it("fetches at most 4 bytes per byte for a reader that stops after 5 %", async () => {
      const flat = Array.from({ length: 100 }, (_, i) => `c/flat/${100 + i}`);
      await pMap(flat, (name) => put(name, contentOf(name)), { concurrency: 8 });
      await scan([70, 3, 41, 20, 95].map((i) => flat[i]!));
      const { length } = flat.filter((name) => requestsFor([name]).includes("GET"));
      assert.ok(length > 5 && length <= 20, `${length} files`);
    });

    it("lists the directories of all chunks with one request, and keeps their rights", async () => {
      await put("c/0/4/", Buffer.alloc(0), "750");
      await scan([...samples, ...rest]);
      const prefixes = tap.requests.map(({ query }) => new URLSearchParams(query).get("prefix"));
      const isListed = (name: string) =>
        prefixes.some((each) => each?.startsWith(`${root.slice(1)}/${name.slice(0, -2)}`));
      assert.deepEqual(rest.filter(isListed), []);
      assert.equal((await admin.stat(`${root}/c/0/4`)).mode, 0o750);
    });

    it("stays ahead of the reader, with one GET per object", async () => {
      await scan([...samples, ...rest]);
      assert.deepEqual(requestsFor(rest), Array(rest.length).fill("GET"));
      assert.equal(reader.inodes.queue.missBytes, rest.length * chunkBytes);
    });

    for (const [settings, count] of [
      [{ prefetchBytes: 2 * chunkBytes }, 2],
      [{ prefetchBytes: 0 }, 0],
      [{ readType: "NO_CACHE" }, 0],
    ] as const) {
      it(`loads ${count} files with ${JSON.stringify(settings)}`, async () => {
        await scan(samples, settings);
        assert.equal(fetched().length, count);
      });
    }

    it("skips what the caller may not read or list", async () => {
      await put("c/2/5/0", contentOf("c/2/5/0"), "600");
      await put("c/0/", Buffer.alloc(0), "711");
      const inodes = await pMap(
        samples,
        async (name) => (await admin.stat(`${root}/${name}`)).inode,
      );
      const limits = { deadlineMs: 30_000, idempotent: true };
      const workers = [1 as WorkerId];
      const request = {
        partitions: {
          samples: inodes,
          reads: 4,
          readBytes: 4 * chunkBytes,
          unreadBytes: 0,
          after: inodes[3]!,
          maxBytes: 2 ** 30,
        },
        workers,
      };
      const masters = admin.masters.as({ uid: 999, gid: 999, groups: [] });
      const { loaded } = await masters.call(masterApi.prefetch, request, limits);
      const readable = rest.filter((name) => !name.startsWith("c/0/") && name !== "c/2/5/0");
      // The private file's mode is known only from its GET.
      assert.deepEqual(fetched(), [...readable, "c/2/5/0"]);
      assert.equal(loaded.length, readable.length);
    });
  });

  it("lets `weir fs load` send one request per object", async () => {
    const job = await weirJson<{ movedBytes: number }>(cluster.configPath, "fs", "load", root);
    assert.equal(job.movedBytes, leading.length * leadingBytes + others.length * fileBytes);
    assert.deepEqual(requestsFor(names), Array(names.length).fill("GET"));
  });
});
