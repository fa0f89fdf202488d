import assert from "node:assert/strict";
import * as fc from "fast-check";
import { latin1Of } from "../../../src/ufs/paths.ts";
import { entriesAfter } from "../../../src/ufs/webhdfs/listing.ts";

/** Returns a string that sorts as the name does when its bytes are signed. */
const signed = (name: string) =>
  String.fromCharCode(...Buffer.from(name).map((byte) => byte ^ 0x80));

async function page(
  names: string[],
  after: string,
  { count, batch }: Record<"count" | "batch", number>,
) {
  const all = names
    .map((pathSuffix) => ({ pathSuffix, key: signed(pathSuffix) }))
    .sort((a, b) => (a.key < b.key ? -1 : 1));
  let requests = 0;
  const listBatch = async (from: string) => {
    requests++;
    const start = signed(from);
    const rest = all.filter(({ key }) => key > start);
    return { statuses: rest.slice(0, batch), left: Math.max(0, rest.length - batch) };
  };
  const found = await entriesAfter(listBatch, latin1Of(after), count);
  return { found: found.map(({ pathSuffix }) => latin1Of(pathSuffix)), requests };
}

describe("A page of an HDFS listing", () => {
  it("is in byte order, although the namenode compares signed bytes", async () => {
    const unit = fc.constantFrom("a", "b", "c", "é", "ü", "日");
    const directory = fc.uniqueArray(fc.string({ unit, minLength: 1, maxLength: 3 }), {
      maxLength: 60,
    });
    const size = fc.integer({ min: 1, max: 6 });
    const property = fc.property(
      directory,
      fc.string({ unit, maxLength: 3 }),
      fc.record({ count: size, batch: size }),
      async (names, after, sizes) => {
        const later = names.map(latin1Of).filter((name) => name > latin1Of(after));
        assert.deepEqual(
          (await page(names, after, sizes)).found,
          later.sort().slice(0, sizes.count),
        );
      },
    );
    await fc.assert(property, { numRuns: 500 });
  });

  it("takes few requests in the middle of a large directory", async () => {
    const names = Array.from({ length: 10_000 }, (_, i) => `part-${10_000 + i}`);
    const { requests } = await page(names, "part-15678", { count: 100, batch: 100 });
    assert.ok(requests <= 5, `${requests} requests`);
  });
});
