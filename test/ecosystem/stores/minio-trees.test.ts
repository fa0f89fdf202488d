/** Recursive listings on MinIO, which keeps markers and prefixes as directories of its drives. */
import assert from "node:assert/strict";
import { openUfs } from "../../../src/ufs/open.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";
import { eventually } from "../../support/eventually.ts";
import { startMinio } from "../../support/servers/minio.ts";
import { s3Store } from "./support/s3-store.ts";
import { useStore } from "./support/store.ts";

describe("A listing of a tree on MinIO", function () {
  this.timeout(60_000);
  const store = useStore(async () => s3Store(await startMinio()));
  let ufs: UnderFileSystem;
  before(async () => {
    const bucket = await store().createBucket();
    ufs = await openUfs({ ...bucket.target(bucket.origin), readOnly: false });
    for (const path of ["a", "a/empty"]) await ufs.mkdir(path, { mode: 0o755 });
    for (const key of ["a/f", "a-b", "a/prefix/é"]) await bucket.put(key, "text");
    await ufs.symlink("a/link", "f");
  });
  after(() => ufs?.close());

  const listed = async (path: string, stamp?: string) =>
    (await ufs.listTree!("", { directories: [{ path, stamp }], maxPages: 1 }))![0]!;

  it("shows each directory as its own listing does", async () => {
    for (const path of ["", "a", "a/empty", "a/prefix"]) {
      const [inTree, alone] = [await listed(path), await ufs.list(path, { limit: 100 })];
      assert.deepEqual(new Set(inTree.entries), new Set(alone.entries));
      assert.equal(inTree.hasMarker, alone.hasMarker);
    }
  });

  it("reads a marker again only after a change of its metadata", async () => {
    const stamp = await eventually("a stamp", async () => (await listed("a")).stamp);
    assert.equal((await listed("a", stamp)).self, undefined);
    await ufs.setAttributes("a", { mode: 0o700 });
    assert.equal((await listed("a", stamp)).self?.mode, 0o700);
  });
});
