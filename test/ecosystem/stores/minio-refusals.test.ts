import assert from "node:assert/strict";
import { openUfs } from "../../../src/ufs/open.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";
import { chunksOf, put, readWhole } from "../../contract/ufs.ts";
import { startMinio } from "../../support/servers/minio.ts";
import { S3Tap } from "../../support/servers/s3-tap.ts";
import { describeRefusals, exercise, s3Probes } from "./support/probes.ts";
import { s3Store } from "./support/s3-store.ts";
import { type TestBucket, useStore } from "./support/store.ts";

describe("Refusals by MinIO", () => {
  const store = useStore(async () => s3Store(await startMinio()));
  describeRefusals(store, { ...s3Probes, versioning: ({ query }) => query.includes("versioning") });

  describe("of a policy, a name or a feature", () => {
    let bucket: TestBucket;
    let tap: S3Tap;
    let ufs: UnderFileSystem;
    beforeEach(async () => {
      bucket = await store().createBucket();
      tap = await S3Tap.start(bucket.origin);
      ufs = await openUfs({ ...bucket.target(tap.endpoint), readOnly: false });
    });
    afterEach(() => Promise.all([ufs.close(), tap.close()]));

    /** Reopens the UFS at `below`, with only these actions and listings, all in `team/`. */
    async function restrict(below: string, Action: string[]): Promise<void> {
      const Bucket = new URL(bucket.target().uri).host;
      const allow = { Effect: "Allow", Principal: "*" };
      const Condition = { StringLike: { "s3:prefix": "team/*" } };
      const Statement = [
        { ...allow, Action, Resource: `arn:aws:s3:::${Bucket}/team/*` },
        { ...allow, Action: "s3:ListBucket", Resource: `arn:aws:s3:::${Bucket}`, Condition },
      ];
      const Policy = JSON.stringify({ Version: "2012-10-17", Statement });
      await store().client.putBucketPolicy({ Bucket, Policy });
      await ufs.close();
      const options = { endpoint: bucket.origin, anonymous: "true" };
      ufs = await openUfs({ uri: `s3://${Bucket}${below}`, options, readOnly: false });
    }

    it("needs only to list, get, put and delete below its prefix", async () => {
      await restrict("/team", ["s3:GetObject", "s3:PutObject", "s3:DeleteObject"]);
      await exercise(ufs);
    });

    it("reaches the one directory that it may read, and reports the others as denied", async () => {
      for (const key of ["team/f", "other/f"]) await bucket.put(key, "x");
      await restrict("", ["s3:GetObject"]);
      for (const hint of [undefined, "unknown", "known", "likelyFile"] as const) {
        assert.equal((await ufs.stat("team", hint))?.kind, "directory");
        await assert.rejects(ufs.stat("other", hint), { code: "PermissionDenied" });
      }
      await assert.rejects(readWhole(ufs, "team/f", { fingerprint: "abc" }), { code: "Stale" });
    });

    it("finds nothing under a name that the server forbids, and reports no denial", async () => {
      for (const path of ["a/%S3%/b", "a/%S3%%2E/b"]) {
        assert.equal(await ufs.stat(path), undefined);
        await assert.rejects(put(ufs, path, "x"), { code: "InvalidArgument" });
      }
    });

    it("copies in parts from a name that only Ceph misreads, and so keeps the ETag", async () => {
      const size = 16 * 1024 ** 2 + 1;
      const fingerprint = await ufs.write("hour=00%3A00", chunksOf(Buffer.alloc(size)), { size });
      await ufs.rename("hour=00%3A00", "moved", { of: "file" });
      assert.equal((await ufs.stat("moved"))?.fingerprint, fingerprint);
      assert.equal(tap.requests.filter(({ query }) => query.includes("partNumber")).length, 4);
    });

    it("keeps its conditions after a 501 that had another cause", async () => {
      tap.beforeCall = async ({ method }) =>
        method !== "PUT" || { status: 501, code: "NotImplemented" };
      await assert.rejects(put(ufs, "f", "ours"), { code: "NotSupported" });
      tap.beforeCall = async ({ method }) => {
        if (method === "PUT") await bucket.put("f", "theirs");
        return true;
      };
      const writing = ufs.write("f", chunksOf("ours"), { size: 4, expected: null });
      await assert.rejects(writing, { code: "Conflict" });
    });
  });
});
