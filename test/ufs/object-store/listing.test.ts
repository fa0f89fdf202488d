/** Tests the cost of a listing page for a prefix too large for a real test server. */
import assert from "node:assert/strict";
import { bucketDefaults } from "../../../src/lib/default-rights.ts";
import type { ObjectStore } from "../../../src/ufs/object-store/store.ts";
import { listBelow } from "../../../src/ufs/object-store/listing.ts";

const objects = 50_000_000;
const nameAt = (place: number) => `f${String(place).padStart(8, "0")}`;

/** Generates keys on demand and counts them. */
class HugeBucket implements Pick<ObjectStore, "list" | "hasPrefix"> {
  readonly options = { attributes: true, defaults: bucketDefaults };
  readonly unsafeNames = () => undefined;
  keysGiven = 0;
  requests = 0;

  async list({ prefix, startAfter, token, limit }: Parameters<ObjectStore["list"]>[0]) {
    const last = token ?? startAfter;
    const from = last === undefined ? 0 : Number(last.slice(-8)) + 1;
    const length = Math.min(limit, 1000, objects - from);
    const keys = Array.from({ length }, (_, i) => ({
      key: prefix + nameAt(from + i),
      size: 1,
      etag: '"1"',
      modified: undefined,
    }));
    this.requests += 1;
    this.keysGiven += length;
    const lastKey = keys.at(-1)?.key ?? "";
    return { keys, prefixes: [], lastKey, token: from + length < objects ? lastKey : undefined };
  }

  async hasPrefix(): Promise<boolean> {
    this.requests += 1;
    return false;
  }
}

describe("a listing of fifty million objects", () => {
  it("requests one page of keys per page of names, from any position", async () => {
    const limit = 500;
    for (const from of [0, 1234, objects / 2, objects - limit]) {
      const bucket = new HugeBucket();
      const after = from === 0 ? undefined : nameAt(from - 1);
      const page = await listBelow(
        bucket as unknown as ObjectStore,
        "d",
        { after, limit },
        "Cannot list",
      );
      assert.deepEqual(
        page!.entries.map(({ name }) => name),
        Array.from({ length: limit }, (_, i) => nameAt(from + i)),
      );
      assert.equal(page!.last, from + limit === objects);
      assert.ok(bucket.keysGiven <= limit + 1, `${bucket.keysGiven} keys`);
      assert.ok(bucket.requests <= 4, `${bucket.requests} requests`);
    }
  });
});
