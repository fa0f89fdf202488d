import assert from "node:assert/strict";
import { Credit } from "../../../src/client/prefetch/credit.ts";
import { DirectoryScan, DirectoryScans } from "../../../src/client/prefetch/directory-scan.ts";
import { UnreadFiles } from "../../../src/client/prefetch/unread-files.ts";
import { ReadBudget } from "../../../src/client/read/read-budget.ts";
import { systemClock } from "../../../src/lib/clock.ts";
import type { InodeId } from "../../../src/lib/ids.ts";

describe("The selection of files to prefetch", () => {
  const names = Array.from({ length: 10_000 }, (_, i) => String(i).padStart(4, "0"));
  const listing = { names, self: { status: { size: names.length } } };
  const credit = new Credit();
  const read = (scan: DirectoryScan, place: number, nowMs = 0) => {
    scan.onRead({ inode: place as InodeId, size: 1 }, credit, nowMs);
    return scan.partsAt(listing, names[place]!, true);
  };
  const shuffled = names.map((_, i) => (i * 7919) % 10_000);

  it("takes each name once in a shuffled epoch, and again in the next", () => {
    const scan = new DirectoryScan();
    for (const epoch of [0, 1]) {
      const parts = shuffled.flatMap((place) => read(scan, place, epoch));
      assert.deepEqual(parts.flatMap((part) => part.names).sort(), names);
    }
  });

  it("takes nothing while little of the directory is in use", () => {
    const scan = new DirectoryScan();
    assert.deepEqual(
      shuffled.slice(0, 249).flatMap((place) => read(scan, place)),
      [],
    );
    assert.equal(read(scan, 5000).length, 2);
  });

  it("stays near a reader that goes in order, and ignores repeated and occasional reads", () => {
    const scan = new DirectoryScan();
    const startsOf = (place: number, nowMs: number) =>
      read(scan, place, nowMs).map((part) => part.names[0]);
    for (const place of [300, 300, 301, 300]) assert.deepEqual(startsOf(place, 0), []);
    for (const place of [302, 303]) assert.deepEqual(startsOf(place, 100_000), []);
    assert.deepEqual(startsOf(304, 100_000), ["0256", "0384"]);
  });

  it("remembers a bounded number of files, however large the directories are", () => {
    const scans = new DirectoryScans();
    const directories = Array.from({ length: 1000 }, (_, i) => i as InodeId);
    for (const directory of directories) {
      const scan = new DirectoryScan();
      scans.keep(directory, scan);
      read(scan, 0);
      scans.keep(directory, scan);
    }
    const kept = directories.filter((directory) => scans.get(directory) !== undefined);
    assert.deepEqual(kept, directories.slice(-198));
  });

  it("displaces only those unread files that are old", () => {
    let nowMs = 0;
    const files = new UnreadFiles({ ...systemClock, monotonicMs: () => nowMs }, new ReadBudget(0));
    const add = (inode: number) => files.add(inode as InodeId, 10_000, 20_000) !== undefined;
    assert.deepEqual([1, 2, 3].map(add), [true, true, false]);
    files.delete(1 as InodeId);
    assert.deepEqual([3, 4].map(add), [true, false]);
    nowMs = 60_000;
    assert.deepEqual([4, 5, 6].map(add), [true, true, false]);
  });
});
