/** The requests that write-back sends for common operations. */
import assert from "node:assert/strict";
import type { WritebackOpId } from "../../../src/lib/ids.ts";
import type { UfsAction } from "../../../src/rpc/protocol/worker/ufs-actions.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";
import { chunksOf } from "../../contract/ufs.ts";
import { startMinio } from "../../support/servers/minio.ts";
import { S3Tap } from "../../support/servers/s3-tap.ts";
import {
  baseOf,
  chmod,
  describeRequests,
  mtime,
  performOn,
  rename,
  rights,
  upload,
} from "./support/requests.ts";
import { s3Store } from "./support/s3-store.ts";
import { type TestBucket, useStore } from "./support/store.ts";

const mkdir = (path: string) => ({ kind: "mkdir", path, rights }) as const;

describe("Requests of write-back to MinIO", function () {
  this.timeout(60_000);
  const store = useStore(async () => s3Store(await startMinio()));
  let bucket: TestBucket;
  let tap: S3Tap;
  let ufs: UnderFileSystem;
  beforeEach(async () => {
    bucket = await store().createBucket();
    tap = await S3Tap.start(bucket.origin);
    ufs = await openUfs({ ...bucket.target(tap.endpoint), readOnly: false });
  });
  afterEach(() => Promise.all([ufs.close(), tap.close()]));

  const perform = (action: UfsAction) => performOn(ufs, action);
  /** Returns the methods sent since the last call, without the search for abandoned uploads. */
  const takeMethods = () =>
    tap.requests
      .splice(0)
      .flatMap(({ method, query }) => (query.includes("-uploads") ? [] : method))
      .join(" ");
  async function methodsOf(action: UfsAction): Promise<string> {
    takeMethods();
    await perform(action);
    return takeMethods();
  }

  async function assertSparesOthers(): Promise<void> {
    await bucket.put("taken", "theirs");
    await ufs.mkdir("private", { mode: 0o700, uid: 8, gid: 8 });
    await bucket.put("prefix/f", "theirs");
    const exclusive = { ...mkdir("prefix"), isExclusive: true };
    for (const action of [upload("taken"), mkdir("private"), exclusive])
      assert.equal((await perform(action)).obstacle?.reason, "occupied");
    assert.equal(String(await bucket.get("taken")), "theirs");
    assert.equal((await ufs.stat("private"))?.uid, 8);
  }

  it("stores a new file or directory with one request, after one probe", async () => {
    await perform(mkdir("first"));
    assert.equal(await methodsOf(mkdir("d")), "PUT");
    assert.equal(await methodsOf(upload("d/f")), "PUT");
    assert.deepEqual(await bucket.keys(), ["d/", "d/f", "first/"]);
    await assertSparesOthers();
  });

  for (const status of [200, 403, 412, 501]) {
    it(`compares once beforehand if each request of the probe gets ${status}`, async () => {
      tap.beforeCall = async ({ path }) =>
        !/\.weir-tmp-[0-9a-f]{16}$/.test(path) || {
          status,
          code: "",
          body: "",
          headers: { server: "MinIO", etag: '"abc"' },
        };
      await perform(upload("first"));
      assert.equal(await methodsOf(upload("f")), "HEAD PUT");
      await assertSparesOthers();
      assert.ok(!tap.takeChanges().some((change) => change.endsWith("/taken")));
    });
  }

  it("reports a conflict with an object that it may not read", async () => {
    await bucket.put("f", "theirs");
    tap.beforeCall = async ({ method }) => method !== "HEAD" || { status: 403, code: "" };
    assert.equal((await perform(upload("f"))).obstacle?.reason, "occupied");
  });

  it("reports a conflict with a directory whose marker it may not write", async () => {
    await ufs.mkdir("d", { mode: 0o700, uid: 8, gid: 8 });
    tap.beforeCall = async ({ method, path }) =>
      method !== "PUT" || !path.endsWith("/d/") || { status: 403, code: "AccessDenied" };
    assert.equal((await perform(mkdir("d"))).obstacle?.reason, "occupied");
  });

  it("overwrites with two requests, but not an object that arrives between them", async () => {
    const { stored } = await perform(upload("f"));
    assert.equal(await methodsOf(upload("f", stored)), "HEAD PUT");
    tap.beforeCall = async ({ method }) => {
      if (method === "PUT") await bucket.put("f", "theirs");
      return true;
    };
    assert.equal((await perform(upload("f", stored))).obstacle?.reason, "occupied");
    assert.equal(String(await bucket.get("f")), "theirs");
  });

  describeRequests(store, { create: 1, overwrite: 2, chmod: 2, rename: 5 });

  it("does not change the mode of an object that arrives just before the copy", async () => {
    const { stored } = await perform(upload("f"));
    tap.beforeCall = async ({ method }) => {
      if (method === "PUT") await bucket.put("f", "theirs");
      return true;
    };
    assert.equal((await perform(chmod("f", stored))).skipped, true);
    assert.equal((await ufs.stat("f"))?.hasDefaultRights, true);
  });

  it("does not compare a rename's target if the server enforces the conditions of copies", async () => {
    // AWS does, but MinIO does not.
    tap.beforeCall = async ({ path, copiedFrom, headers }) => {
      if (copiedFrom === undefined || headers["if-none-match"] !== "*") return true;
      const isTaken = (await bucket.keys()).some((key) => path.endsWith(`/${key}`));
      return !isTaken || { status: 412, code: "PreconditionFailed" };
    };
    const { stored } = await perform(upload("f"));
    await bucket.put("taken", "theirs");
    assert.equal((await perform(rename("f", "taken", stored))).obstacle?.reason, "occupied");
    assert.equal(await methodsOf(rename("f", "g", stored)), "HEAD PUT HEAD DELETE");
    assert.deepEqual(await bucket.keys(), ["g", "taken"]);
  });

  for (const mayDelete of [true, false]) {
    it(`leaves no ${mayDelete ? "version" : "visible object"} of its probes in a versioned bucket`, async () => {
      const { client } = store();
      const Bucket = bucket.target().uri.slice("s3://".length);
      await client.putBucketVersioning({ Bucket, VersioningConfiguration: { Status: "Enabled" } });
      tap.beforeCall = async ({ query }) =>
        mayDelete || !query.includes("versionId") || { status: 403, code: "AccessDenied" };
      await perform(rename("f", "g", (await perform(upload("f"))).stored));
      assert.deepEqual(await bucket.keys(), ["g"]);
      const left = await client.listObjectVersions({ Bucket, Prefix: ".weir" });
      assert.equal((left.Versions ?? left.DeleteMarkers) === undefined, mayDelete);
    });
  }

  it("deletes its uploads in one batch if their times follow the Date, as on AWS", async () => {
    const files = [];
    for (const [op, path] of ["f", "g"].entries()) {
      await bucket.put(path, "ours");
      const direct = await openUfs({ ...bucket.target(), readOnly: true });
      const { fingerprint: etag, writtenSec } = (await direct
        .stat(path)
        .finally(() => direct.close()))!;
      const date = new Date(1000 * (writtenSec! - 1)).toUTCString();
      const headers = { server: "AmazonS3", date, etag };
      tap.beforeCall = async ({ method }) =>
        method === "GET" || { status: method === "PUT" ? 200 : 404, code: "", body: "", headers };
      files.push({
        op: op as WritebackOpId,
        path,
        unlinked: undefined,
        base: baseOf((await perform(upload(path))).stored),
      });
    }
    tap.beforeCall = async () => true;
    assert.equal(await methodsOf({ kind: "deleteFiles", files }), "GET GET POST");
    assert.deepEqual(await bucket.keys(), []);
  });

  it("changes a directory's attributes with three requests", async () => {
    await perform(mkdir("d"));
    const change = {
      kind: "setAttributes",
      path: "d",
      rights: { ...rights, mode: 0o700 },
      mtime,
    } as const;
    assert.equal(await methodsOf({ ...change, base: undefined }), "HEAD HEAD PUT");
    const stat = await ufs.stat("d");
    assert.deepEqual([stat?.mode, stat?.mtime], [0o700, mtime]);
  });

  it("deletes the files of many directories, and their previous versions, with three requests", async () => {
    const files = [];
    for (const path of ["a/#f", "a/g", "b/f", "c/d/f"]) {
      const keeps = await ufs.write(path, chunksOf("1"), { size: 1 });
      files.push({ path, fingerprint: await ufs.write(path, chunksOf("2"), { size: 1, keeps }) });
    }
    takeMethods();
    await ufs.deleteFiles(files, {});
    assert.equal(takeMethods(), "GET GET POST");
    assert.deepEqual(await bucket.keys(), []);
  });

  it("deletes empty directories with two requests, and keeps the markers of others", async () => {
    const paths = ["a", "a-1", "b/c", "full", "theirs"];
    for (const path of paths) await ufs.mkdir(path);
    await bucket.put("full/f", "x");
    const all = [...paths, "unmarked"].map((path) => ({ path, keepsMarker: path > "t" }));
    takeMethods();
    assert.deepEqual(await ufs.deleteDirectories!(all, {}), ["a", "a-1", "b/c", "unmarked"]);
    assert.equal(takeMethods(), "GET POST");
    assert.deepEqual(await bucket.keys(), ["full/", "full/f", "theirs/"]);
  });

  for (const paths of [
    ["d/.cache", "d/.venv"],
    ["..a", "..b"],
    ["d/.0", "d/a"],
    ["d/0", "d/1"],
  ]) {
    it(`deletes the empty directories ${paths.join(" and ")}`, async () => {
      for (const path of paths) await ufs.mkdir(path);
      const all = paths.map((path) => ({ path }));
      assert.deepEqual(await ufs.deleteDirectories!(all, {}), paths);
      assert.deepEqual(await bucket.keys(), []);
    });
  }

  it("recognizes a repeated upload that has a client's headers", async () => {
    const properties = { headers: { "content-type": "a/b" }, tags: {} };
    const action = { ...upload("f"), properties };
    await perform(action);
    assert.equal((await perform(action)).obstacle, undefined);
    const other = { ...action, mtime: { sec: 9, nsec: 9 } };
    assert.equal((await perform(other)).obstacle?.reason, "occupied");
  });

  it("does not take a directory for empty because its marker ends a page", async () => {
    for (const path of ["a", "c", "d"]) await ufs.mkdir(path);
    const between = Array.from({ length: 204 }, (_, i) => `b/${i}`);
    for (const key of [...between, "c/f"]) await bucket.put(key, "x");
    const all = ["a", "c", "d"].map((path) => ({ path }));
    assert.deepEqual(await ufs.deleteDirectories!(all, {}), ["a", "d"]);
  });

  it("keeps the tags of an object that it overwrites and renames", async () => {
    const clientProperties = { headers: undefined, tags: { color: "red" } };
    await ufs.write("f", chunksOf("1"), { size: 1, clientProperties });
    await ufs.write("f", chunksOf("2"), { size: 1 });
    await ufs.rename("f", "g", { of: "file" });
    assert.deepEqual((await ufs.clientPropertiesOf!("g", "file"))?.properties.tags, {
      color: "red",
    });
  });
});
