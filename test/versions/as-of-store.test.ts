/** Compares the keys that an as-of mount indexes with what a versioned bucket held at that time. */
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { text } from "node:stream/consumers";
import * as fc from "fast-check";
import pMap from "p-map";
import { pagesOf } from "../../src/lib/collections/pages.ts";
import { openUfs } from "../../src/ufs/open.ts";
import { latin1Of } from "../../src/ufs/paths.ts";
import type { UnderFileSystem } from "../../src/ufs/types.ts";
import type { ListedKey } from "../../src/ufs/entries.ts";
import type { OwnS3Server } from "../support/servers/s3-server.ts";
import { S3Tap } from "../support/servers/s3-tap.ts";
import { instant, newBucket, servers, type TestBucket } from "./versioned-bucket.ts";

const range = (length: number) => Array.from({ length }, (_, i) => i);
const read = (ufs: UnderFileSystem, path: string, fingerprint?: string) =>
  text(ufs.read(path, { offset: 0, length: 100, fingerprint }));

async function list(ufs: UnderFileSystem, limit = 1000) {
  const found = [];
  const fetch = (after?: string) => ufs.listKeys!("", { after, limit });
  for await (const page of pagesOf(fetch, ({ last, keys }) =>
    last ? undefined : keys.at(-1)!.key,
  ))
    found.push(...page.keys.filter(({ key, shown }) => key === shown));
  return found;
}

const namesIn = async (ufs: UnderFileSystem) => (await list(ufs)).map(({ key }) => key);

/** Returns `PATH=CONTENT` for each file and `PATH/` for each directory marker. */
async function walk(ufs: UnderFileSystem, limit: number): Promise<string[]> {
  const describe = async ({ key, fingerprint }: ListedKey) =>
    key.endsWith("/") ? key : `${key}=${await read(ufs, key, fingerprint)}`;
  return pMap(await list(ufs, limit), describe, { concurrency: 4 });
}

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
      const property = fc.property(history, fc.constantFrom(1, 2, 1000), async (steps, limit) => {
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
          const ufs = await open(bucket, time, {}, `/${root}`);
          const expected = [...objects].map(([key, content]) => latin1Of(`${key}=${content}`));
          assert.deepEqual((await walk(ufs, limit)).sort(), expected.sort());
        }
        assert.deepEqual(tap.takeChanges(), []);
      });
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
      const many = names.map((name) => `many/${name}`);
      assert.deepEqual(await namesIn(await open(bucket, between)), ["hot", ...many]);
      const now = await open(bucket, await instant());
      const keys = await list(now);
      assert.deepEqual(
        keys.map(({ key }) => key),
        ["hot", "hot2", ...many],
      );
      assert.equal(await read(now, "hot", keys[0]!.fingerprint), "last");
    });

    it("takes one request for a page of any depth, and one for a read", async () => {
      const bucket = await newBucket(running);
      for (const key of ["a", "b", "c", "d/x", "e/x"]) await bucket.put(key, "old");
      const time = await instant();
      await bucket.put("a", "new");
      const ufs = await open(bucket, time);
      assert.deepEqual(await requestsOf(() => list(ufs)), ["LIST"]);
      const { fingerprint } = (await list(ufs))[0]!;
      assert.deepEqual(await requestsOf(() => read(ufs, "a", fingerprint)), ["GET"]);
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

    it("has the objects from before versioning, and none of Weir's hidden ones", async () => {
      const bucket = await newBucket(running, { isVersioned: false });
      await bucket.put("a", "old");
      await bucket.put("empty/", "");
      await bucket.put(".weir-tmp-unlinked/5", "hidden");
      await bucket.put("only/.weir-tmp-upload", "hidden");
      await bucket.setVersioning("Enabled");
      const time = await instant();
      await bucket.put("a", "new");
      await bucket.put("later/", "");
      assert.deepEqual(await walk(await open(bucket, time), 1000), ["a=old", "empty/"]);
    });

    it("fails to read an expired version, even if others remain", async () => {
      const bucket = await newBucket(running);
      await bucket.put("a", "older");
      const version = await bucket.put("a", "wanted");
      const time = await instant();
      await bucket.put("a", "newer");
      const { fingerprint } = (await list(await open(bucket, time)))[0]!;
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
