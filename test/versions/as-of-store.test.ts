/** Compares the UFS of an as-of mount with what a versioned bucket held at that time. */
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { text } from "node:stream/consumers";
import fc from "fast-check";
import pMap from "p-map";
import { pagesOf } from "../../src/lib/collections/pages.ts";
import { openUfs } from "../../src/ufs/open.ts";
import { joinPath, latin1Of } from "../../src/ufs/paths.ts";
import type { UnderFileSystem } from "../../src/ufs/types.ts";
import type { OwnS3Server } from "../support/servers/s3-server.ts";
import { S3Tap } from "../support/servers/s3-tap.ts";
import { instant, newBucket, servers, type TestBucket } from "./versioned-bucket.ts";

const range = (length: number) => Array.from({ length }, (_, i) => i);
const read = (ufs: UnderFileSystem, path: string, fingerprint?: string) =>
  text(ufs.read(path, { offset: 0, length: 100, fingerprint }));

async function list(ufs: UnderFileSystem, path = "", limit = 1000) {
  const entries = [];
  const fetch = (after?: string) => ufs.list(path, { after, limit });
  for await (const page of pagesOf(fetch, ({ last, after }) => (last ? undefined : after)))
    entries.push(...page.entries);
  return entries;
}

const namesIn = async (ufs: UnderFileSystem, path = "") =>
  (await list(ufs, path)).map(({ name }) => name);

/** Returns `PATH=CONTENT` for each file and `PATH/` for each directory. */
async function walk(ufs: UnderFileSystem, limit: number, top = ""): Promise<string[]> {
  const found: string[] = [];
  for (const { name, kind, fingerprint } of await list(ufs, top, limit)) {
    const path = joinPath(top, name);
    if (kind === "directory") found.push(`${path}/`, ...(await walk(ufs, limit, path)));
    else found.push(`${path}=${await read(ufs, path, fingerprint)}`);
  }
  return found;
}

const ancestorsOf = (path: string) => [...path.matchAll(/\//g)].map((m) => path.slice(0, m.index));

/** Names that sort around a directory's slash, need encoding, or are special to a server. */
const keys = [
  ...["a", "a-b", "a.b/c", "d/x", "d/x y+z%41", "d/e/f", "d/e/g", "d-1", "d.d/h", "d0"],
  ...["_u/_v", "é <&>/😀", "é <&>/\uffee", "p[q]", "z/z/z/z"],
];
const change = fc.record({
  key: fc.constantFrom(...keys),
  /** 0 deletes the object. */
  writes: fc.constantFrom(0, 0, 0, 1, 1, 1, 2, 20),
});
const history = fc.array(fc.array(change, { minLength: 2, maxLength: 8 }), {
  minLength: 3,
  maxLength: 5,
});

for (const [server, start] of Object.entries(servers)) {
  describe(`The past of a bucket on ${server}`, function () {
    this.timeout(180_000);
    let running: OwnS3Server;
    let tap: S3Tap;
    const opened: UnderFileSystem[] = [];

    async function open(bucket: TestBucket, time: Date, more: object = {}, prefix = "") {
      const options = { ...bucket.options, endpoint: tap.endpoint, asOf: time.toISOString() };
      const target = { uri: bucket.uri + prefix, readOnly: true, options, ...more };
      opened.push(await openUfs(target));
      return opened.at(-1)!;
    }

    /** Returns the kinds of the requests that `work` sends. */
    async function requestsOf(work: () => Promise<unknown>): Promise<string[]> {
      tap.requests.length = 0;
      await work();
      return tap.requests.map(({ method, query }) => (/versions/.test(query) ? "LIST" : method));
    }

    before(async () => {
      running = await start();
      tap = await S3Tap.start(running.endpoint);
    });

    afterEach(async () => {
      tap.beforeCall = async () => true;
      await Promise.all(opened.splice(0).map((ufs) => ufs.close()));
    });

    after(async () => {
      await tap.close();
      await running.close();
    });

    it("equals each recorded state after random writes and deletes, across pages", async () => {
      const bucket = await newBucket(running);
      const property = fc.asyncProperty(
        history,
        fc.constantFrom(1, 2, 1000),
        async (steps, limit) => {
          const root = randomUUID();
          const live = new Map<string, string>();
          const states = [{ time: await instant(), objects: new Map(live) }];
          let count = 0;
          for (const step of steps) {
            for (const { key, writes } of step) {
              live.delete(key);
              if (writes === 0) await bucket.remove(`${root}/${key}`);
              for (let i = 0; i < writes; i++) {
                live.set(key, `content ${count++}`);
                await bucket.put(`${root}/${key}`, live.get(key)!);
              }
            }
            states.push({ time: await instant(), objects: new Map(live) });
          }
          for (const { time, objects } of states) {
            const fresh = () => open(bucket, time, {}, `/${root}`);
            const directories = new Set([...objects.keys()].flatMap(ancestorsOf));
            const expected = [
              ...[...objects].map(([key, content]) => latin1Of(`${key}=${content}`)),
              ...[...directories].map((path) => latin1Of(`${path}/`)),
            ].sort();
            assert.deepEqual((await walk(await fresh(), limit)).sort(), expected);

            const tree = await (await fresh()).listTree!("", {
              directories: undefined,
              maxPages: 99,
            });
            const paths = tree!.flatMap(({ path, entries }) =>
              entries.map(({ name }) => joinPath(path, name)),
            );
            assert.deepEqual(
              paths.sort(),
              [...objects.keys(), ...directories].map(latin1Of).sort(),
            );

            const ufs = await fresh();
            const hints = [undefined, "unknown", "likelyFile", "known"] as const;
            await pMap(new Set([...keys, ...keys.flatMap(ancestorsOf)]), async (key, index) => {
              const stat = await ufs.stat(latin1Of(key), hints[(index + count) % hints.length]);
              const found =
                stat?.kind === "file" ? read(ufs, latin1Of(key), stat.fingerprint) : stat?.kind;
              assert.equal(await found, directories.has(key) ? "directory" : objects.get(key), key);
            });
          }
          assert.deepEqual(tap.takeChanges(), []);
        },
      );
      await fc.assert(property, { numRuns: 6, endOnFailure: true });
    });

    it("reaches past a full page of keys, and of later versions of one key", async () => {
      const bucket = await newBucket(running);
      const names = range(1010).map((i) => `k${String(i).padStart(4, "0")}`);
      const concurrency = 4;
      await bucket.put("hot", "first");
      const before = await instant();
      await pMap(names, (name) => bucket.put(`many/${name}`, name), { concurrency });
      const between = await instant();
      await pMap(range(1010), () => bucket.put("hot", "later"), { concurrency });
      await bucket.put("hot", "last");
      await bucket.put("hot2", "next");

      assert.deepEqual(await walk(await open(bucket, before), 1000), ["hot=first"]);
      assert.deepEqual(await namesIn(await open(bucket, between), "many"), names);
      assert.equal(await read(await open(bucket, between), "hot"), "first");
      const now = await open(bucket, await instant());
      assert.deepEqual(await namesIn(now), ["hot", "hot2", "many"]);
      assert.equal(await read(now, "hot"), "last");

      // A long scan must extend the caller's timeout, and is not repeated.
      const early = await open(bucket, before);
      let steps = 0;
      const stat = () => early.stat("many", "directory", undefined, { onProgress: () => steps++ });
      assert.equal(await stat(), undefined);
      assert.ok(steps >= 3, `${steps} steps`);
      assert.deepEqual(await requestsOf(stat), ["LIST"]);
    });

    it("takes one request for a page, for each subdirectory, for a stat and for a read", async () => {
      const bucket = await newBucket(running);
      for (const key of ["a", "b", "c", "d/x", "e/x"]) await bucket.put(key, "old");
      const time = await instant();
      await bucket.put("a", "new");
      const ufs = await open(bucket, time);
      assert.deepEqual(await requestsOf(() => list(ufs)), ["LIST", "LIST", "LIST"]);
      assert.deepEqual(await requestsOf(() => ufs.stat("a", "file")), ["HEAD"]);
      const { fingerprint } = (await ufs.stat("a"))!;
      const [reader, other] = [await open(bucket, time), await open(bucket, time)];
      assert.deepEqual(await requestsOf(() => read(reader, "a", fingerprint)), ["GET"]);
      assert.deepEqual(await requestsOf(() => other.stat("a", "file")), ["LIST", "HEAD"]);
    });

    it("follows the server's order of a version and a delete marker with one time", async () => {
      const bucket = await newBucket(running);
      const entry = (tag: string, key: string) =>
        `<${tag}><Key>${key}</Key><VersionId>${tag}</VersionId><ETag>"1"</ETag><Size>1</Size>` +
        `<LastModified>2026-01-01T00:00:00.000Z</LastModified></${tag}>`;
      // Only AWS has times in whole seconds, so this is its response.
      const body =
        `<ListVersionsResult>${entry("DeleteMarker", "deleted")}${entry("Version", "deleted")}` +
        `${entry("Version", "rewritten")}${entry("DeleteMarker", "rewritten")}</ListVersionsResult>`;
      tap.beforeCall = async () => ({ status: 200, code: "", body });
      assert.deepEqual(await namesIn(await open(bucket, new Date("2026-01-01"))), ["rewritten"]);
    });

    it("has the objects from before versioning, with the attributes and tags of the time", async () => {
      const bucket = await newBucket(running, { isVersioned: false });
      const object = { Bucket: bucket.name, Key: "a" };
      const Metadata = { "weir-mode": "600", "weir-uid": "7" };
      await bucket.s3.putObject({ ...object, Body: "old", Metadata, Tagging: "t=old" });
      await bucket.put("empty/", "", { "weir-mode": "750" });
      await bucket.put(".weir-tmp-unlinked/5", "hidden");
      await bucket.put("only/.weir-tmp-upload", "hidden");
      await bucket.setVersioning("Enabled");
      const time = await instant();
      await bucket.s3.putObject({ ...object, Body: "new", Tagging: "t=new" });
      await bucket.put("later/", "");

      const ufs = await open(bucket, time);
      assert.deepEqual(await walk(ufs, 1000), ["a=old", "empty/"]);
      const { mode, uid } = (await ufs.stat("a"))!;
      assert.deepEqual([mode, uid, (await ufs.stat("empty"))?.mode], [0o600, 7, 0o750]);
      assert.notEqual((await ufs.clientPropertiesOf!("a", "file"))?.properties.tags["t"], "new");
      await assert.rejects(read(ufs, ".weir-tmp-unlinked/5"), { code: "NotFound" });
    });

    it("closes a directory whose marker of the time may be lost, and no other", async () => {
      const bucket = await newBucket(running);
      const marker = await bucket.put("expired/", "", { "weir-mode": "700" });
      await bucket.put("deleted/", "", { "weir-mode": "710" });
      await bucket.put("deleted/.weir-tmp-upload", "hidden");
      const many = ["deleted", "thinned"].flatMap((top) => range(6).map((i) => `${top}/${i}`));
      for (const key of [...many, "expired/a", "thinned/z"]) await bucket.put(key, "old");
      const time = await instant();
      await bucket.put("expired/", "", { "weir-mode": "755" });
      if (server !== "MinIO") await bucket.remove("expired/", marker);
      for (const key of [...many, "deleted/"]) await bucket.remove(key);
      for (const key of ["deleted/0", "deleted/new", "thinned/z"]) await bucket.put(key, "new");

      for (const hint of [undefined, "directory", "unknown", "likelyMarked"] as const) {
        const ufs = await open(bucket, time);
        const modeOf = async (path: string) => (await ufs.stat(path, hint))?.mode.toString(8);
        const modes = await pMap(["expired", "deleted", "thinned"], modeOf);
        assert.deepEqual(modes, ["700", server === "MinIO" ? "700" : "710", "755"], hint);
      }
    });

    it("does not scan a large deleted prefix to mount it", async () => {
      const bucket = await newBucket(running);
      let pages = 0;
      tap.beforeCall = async () => {
        const entry = (tag: string, time: string) =>
          `<${tag}><Key>top/${1000 + pages}</Key><VersionId>${randomUUID()}</VersionId>` +
          `<LastModified>${time}T00:00:00.000Z</LastModified></${tag}>`;
        const entries = entry("DeleteMarker", "2026-02-01") + entry("Version", "2025-01-01");
        const more = `<IsTruncated>${++pages < 50}</IsTruncated>`;
        const body = `<ListVersionsResult>${more}${entries}</ListVersionsResult>`;
        return { status: 200, code: "", body };
      };
      const ufs = await open(bucket, new Date("2026-01-01"), {}, "/top");
      assert.equal((await ufs.stat(""))?.mode, 0o700);
      assert.ok(pages < 10, `${pages} pages`);
    });

    it("fails to read an expired version, even if others remain", async () => {
      const bucket = await newBucket(running);
      await bucket.put("a", "older");
      const version = await bucket.put("a", "wanted");
      const time = await instant();
      await bucket.put("a", "newer");
      const { fingerprint } = (await (await open(bucket, time)).stat("a"))!;
      await bucket.remove("a", version);
      const expired = { code: "Stale", message: /has expired/ };
      await assert.rejects(read(await open(bucket, time), "a", fingerprint), expired);
    });

    it("refuses a bucket without versioning, and the future", async () => {
      const bucket = await newBucket(running, { isVersioned: false });
      const refuses = (time: Date, message: RegExp) =>
        assert.rejects(open(bucket, time, { isTrial: true }), { code: "InvalidArgument", message });
      await refuses(new Date(0), /has no versioning/);
      await bucket.setVersioning("Enabled");
      await refuses(new Date(Date.now() + 60_000), /in the future; the store's clock shows/);
      await bucket.setVersioning("Suspended");
      await refuses(new Date(0), /versioning is suspended/);
    });

    it("names each missing permission", async () => {
      const bucket = await newBucket(running);
      await bucket.put("a", "old");
      const trial = (options: object) =>
        open(bucket, new Date(0), {
          isTrial: true,
          options: { ...options, endpoint: tap.endpoint, asOf: new Date(0).toISOString() },
        });
      const needed = {
        "s3:ListBucketVersions": /\bversions\b/,
        "s3:GetBucketVersioning": /versioning/,
        "s3:GetObjectVersion": /versionId/,
      };
      /** MinIO has no second account here, and does not tell all these permissions apart. */
      async function without(missing: string, query: RegExp) {
        if (server === "MinIO") {
          tap.beforeCall = async (request) =>
            !query.test(request.query) || { status: 403, code: "AccessDenied" };
          return trial(bucket.options);
        }
        const statement = {
          Effect: "Allow",
          Principal: { AWS: ["arn:aws:iam:::user/guest"] },
          Action: Object.keys(needed).filter((each) => each !== missing),
          Resource: [`arn:aws:s3:::${bucket.name}`, `arn:aws:s3:::${bucket.name}/*`],
        };
        const Policy = JSON.stringify({ Version: "2012-10-17", Statement: [statement] });
        await bucket.s3.putBucketPolicy({ Bucket: bucket.name, Policy });
        return trial({ accessKey: "weir-guest-key", secretKey: "weir-guest-secret" });
      }
      for (const [missing, query] of Object.entries(needed)) {
        const message = new RegExp(`needs the permission ${missing}$`);
        await assert.rejects(
          without(missing, query),
          { code: "PermissionDenied", message },
          missing,
        );
      }
      await without("", /^never$/);
    });
  });
}
