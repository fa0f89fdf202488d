/** Tests the copy of an old version as a worker makes it: its conditions, its retries and its refusals. */
import assert from "node:assert/strict";
import type { WeirError } from "../../src/lib/errors.ts";
import type { ObjectVersion } from "../../src/rpc/protocol/conflicts.ts";
import { Snapshots } from "../../src/ufs/s3/history/snapshots.ts";
import type { Connection } from "../../src/ufs/s3/requests.ts";
import { openS3 } from "../../src/ufs/s3/s3.ts";
import type { FileSources } from "../../src/worker/writeback/actions.ts";
import { WritebackExecutor } from "../../src/worker/writeback/executor.ts";
import type { OwnS3Server } from "../support/servers/s3-server.ts";
import { instant, newBucket, servers } from "./versioned-bucket.ts";

for (const [name, start] of Object.entries(servers)) {
  describe(`The copy of an old version on ${name} [needs: s3]`, function () {
    this.timeout(180_000);
    let server: OwnS3Server;
    before(async () => (server = await start()));
    after(() => server?.close());

    it("replaces only its base version, knows its own result, and fails once it has expired", async () => {
      const bucket = await newBucket(server);
      const ufs = await openS3({ bucket: bucket.name, prefix: "" }, bucket.options);
      await using cleanups = new AsyncDisposableStack();
      cleanups.defer(() => ufs.close());
      const oldId = await bucket.put("f", "old");
      const asOfMs = +(await instant());
      // More versions than the first requests for one key ask for.
      for (let i = 0; i < 20; i++) await bucket.put("f", `base ${i}`);
      const [file] = (await ufs.listPast!("f", { asOfMs })).runs[0]!.files;
      const attempt = { signal: new AbortController().signal };
      const executor = new WritebackExecutor(ufs, {} as FileSources, attempt);
      const copy = (object: ObjectVersion | undefined, path = "f") => {
        const base = { object, target: undefined, uploads: [] };
        return executor.perform({ kind: "restore", path, file: file!, base });
      };
      const content = async () =>
        (await bucket.s3.getObject({ Bucket: bucket.name, Key: "f" })).Body!.transformToString();
      const versionCount = async () =>
        (await bucket.s3.listObjectVersions({ Bucket: bucket.name, Prefix: "f" })).Versions!.length;

      const outdated = await ufs.stat("f");
      await bucket.put("f", "another program's");
      for (const base of [outdated, undefined])
        assert.equal((await copy(base)).obstacle?.reason, "occupied");
      assert.equal(await content(), "another program's");

      const [base, count] = [await ufs.stat("f"), await versionCount()];
      const [first, repeated] = [await copy(base), await copy(base)];
      assert.equal(repeated.fingerprint, first.fingerprint);
      assert.deepEqual([await content(), await versionCount()], ["old", count + 1]);

      await bucket.remove("f", oldId);
      await assert.rejects(copy(undefined, "g"), { code: "UfsRejected", message: /has expired/ });
    });
  });
}

describe("An archived version", () => {
  const refusalOf = (head: object) =>
    new Snapshots({} as Connection, { root: "", head: async () => head }, undefined)
      .requireCopyable("f", "v1", "Cannot restore")
      .then(
        () => undefined,
        (thrown: unknown) => (thrown as WeirError).message,
      );

  it("is copied only after it has been retrieved", async () => {
    const retrieved = 'ongoing-request="false", expiry-date="Fri, 21 Dec 2012 00:00:00 GMT"';
    const archived = [
      { StorageClass: "DEEP_ARCHIVE" },
      { StorageClass: "GLACIER", Restore: 'ongoing-request="true"' },
      { StorageClass: "INTELLIGENT_TIERING", ArchiveStatus: "ARCHIVE_ACCESS" },
    ];
    for (const head of archived)
      assert.match((await refusalOf(head))!, /v1 is archived.*RestoreObject/);
    const readable = [
      { StorageClass: "GLACIER_IR" },
      { StorageClass: "GLACIER", Restore: retrieved },
    ];
    for (const head of readable) assert.equal(await refusalOf(head), undefined);
  });
});
