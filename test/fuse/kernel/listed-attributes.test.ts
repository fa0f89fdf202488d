import assert from "node:assert/strict";
import { ListedAttributes } from "../../../src/fuse/kernel/caching/listed-attributes.ts";
import { firstDataSetId, type InodeId } from "../../../src/lib/ids.ts";

/** Lists directories of 1,000 files, and returns how many entries went without attributes. */
function walk(first: number, { usesAttributes = false } = {}): number {
  const listed = new ListedAttributes();
  let count = 0;
  for (let start = first; start < first + 500_000; start += 1000) {
    const inodes = Array.from({ length: 1000 }, (_, i) => (start + i) as InodeId);
    const omitted = inodes.filter((inode) => listed.omits(inode));
    if (usesAttributes) for (const inode of omitted) listed.onLookup(inode);
    count += omitted.length;
  }
  return count;
}

describe("the attributes in a listing", () => {
  it("are left out of a long walk of a data set that wants only names", () => {
    assert.equal(walk(firstDataSetId), 490_000);
  });

  it("spare a walk that uses them 99 % of its lookups", () => {
    assert.ok(walk(firstDataSetId, { usesAttributes: true }) <= 5000);
  });

  it("are always sent for other files", () => {
    assert.equal(walk(2), 0);
  });
});
