import assert from "node:assert/strict";
import { Credit } from "../../../src/client/prefetch/credit.ts";
import { DirectoryScan } from "../../../src/client/prefetch/directory-scan.ts";
import type { InodeId } from "../../../src/lib/ids.ts";
import { shuffled } from "../../support/read-costs/cases.ts";

const space = { freeBytes: Infinity, budgetBytes: Infinity };

/** Reads files of one byte, with loads that take no time. */
function costsOf(reads: readonly number[], perDirectory: number) {
  const names = Array.from({ length: perDirectory }, (_, i) => String(i).padStart(5, "0"));
  const listing = { names, self: { status: { size: perDirectory } } };
  const [credit, fetched] = [new Credit(), new Set<number>()];
  const scans: DirectoryScan[] = [];
  let misses = 0;
  for (const file of reads) {
    const place = file % perDirectory;
    const fileOf = (name: string) => ({
      name,
      inode: (file - place + Number(name)) as InodeId,
      size: 1,
    });
    const scan = (scans[Math.floor(file / perDirectory)] ??= new DirectoryScan());
    if (!fetched.has(file)) misses++;
    fetched.add(file);
    scan.onRead(fileOf(names[place]!), credit, 0);
    for (const part of scan.partsAt(listing, names[place]!, true))
      part.cold = part.names.map(fileOf);
    for (const { inode } of scan.takeCold(names[place]!, space)) fetched.add(inode);
  }
  return { fetched: fetched.size, misses };
}

describe("The credit for prefetching", () => {
  it("fetches at most 4 bytes per byte for 5 % of a directory whose sibling was read whole", () => {
    const sibling = shuffled([...Array(2000).keys()], 1);
    const sample = sibling.slice(0, 100).map((file) => 2000 + file);
    const fetched = costsOf([...sibling, ...sample], 2000).fetched - sibling.length;
    assert.ok(fetched <= 4 * sample.length, `${fetched} files`);
  });

  for (const [whole, each] of [
    [5, 5],
    [10, 3],
    [15, 5],
  ] as const) {
    it(`fetches at most 4 bytes per byte for ${whole} whole directories and ${each} % of others`, () => {
      const reads = shuffled([...Array(100 * whole).keys()], 1);
      for (let directory = whole; reads.length < 2000; directory++) {
        const places = shuffled([...Array(100).keys()], directory).slice(0, each);
        reads.push(...places.map((place) => 100 * directory + place));
      }
      const { fetched } = costsOf(reads, 100);
      assert.ok(fetched <= 4 * reads.length, `${fetched} files`);
    });
  }

  for (const [files, perDirectory] of [
    [5000, 100],
    [5000, 5000],
    [5000, 1000],
    [5000, 20],
    [400, 100],
  ] as const) {
    const all = Array.from({ length: files }, (_, i) => i);
    for (const [order, reads] of Object.entries({ "in order": all, shuffled: shuffled(all, 1) })) {
      const title = `${files} files, ${perDirectory} per directory, ${order}`;

      it(`fetches at most 4 bytes per byte for 5 % of ${title}`, () => {
        const { fetched } = costsOf(reads.slice(0, files / 20), perDirectory);
        assert.ok(fetched <= (4 * files) / 20, `${fetched} files`);
      });

      it(`gets ahead of a reader of ${title}`, () => {
        const { misses } = costsOf(reads, perDirectory);
        assert.ok(misses <= files * (0.08 + 3 / perDirectory), `${misses} misses`);
      });
    }
  }
});
