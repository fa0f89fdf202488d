/** Tests lookups of single names in a bucket, by their results and the requests that they cost. */
import assert from "node:assert/strict";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";
import * as library from "@aws-sdk/client-s3";
import pMap from "p-map";
import { WeirClient } from "../../../src/client/client.ts";
import { undefinedOn } from "../../../src/lib/errors.ts";
import type { InodeId } from "../../../src/lib/ids.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";
import type { Actor } from "../../../src/rpc/protocol/namespace.ts";
import { syncIntervalOption } from "../../../src/rpc/protocol/types/mounts.ts";
import { toMetadata } from "../../../src/ufs/object-store/keys.ts";
import { clientOf } from "../../../src/ufs/s3/client.ts";
import { eventually } from "../../support/eventually.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { s3Server } from "../../support/servers/s3-server.ts";
import { S3Tap } from "../../support/servers/s3-tap.ts";
import { TestSession } from "../support/master-cluster.ts";

const Bucket = `weir-lookups-${process.pid}`;
const limits = { deadlineMs: 30_000, idempotent: true };
/** Cluster time counts whole milliseconds, so even an interval of 0 takes a moment to end. */
const pastIntervalMs = 5;
const shortMs = 300;
const hourMs = 3_600_000;
const user = { uid: 999, gid: 999, groups: [] };

describe("A lookup in a bucket [needs: s3]", function () {
  this.timeout(120_000);
  let directory: string;
  let cluster: LocalCluster;
  let tap: S3Tap;
  let sdk: library.S3Client;
  let admin: WeirClient;
  let options: Record<string, string>;
  /** Each test mounts its own prefix of the bucket here. */
  let root: string;
  let mounts = 0;

  before(async () => {
    const { endpoint, accessKey, secretKey } = await s3Server();
    sdk = await clientOf(library, { endpoint, accessKey, secretKey }, `s3://${Bucket}`);
    await sdk.send(new library.CreateBucketCommand({ Bucket }));
    tap = await S3Tap.start(endpoint);
    options = { endpoint: tap.endpoint, accessKey, secretKey };
    directory = await mkdtemp(join(tmpdir(), "weir-lookups-"));
    // A reader that stops waiting for a slow listing would send other requests.
    const overrides = { master: { syncWaitMs: 60_000 } };
    cluster = await LocalCluster.start({ directory, masters: 3, workers: 1, overrides });
    admin = await WeirClient.connect({ config: cluster.config, logger, name: "admin" });
  });
  beforeEach(() => {
    root = `/set${mounts++}`;
  });
  after(async () => {
    await admin?.close();
    await cluster?.close();
    await tap?.close();
    sdk?.destroy();
    await rm(directory, { recursive: true, force: true });
  });

  const keyOf = (name: string) => `${root.slice(1)}/${name}`;
  const put = (name: string, body = name, Metadata = {}) =>
    sdk.send(
      new library.PutObjectCommand({ Bucket, Key: keyOf(name), Body: Buffer.from(body), Metadata }),
    );

  async function mount(names: readonly string[], intervalMs = -1, more = {}): Promise<void> {
    await pMap(names, (name) => put(name), { concurrency: 8 });
    const interval = { [syncIntervalOption]: String(intervalMs) };
    await admin.mounts.add(root, `s3://${Bucket}${root}`, {
      options: { ...options, ...interval },
      ...more,
    });
  }

  /** Asks the master, since a client would answer from its cache. */
  function resolve(name: string, masters = admin.masters) {
    const request = { path: `${root}/${name}`, consistency: "linearizable" } as const;
    return masters.call(masterApi.resolve, request, limits);
  }

  function list(inode: InodeId, caller: Actor = "superuser", more = {}) {
    const page = { directory: inode, after: undefined, limit: 1, namesOnly: true };
    const request = { ...page, consistency: "linearizable", ...more } as const;
    return admin.masters.as(caller).call(masterApi.list, request, limits);
  }

  /** Returns the kinds of requests that `work` causes below this test's prefix. */
  async function costOf(work: () => Promise<unknown>): Promise<string[]> {
    const from = tap.requests.length;
    await work();
    return tap.requests
      .slice(from)
      .map(({ method, path, query }) => ({ method, url: path + decodeURIComponent(query) }))
      .filter(({ url }) => url.includes(keyOf("")) && !url.includes(".weir-tmp-"))
      .map(({ method, url }) => {
        if (!url.includes("list-type")) return method;
        return url.includes("delimiter") ? "page" : "probe";
      });
  }
  const assertMissing = (name: string) => assert.rejects(resolve(name), { code: "NotFound" });

  it("lists a directory only once several of its names are in use", async () => {
    await mount(["d/e/a", "d/e/b", "d/e/c", "d/e/f", "d/sibling/a"]);
    await resolve("d");
    assert.deepEqual(await costOf(() => resolve("d/e")), ["probe"]);
    assert.deepEqual(await costOf(() => assertMissing("d/e/no")), ["probe"]);
    assert.deepEqual(await costOf(() => assertMissing("d/e/no")), []);
    assert.deepEqual(await costOf(() => resolve("d/e/a")), ["probe", "HEAD"]);
    assert.deepEqual(await costOf(() => resolve("d/e/b")), ["page", "HEAD"]);
    assert.deepEqual(await costOf(() => assertMissing("d/e/other")), []);
    assert.equal((await resolve("d/sibling")).status.loaded, false);
  });

  it("costs one request per file once a level has shown only files", async () => {
    const names = Array.from({ length: 10 }, (_, i) => `d${i}/file`);
    await mount([...names, "marked/dir/file"]);
    await put("marked/dir", "");
    for (const name of names.slice(0, -1)) await resolve(name);
    await resolve("d9");
    assert.deepEqual(await costOf(() => resolve("d9/file")), ["HEAD"]);
    assert.equal((await resolve("marked/dir")).status.kind, "directory");
  });

  function resolveToRead(name: string, { offset = 0, masters = admin.masters } = {}) {
    const request = { path: `${root}/${name}`, consistency: "linearizable" } as const;
    const read = { forReading: true, willRead: { offset, length: 100 } };
    return masters.call(masterApi.resolve, { ...request, ...read }, limits);
  }

  it("fetches a new or a listed file with the request for its attributes", async () => {
    await put("d/new", "d/new", { "weir-mode": "640" });
    await mount(["d/listed", "d/tail"]);
    const parent = (await resolve("d")).status.inode;
    const read = (name: string, mode: number) =>
      costOf(async () => {
        assert.equal((await resolveToRead(name)).status.mode & 0o777, mode);
        assert.equal(await text(admin.readFile(`${root}/${name}`)), name);
      });
    assert.deepEqual(await read("d/new", 0o640), ["GET"]);
    await list(parent);
    assert.deepEqual(await read("d/listed", 0o644), ["GET"]);
    assert.deepEqual(await costOf(() => resolveToRead("d/tail", { offset: 2 ** 20 })), ["HEAD"]);
  });

  it("takes the S3 properties from that request too, unless the object has tags", async () => {
    const object = { Bucket, Body: Buffer.from("x"), ContentType: "a/b", Metadata: { by: "me" } };
    for (const name of ["d/new", "d/listed", "e/new", "d/tagged"]) {
      const Tagging = name === "d/tagged" ? "k=v" : undefined;
      await sdk.send(new library.PutObjectCommand({ ...object, Key: keyOf(name), Tagging }));
    }
    await mount([], hourMs);
    const parent = (await resolve("d")).status.inode;
    const asGateway = {
      forReading: true,
      withProperties: true,
      willRead: { offset: 0, length: 1 },
    };
    const headers = { "content-type": "a/b", "x-amz-meta-by": "me" };
    const get = (name: string, tags = {}) =>
      costOf(async () => {
        const request = { path: `${root}/${name}`, consistency: "linearizable" } as const;
        const found = await admin.masters.call(
          masterApi.resolve,
          { ...request, ...asGateway },
          limits,
        );
        assert.deepEqual(structuredClone(found.properties), {
          headers,
          tags,
          digest: undefined,
          storageClass: undefined,
        });
      });
    assert.deepEqual(await get("d/new"), ["GET"]);
    assert.deepEqual(await get("d/new"), []);
    assert.deepEqual((await get("e/new")).sort(), ["GET", "probe"]);
    await list(parent);
    assert.deepEqual(await get("d/listed"), ["GET"]);
    await get("d/tagged", { k: "v" });
  });

  it("describes large, empty, encoded, unreadable and missing objects to a reader", async () => {
    await Promise.all([put("large/f", "ab".repeat(200_000)), put("empty/f", "")]);
    const encoded = {
      Key: keyOf("encoded/f"),
      Body: Buffer.alloc(300_000),
      ContentEncoding: "gzip",
    };
    await sdk.send(new library.PutObjectCommand({ Bucket, ...encoded }));
    await mount(["archived/f", "tree/f/below"]);
    const refusal = { status: 403, code: "InvalidObjectState" };
    tap.beforeCall = ({ method, path }) =>
      Promise.resolve(method === "GET" && path.endsWith("archived/f") ? refusal : true);
    const sizeOf = async (name: string) => (await resolveToRead(`${name}/f`)).status.size;
    const sizes = await pMap(["large", "empty", "encoded", "archived"], sizeOf).finally(
      () => (tap.beforeCall = () => Promise.resolve(true)),
    );
    assert.deepEqual(sizes, [400_000, 0, 300_000, 10]);
    assert.equal(await text(admin.readFile(`${root}/large/f`)), "ab".repeat(200_000));
    assert.equal((await resolveToRead("tree/f")).status.kind, "directory");
    await assert.rejects(resolveToRead("large/no"), { code: "NotFound" });
  });

  it("asks for all names of a path at once, and only once", async () => {
    await mount(["a/b/c/file", "other"]);
    await resolve("other");
    let arrived = 0;
    tap.beforeCall = async () => {
      arrived++;
      await eventually("all requests", () => arrived >= 4);
      return true;
    };
    const cost = await costOf(() => pMap([1, 2, 3], () => resolveToRead("a/b/c/file"))).finally(
      () => (tap.beforeCall = () => Promise.resolve(true)),
    );
    assert.deepEqual(cost.sort(), ["GET", "probe", "probe", "probe"]);
  });

  it("refuses a reader by the rights that it finds, and loads nothing behind them", async () => {
    await put("a/private/", "", { "weir-mode": "700" });
    await put("b/secret", "secret", { "weir-mode": "600" });
    await mount(["a/private/file"]);
    const masters = admin.masters.as(user);
    for (const name of ["a/private/file", "b/secret"])
      await assert.rejects(resolveToRead(name, { masters }), { code: "PermissionDenied" });
    assert.deepEqual(await costOf(() => resolve("a/private/file")), ["probe", "HEAD"]);
  });

  /** Mounts both `last/a` and `last/a/b`, after enough files that the next lookup expects one. */
  async function mountTwins(more = {}): Promise<void> {
    const names = Array.from({ length: 9 }, (_, i) => `d${i}/file`);
    await mount([...names, "last/a", "last/a/b"], -1, more);
    for (const name of names) await resolve(name);
  }

  for (const path of ["last/a/b", "last/a/"]) {
    it(`expects no file where the path continues, as in ${path}`, async () => {
      await mountTwins();
      await resolve(path);
      assert.equal((await resolve("last/a")).status.kind, "directory");
    });

    it(`finds ${path} after a lookup has shown only the file`, async () => {
      await mountTwins();
      assert.equal((await resolve("last/a")).status.kind, "file");
      await resolve(path);
      assert.equal((await resolve("last/a")).status.kind, "directory");
    });
  }

  it("does not let a file hide a directory in a data set", async () => {
    await mountTwins({ immutable: true });
    const { status, parent } = await resolve("last/a");
    assert.equal(status.kind, "directory");
    const { entries } = await list(parent!, undefined, { limit: 10 });
    const kinds = entries.map((entry) => `${entry.name} ${entry.status.kind}`);
    assert.deepEqual(kinds, ["a directory"]);
  });

  it("finds a directory behind an object of its name and many siblings", async () => {
    await mount(["a", "a/b", ...Array.from({ length: 12 }, (_, i) => `a-${i}`)]);
    assert.equal(await text(admin.readFile(`${root}/a/b`)), "a/b");
  });

  it("does not find Weir's hidden objects or impossible keys", async () => {
    const deep = Array<string>(4).fill("x".repeat(240)).join("/");
    await mount([".weir-tmp-unlinked/secret", "d/file", `${deep}/file`]);
    for (const name of [".weir-tmp-unlinked", "d/%S3%file", `${deep}/${"y".repeat(200)}`]) {
      await assertMissing(name);
    }
  });

  it("applies the rights of a marker, also after they have changed", async () => {
    await put("d/", "", { "weir-mode": "755" });
    await mount(["d/file"], 0);
    await resolve("d/file", admin.masters.as(user));
    const parent = (await resolve("d")).status.inode;
    await put("d/", "", { "weir-mode": "700" });
    const request = { parent, name: "file", consistency: "linearizable" } as const;
    await assert.rejects(admin.masters.as(user).call(masterApi.lookup, request, limits), {
      code: "PermissionDenied",
    });
  });

  it("applies the current rights of a marker at the first listing", async () => {
    await put("d/", "", { "weir-mode": "755" });
    await mount(["d/file"]);
    const { inode } = (await resolve("d")).status;
    await put("d/", "", { "weir-mode": "700" });
    const refused = () => assert.rejects(list(inode, user), { code: "PermissionDenied" });
    assert.deepEqual(await costOf(refused), ["page", "HEAD"]);
  });

  it("revalidates a listed subdirectory and learns its rights with the same request", async () => {
    await put("top/private/", "", { "weir-mode": "700" });
    const many = Array.from({ length: 1000 }, (_, i) => `top/z${i}`);
    await mount(["top/open/file", ...many], 0);
    const parent = (await resolve("top")).status.inode;
    await list(parent);
    const lookUp = (name: string) =>
      admin.masters.call(masterApi.lookup, { parent, name, consistency: "linearizable" }, limits);
    await sleep(pastIntervalMs);
    const below = () => tap.requests.filter(({ query }) => query.includes("open")).length;
    await lookUp("open");
    assert.equal(below(), 1);
    assert.equal((await resolve("top/private")).status.mode & 0o777, 0o700);
  });

  it("revalidates a small directory with one request", async () => {
    await mount(["d/a", "d/b"], 0);
    const parent = (await resolve("d/a")).parent!;
    await list(parent);
    const request = { parent, name: "a", consistency: "linearizable" } as const;
    const lookUp = () => admin.masters.call(masterApi.lookup, request, limits);
    await sleep(pastIntervalMs);
    assert.deepEqual(await costOf(lookUp), ["page"]);
  });

  it("does not give a replaced object's rights to its successor", async () => {
    await mount(["d/file"]);
    const parent = (await resolve("d")).status.inode;
    await list(parent);
    tap.afterCall = async ({ method }) => {
      if (method !== "HEAD") return;
      tap.afterCall = () => Promise.resolve();
      await put("d/file", "secret", { "weir-mode": "600" });
      await admin.masters.call(masterApi.syncName, { parent, name: "file" }, limits);
    };
    const { status } = await resolve("d/file");
    assert.deepEqual([status.size, status.mode & 0o777], [6, 0o600]);
  });

  it("does not show a marker as a file", async () => {
    await put("d/", "");
    await mount(["d/file"]);
    const parent = (await resolve("d")).status.inode;
    await admin.masters.call(masterApi.syncName, { parent, name: "%S3%%" }, limits);
    await assertMissing("d/%S3%%");
  });

  it("finds a directory behind empty pages, which a versioned bucket can send", async () => {
    await mount(["d/file"]);
    const more = "<IsTruncated>true</IsTruncated><NextContinuationToken>1</NextContinuationToken>";
    const key = `<Contents><Key>${keyOf("d/file")}</Key><Size>6</Size></Contents>`;
    tap.beforeCall = ({ query }) => {
      const asked = new URLSearchParams(query);
      const page = { status: 200, code: "", root: "ListBucketResult" };
      if (asked.get("prefix")?.startsWith(keyOf("d")) !== true) return Promise.resolve(true);
      return Promise.resolve({ ...page, more: asked.has("continuation-token") ? key : more });
    };
    const found = await resolve("d").finally(() => (tap.beforeCall = () => Promise.resolve(true)));
    assert.equal(found.status.kind, "directory");
  });

  it("notices outside changes in a directory that was never listed", async () => {
    await mount(["d/changed", "d/deleted"], 0);
    await resolve("d/changed");
    await assertMissing("d/new");
    await Promise.all([put("d/changed", "12"), put("d/new")]);
    assert.equal((await resolve("d/changed")).status.size, 2);
    await resolve("d/new");
    await sdk.send(new library.DeleteObjectCommand({ Bucket, Key: keyOf("d/changed") }));
    await assertMissing("d/changed");
    assert.equal((await resolve("d")).status.loaded, false);
  });

  it("shows an mtime that another program has changed in the metadata alone", async () => {
    await mount([], 0);
    for (const sec of [1000, 2000]) {
      await sleep(2020 - (Date.now() % 1000));
      await put("f", "same", toMetadata({ mtime: { sec, nsec: 0 } }, "file"));
      await sleep(pastIntervalMs);
      assert.equal((await resolve("f")).status.mtime.sec, sec);
    }
  });

  it("lets an emptied prefix be pruned although it was never listed", async () => {
    await mount(["a/b/file", "other"]);
    const { status, parent } = await resolve("a/b/file");
    await admin.inodes.prune({ parent: parent!, name: "file" }, status);
    await assertMissing("a");
  });

  it("is not needed to read a renamed file, while its directory waits to be renamed", async () => {
    await mount(["d/f"], hourMs);
    const drained = () =>
      eventually("write-back", async () => (await admin.writeback.count()) === 0, 60_000);
    const handle = await admin.open(`${root}/d/f`);
    await admin.rename(`${root}/d/f`, `${root}/d/g`);
    await drained();
    let resume!: (passes: true) => void;
    const held = new Promise<true>((resolve) => (resume = resolve));
    tap.beforeCall = ({ method }) => (method === "PUT" ? held : Promise.resolve(true));
    try {
      await admin.rename(`${root}/d`, `${root}/e`);
      assert.equal(Buffer.from(await handle.read(0, 10)).toString(), "d/f");
    } finally {
      resume(true);
      await handle.close();
      await drained();
    }
  });

  it("is not turned into a listing by a lease request, and renews a lease as it is", async () => {
    await mount(["d/file"]);
    const holder = (await TestSession.open(admin.masters)).id;
    const { inode } = (await resolve("d")).status;
    const lease = (more: object) => list(inode, undefined, { holder, lease: "shared", ...more });
    assert.deepEqual(await costOf(() => lease({ ifCached: true })), []);
    const { id } = (await lease({})).lease!;
    assert.equal((await lease({ ifCached: true, renews: id })).lease!.id, id);
    assert.ok((await lease({})).lease!.id > id);
  });

  describe("of an expired path", () => {
    const intervalMs = 2000;
    const path = "a/b/c/file";

    /** Returns the requests of `work`. None gets a response until `count` have been sent. */
    async function concurrentCost(count: number, work: () => Promise<unknown>): Promise<string[]> {
      await admin.policies.set(root, { syncIntervalMs: intervalMs });
      await sleep(intervalMs + pastIntervalMs);
      let sent = 0;
      const all = eventually(`${count} concurrent requests`, () => sent >= count);
      tap.afterCall = async ({ path: key, query }) => {
        const url = key + decodeURIComponent(query);
        if (url.includes(keyOf("a")) && !url.includes(".weir-tmp-")) sent++;
        await all.catch(() => undefined);
      };
      const [cost] = await Promise.all([costOf(work), all]).finally(() => {
        tap.afterCall = () => Promise.resolve();
      });
      return cost;
    }

    it("checks all components at once, and applies their new rights", async () => {
      await mount([path]);
      await resolve(path, admin.masters.as(user));
      await put("a/b/", "", { "weir-mode": "700" });
      const cost = await concurrentCost(4, () =>
        assert.rejects(resolve(path, admin.masters.as(user)), { code: "PermissionDenied" }),
      );
      assert.equal(cost.filter((kind) => kind !== "HEAD").length, 4);
    });

    it("checks a name and its directory's marker at once", async () => {
      for (const marker of ["a/", "a/b/"]) await put(marker, "", { "weir-mode": "755" });
      await mount([]);
      const request = lookupOf((await resolve("a/b")).parent!, "b");
      const lookUp = () => admin.masters.call(masterApi.lookup, request, limits);
      assert.deepEqual(await concurrentCost(2, lookUp), ["HEAD", "HEAD"]);
      await sdk.send(new library.DeleteObjectCommand({ Bucket, Key: keyOf("a/b/") }));
      await admin.policies.set(root, { syncIntervalMs: 0 });
      await assert.rejects(lookUp(), { code: "NotFound" });
    });

    it("is spared by a listing for the names that the holder of a lease reports", async () => {
      await mount(Array.from({ length: 8 }, (_, i) => `a/${i}`));
      const { status, parent } = await resolve("a/0");
      const [holder, other] = [
        await TestSession.open(admin.masters),
        await TestSession.open(admin.masters),
      ];
      await list(parent!);
      await admin.policies.set(root, { syncIntervalMs: shortMs });
      await admin.masters.call(
        masterApi.leaseDirectory,
        { directory: parent!, holder: holder.id },
        limits,
      );
      await sleep(shortMs);
      const report = ({ id }: TestSession) =>
        admin.masters.call(
          masterApi.directoryLeases,
          { session: id, expiring: [status.inode] },
          limits,
        );
      const costOfReport = (session: TestSession) =>
        costOf(() => report(session).then(() => sleep(shortMs)));
      assert.deepEqual(await costOfReport(other), []);
      await eventually("a listing", async () => (await costOfReport(holder)).includes("page"));
    });

    it("checks the names that were used below a directory together with it", async () => {
      await mount([path]);
      await resolve(path);
      const parent = (await resolve("a")).parent!;
      await put(path, "12");
      await concurrentCost(4, () =>
        admin.masters.call(masterApi.lookup, lookupOf(parent, "a"), limits),
      );
      await admin.policies.set(root, { syncIntervalMs: -1 });
      assert.equal((await resolve(path)).status.size, 2);
    });
  });

  describe("in an expired tree", () => {
    const leaves = Array.from({ length: 12 }, (_, i) => `top/d${i}`);
    let inodes: Map<string, InodeId>;

    let intervalMs: number;
    let wasSlow: boolean;

    /** Defines a test that starts again with a longer interval if it fails after a slow `briefly`. */
    function itInTime(title: string, test: () => Promise<void>): void {
      it(title, async () => {
        for (intervalMs = 6000; ; intervalMs *= 2) {
          await mountTree();
          try {
            await test();
            return;
          } catch (error) {
            if (!wasSlow) throw error;
          }
        }
      }).timeout(600_000);
    }
    /** Runs work whose requests are predictable only if its own listings do not age meanwhile. */
    function briefly<T>(work: () => Promise<T>): Promise<T> {
      const endMs = performance.now() + intervalMs / 2;
      return work().finally(() => (wasSlow ||= performance.now() > endMs));
    }
    /** Sets the sync interval, and lets `ageMs` pass. */
    async function age(ageMs = intervalMs): Promise<void> {
      await admin.policies.set(root, { syncIntervalMs: intervalMs });
      await sleep(ageMs + pastIntervalMs);
    }
    async function walk(): Promise<void> {
      for (const inode of inodes.values()) await list(inode);
    }
    const pagesIn = (cost: string[]) => cost.filter((kind) => kind !== "HEAD");

    async function mountTree(): Promise<void> {
      root = `/set${mounts++}`;
      wasSlow = false;
      await pMap(leaves, (leaf) => put(`${leaf}/`, "", { "weir-mode": "755" }));
      await mount([...leaves.map((leaf) => `${leaf}/f`), "top/d11//odd", "top/d11/f/é"]);
      await admin.sync(root, { recursive: true });
      inodes = new Map();
      for (const path of ["top", ...leaves]) inodes.set(path, (await resolve(path)).status.inode);
    }

    itInTime("lists the tree once, reads only changed markers, and misses no change", async () => {
      inodes.set("top/own", (await admin.mkdir(`${root}/top/own`)).inode);
      await admin.writeFile(`${root}/top/own/f`, Buffer.from("own"));
      await eventually("write-back", async () => (await admin.writeback.count()) === 0);
      await age();
      assert.deepEqual(pagesIn(await costOf(() => briefly(walk))), ["page", "probe"]);
      await put("top/own/", "", { "weir-mode": "700" });
      await put("top/d1/new");
      await put("top/d2/f", "12");
      await sdk.send(new library.DeleteObjectCommand({ Bucket, Key: keyOf("top/d3/f") }));
      const Key = keyOf("top/d4/");
      const chmod = { Metadata: { "weir-mode": "700" }, MetadataDirective: "REPLACE" } as const;
      await sdk.send(
        new library.CopyObjectCommand({ Bucket, Key, CopySource: `${Bucket}/${Key}`, ...chmod }),
      );
      await age();
      const from = tap.requests.length;
      await briefly(walk);
      const named = tap.requests
        .slice(from)
        .flatMap(
          ({ path, query }) => /top\/(\w+)/.exec(path + decodeURIComponent(query))?.[1] ?? [],
        );
      assert.deepEqual([...new Set(named)].sort(), ["d1", "d2", "d3", "d4", "own"]);
      await resolve("top/d1/new");
      assert.equal((await resolve("top/d2/f")).status.size, 2);
      await assertMissing("top/d3/f");
      for (const path of ["top/d4", "top/own"])
        await assert.rejects(list(inodes.get(path)!, user), { code: "PermissionDenied" });
    });

    itInTime("does not read the markers again that a sync has read", async () => {
      // A marker is remembered only once its second is surely over.
      await sleep(5000);
      await admin.sync(root, { recursive: true });
      await age();
      const heads = (await costOf(() => briefly(walk))).filter((kind) => kind === "HEAD");
      assert.ok(heads.length <= 1, "only the mount's root is unknown");
      await admin.policies.set(root, { syncIntervalMs: 0 });
      const listLeaf = () => list(inodes.get("top/d0")!, user);
      assert.deepEqual(await costOf(listLeaf), ["page"]);
      await put("top/d0/", "", { "weir-mode": "700" });
      await assert.rejects(listLeaf(), { code: "PermissionDenied" });
    });

    itInTime("does not list the tree for one path", async () => {
      await age();
      const cost = await costOf(() => briefly(() => resolve("top/d0/f")));
      assert.deepEqual(pagesIn(cost), ["page", "page", "page"]);
    });

    itInTime("is spared by a listing for leased directories in use, and only then", async () => {
      const holder = await TestSession.open(admin.masters);
      const expiring = [...inodes.values()].slice(1, 3);
      await briefly(async () => {
        await admin.sync(root, { recursive: true });
        await age(0);
        for (const inode of expiring)
          await list(inode, undefined, { holder: holder.id, lease: "shared" });
      });
      assert.deepEqual(await costOf(() => sleep(0.7 * intervalMs)), []);
      const ageOf = async (path: string) =>
        (await admin.masters.call(masterApi.syncInterval, { directory: inodes.get(path)! }, limits))
          .ageMs!;
      const cost = await costOf(async () => {
        const startMs = performance.now();
        await admin.masters.call(
          masterApi.directoryLeases,
          { session: holder.id, expiring },
          limits,
        );
        await eventually(
          "a refresh",
          async () => (await ageOf("top/d9")) <= performance.now() - startMs + 100,
        );
      });
      assert.deepEqual(pagesIn(cost), ["probe"]);
    });
  });

  async function leaderPlace(): Promise<number> {
    const all = admin.masters.each.map((master) =>
      master.call(masterApi.status, { exact: undefined }, limits),
    );
    return (await Promise.all(all)).findIndex(({ role }) => role === "leader");
  }

  const lookupOf = (parent: InodeId, name: string) =>
    ({ parent, name, consistency: "linearizable" }) as const;

  it("is answered by a follower only until the listing is due, even if the log is idle", async () => {
    const follower = admin.masters.each[((await leaderPlace()) + 1) % 3]!;
    const listed = async (intervalMs: number) => {
      root = `/set${mounts++}`;
      await mount(["d/file"], intervalMs);
      const parent = (await resolve("d/file")).parent!;
      await list(parent);
      return () => follower.call(masterApi.lookup, lookupOf(parent, "file"), limits);
    };
    const lookUpFresh = await listed(hourMs);
    const lookUpDue = await listed(shortMs);
    await lookUpFresh();
    await sleep(shortMs + pastIntervalMs);
    await assert.rejects(lookUpDue(), { code: "NotLeader" });
  });

  it("is checked again after a failover, without listing what is fresh or hardly used", async () => {
    const lookUp = (parent: InodeId, name: string) =>
      admin.masters.call(masterApi.lookup, lookupOf(parent, name), limits);
    await mount(["due/file", "single/file"], shortMs);
    const single = (await resolve("single/file")).parent!;
    await assertMissing("single/new");
    const due = (await resolve("due/file")).parent!;
    await list(due);
    await sleep(shortMs + pastIntervalMs);
    await list(due);
    await Promise.all([put("due/new"), put("single/new"), put("single/file", "12")]);
    const dueRoot = root;
    root = `/set${mounts++}`;
    await mount(["fresh/file"], hourMs);
    const fresh = (await resolve("fresh/file")).parent!;
    await list(fresh);

    await cluster.masters[await leaderPlace()]!.kill();
    assert.deepEqual(await costOf(() => list(fresh)), []);
    root = dueRoot;
    await eventually("the new file", () => lookUp(due, "new").catch(undefinedOn("NotFound")));
    const cost = await costOf(async () => {
      await lookUp(single, "new");
      assert.equal((await lookUp(single, "file")).status.size, 2);
    });
    assert.ok(!cost.includes("page"), cost.join());
  });
});
