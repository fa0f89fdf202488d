import assert from "node:assert/strict";
import { ObjectFileSystem } from "../../../src/ufs/object-store/file-system.ts";
import type { KeyRange } from "../../../src/ufs/object-store/store.ts";
import { defaultLimits, guardUfs } from "../../../src/ufs/resilience/guarded.ts";
import { temporaryPrefix } from "../../../src/lib/reserved-names.ts";
import { MemoryBucket } from "../../support/fakes/memory-bucket.ts";
import { ManualClock } from "../../support/manual-clock.ts";
import { chunksOf } from "../../contract/ufs.ts";

/** Sends `emptyPages` before each entry and before the end. Each page takes 4 s. */
class StingyBucket extends MemoryBucket {
  readonly clock = new ManualClock();
  emptyPages = 0;
  pages = 0;
  override mayHaveDirectories = () => false;

  override async listPage(range: KeyRange) {
    this.pages++;
    this.clock.advance(4000);
    const [sent, after] = JSON.parse(range.token ?? "[0]") as [number, string | null];
    const none = { keys: [], prefixes: [], lastKey: "" };
    if (sent < this.emptyPages) return { ...none, token: JSON.stringify([sent + 1, after]) };
    const page = await super.listPage({ ...range, token: after ?? undefined, limit: 1 });
    return { ...page, token: page.lastKey ? JSON.stringify([0, page.lastKey]) : undefined };
  }
}

for (const emptyPages of [0, 12]) {
  describe(`a bucket with one entry in a page, and ${emptyPages} empty pages before it`, () => {
    let bucket: StingyBucket;
    let ufs: ReturnType<typeof guardUfs>;

    beforeEach(() => {
      bucket = new StingyBucket(Date.now);
      bucket.emptyPages = emptyPages;
      for (const key of ["d-1", "d/a", "d/b/c", "d/e", "empty/"]) bucket.writeFromOutside(key, "");
      const inner = new ObjectFileSystem("gs://bucket", bucket, 0);
      const limits = { ...defaultLimits, inFlight: 4 };
      const open = async () => inner;
      ufs = guardUfs({ uri: inner.uri, readOnly: false, open, clock: bucket.clock, limits });
    });

    it("lists a directory and its keys", async () => {
      const { entries, last } = await ufs.list("d", { limit: 9 });
      assert.deepEqual([entries.map(({ name }) => name), last], [["a", "b", "e"], true]);
      const { keys } = await ufs.listKeys("d", { limit: 9 });
      assert.deepEqual(
        keys.map(({ key }) => key),
        ["a", "b/c", "e"],
      );
    });

    it("finds a directory and its time", async () => {
      for (const hint of ["directory", "known", "unknown", "likelyFile"] as const) {
        const stat = await ufs.stat("d", hint);
        assert.deepEqual([stat?.kind, stat?.lacksMtime], ["directory", undefined], hint);
      }
      assert.equal(await ufs.stat("missing"), undefined);
    });

    it("does not time out a change that has to list", async () => {
      bucket.mayHaveDirectories = () => true;
      // S3 explains a denied HEAD by a listing.
      bucket.head = (key) => bucket.hasPrefix(key, "").then(() => undefined);
      await ufs.mkdir("new", { mode: 0o755 });
      await ufs.write("file", chunksOf("x"), { size: 1, expected: null });
      assert.ok(bucket.objects.has("new/") && bucket.objects.has("file"));
    });

    it("removes an empty directory, however many hidden objects it has", async () => {
      for (let i = 0; i < 120; i++) bucket.writeFromOutside(`empty/${temporaryPrefix}${i}`, "x");
      const inner = new ObjectFileSystem("gs://bucket", bucket, 0);
      await inner.delete("empty", { of: "emptyDirectory" });
      assert.deepEqual([...bucket.objects.keys()], ["d-1", "d/a", "d/b/c", "d/e"]);
    });

    it("proves its health with one page", async () => {
      await ufs.list("", { limit: 0 });
      assert.equal(bucket.pages, 1);
    });
  });
}

describe("a listing that does not advance", () => {
  it("fails", async () => {
    const bucket = new MemoryBucket(Date.now);
    bucket.listPage = async () => ({ keys: [], prefixes: [], lastKey: "", token: "same" });
    await assert.rejects(bucket.hasBelow("d", "Cannot list"), { code: "ProtocolError" });
  });
});
