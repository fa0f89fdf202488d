import assert from "node:assert/strict";
import { DirectoryScan } from "../../../src/client/prefetch/directory-scan.ts";
import { UnreadFiles } from "../../../src/client/prefetch/unread-files.ts";
import type { InodeId } from "../../../src/lib/ids.ts";

describe("The selection of files to prefetch", () => {
  const names = Array.from({ length: 10_000 }, (_, i) => String(i).padStart(4, "0"));

  it("takes each name once in a shuffled epoch, and again in the next", () => {
    const scan = new DirectoryScan({ names });
    for (const epoch of [0, 1]) {
      const parts = names.flatMap((_, i) => scan.onRead(names[(i * 7919) % 10_000]!, true, epoch));
      assert.deepEqual(parts.flatMap((part) => part.names).sort(), names);
    }
  });

  it("stays near the reader, and ignores repeated and occasional reads", () => {
    const scan = new DirectoryScan({ names });
    const startsOf = (name: string, nowMs: number) =>
      scan.onRead(name, false, nowMs).map((part) => part.names[0]);
    for (const name of ["0300", "0300", "0301", "0300"]) assert.deepEqual(startsOf(name, 0), []);
    for (const name of ["0302", "0303"]) assert.deepEqual(startsOf(name, 100_000), []);
    assert.deepEqual(startsOf("0304", 100_000), ["0256", "0384"]);
  });

  it("displaces only those unread files that are old", () => {
    let nowMs = 0;
    const files = new UnreadFiles({ monotonicMs: () => nowMs });
    const add = (inode: number) => files.add(inode as InodeId, { size: 10_000 }, 20_000);
    assert.deepEqual([1, 2, 3].map(add), [true, true, false]);
    files.delete(1 as InodeId);
    assert.deepEqual([3, 4].map(add), [true, false]);
    nowMs = 60_000;
    assert.deepEqual([4, 5, 6].map(add), [true, true, false]);
  });
});
