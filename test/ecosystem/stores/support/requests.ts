/** Write-back operations on a real store, without a cluster. */
import assert from "node:assert/strict";
import type { ObjectVersion } from "../../../../src/rpc/protocol/conflicts.ts";
import type { FileLayout } from "../../../../src/rpc/protocol/types/layouts.ts";
import type { UfsAction } from "../../../../src/rpc/protocol/worker/ufs-actions.ts";
import { openUfs } from "../../../../src/ufs/open.ts";
import type { UnderFileSystem } from "../../../../src/ufs/types.ts";
import { WritebackExecutor } from "../../../../src/worker/writeback/executor.ts";
import { chunksOf } from "../../../contract/ufs.ts";
import { isChange, S3Tap } from "../../../support/servers/s3-tap.ts";
import type { TestBucket, TestStore } from "./store.ts";

export const rights = { mode: 0o750, uid: 7, gid: 7 };
export const mtime = { sec: 5, nsec: 5 };
const sources = { readFile: () => chunksOf("ours"), holeBytesOf: async () => 0 };

export const baseOf = (object?: ObjectVersion) => ({ object, target: undefined, uploads: [] });

export function performOn(ufs: UnderFileSystem, action: UfsAction) {
  const attempt = { signal: new AbortController().signal };
  return new WritebackExecutor(ufs, sources, attempt).perform(action);
}

export function upload(path: string, object?: ObjectVersion): UfsAction {
  const layout = { status: { size: 4 }, segments: [] } as unknown as FileLayout;
  return { kind: "persist", path, layout, rights, mtime, base: baseOf(object) };
}

export function rename(
  from: string,
  to: string,
  object?: ObjectVersion,
  replaced?: ObjectVersion,
): UfsAction {
  const bases = { base: baseOf(object), targetBase: baseOf(replaced) };
  return { kind: "rename", of: "file", from, to, fingerprint: object?.fingerprint, ...bases };
}

export function chmod(path: string, object?: ObjectVersion): UfsAction {
  return {
    kind: "setAttributes",
    path,
    rights: { ...rights, mode: 0o600 },
    mtime,
    base: baseOf(object),
  };
}

type Counts = Record<"create" | "overwrite" | "chmod" | "rename", number>;

/** Defines the tests of acting first. `counts` are the requests for one small file. */
export function describeRequests(store: () => TestStore, counts: Counts): void {
  describe("acting first", function () {
    this.timeout(60_000);
    let bucket: TestBucket;
    let tap: S3Tap;
    let ufs: UnderFileSystem;
    const perform = (action: UfsAction) => performOn(ufs, action);
    beforeEach(async () => {
      bucket = await store().createBucket();
      tap = await S3Tap.start(bucket.origin);
      ufs = await openUfs({ ...bucket.target(tap.endpoint), readOnly: false });
    });
    afterEach(() => Promise.all([ufs.close(), tap.close()]));

    it("takes few requests, and learns the store's time", async () => {
      const found: Partial<Counts> = {};
      async function count(name: keyof Counts, action: UfsAction) {
        tap.requests.length = 0;
        const { stored } = await perform(action);
        const periodic = /-uploads|-renames\/removed/;
        found[name] = tap.requests.filter(({ path, query }) => !periodic.test(path + query)).length;
        assert.ok(stored?.writtenSec, name);
        return stored;
      }
      // The first round includes the probes.
      for (const path of ["first", "f"]) {
        let stored = await count("create", upload(path));
        stored = await count("overwrite", upload(path, stored));
        stored = await count("chmod", chmod(path, stored));
        await count("rename", rename(path, `${path}-moved`, stored));
      }
      assert.deepEqual(found, counts);
      assert.equal((await ufs.stat("f-moved"))?.mode, 0o600);
      assert.equal(await ufs.stat("f"), undefined);
    });

    it("neither replaces nor changes an outside object", async () => {
      const { stored } = await perform(upload("f"));
      const { stored: old } = await perform(upload("g"));
      await bucket.put("g", "theirs");
      for (const known of [undefined, old]) {
        for (const action of [upload("g", known), rename("f", "g", stored, known)])
          assert.equal((await perform(action)).obstacle?.reason, "occupied");
      }
      assert.equal((await perform(chmod("g", old))).skipped, true);
      assert.equal((await perform(rename("g", "h", old))).skipped, true);
      assert.equal(String(await bucket.get("g")), "theirs");
    });

    it("keeps a source that is replaced just before the copy", async () => {
      const { stored } = await perform(upload("f"));
      tap.beforeCall = async (request) => {
        if (isChange(request) && request.path.endsWith("/g")) await bucket.put("f", "theirs");
        return true;
      };
      await perform(rename("f", "g", stored));
      assert.equal(String(await bucket.get("f")), "theirs");
    });
  });
}
