import assert from "node:assert/strict";
import * as fc from "fast-check";
import type { InodeId, WorkerId, WriteId } from "../../../src/lib/ids.ts";
import { Locations } from "../../../src/master/workers/locations.ts";
import { WorkerRegistry } from "../../../src/master/workers/registry.ts";
import { ManualClock } from "../../support/manual-clock.ts";

const worker = fc.integer({ min: 1, max: 3 });
const inode = fc.oneof(fc.integer({ min: 1, max: 6 }), fc.constantFrom(2 ** 32 + 1, 2 ** 40));
const writeId = fc.integer({ min: 1, max: 3 });

const step = fc.oneof(
  {
    weight: 5,
    arbitrary: fc.record({
      kind: fc.constant("put"),
      worker,
      inode,
      writeId,
      blocks: fc.uniqueArray(fc.integer({ min: 0, max: 4 }), { maxLength: 4 }),
      length: fc.option(fc.integer({ min: 0, max: 400 }), { nil: undefined }),
    }),
  },
  { weight: 2, arbitrary: fc.record({ kind: fc.constant("remove"), worker, inode, writeId }) },
  { weight: 1, arbitrary: fc.record({ kind: fc.constant("forget"), worker }) },
);

interface Copy {
  readonly worker: number;
  readonly inode: number;
  readonly writeId: number;
  blocks: readonly number[];
  length: number | undefined;
}

describe("Locations", () => {
  it("match a reference list for reports in any order [slow]", async () => {
    await fc.assert(
      fc.property(
        fc.array(step, { maxLength: 60 }),
        fc.integer({ min: 0, max: 35 }),
        (steps, more) => {
          const locations = new Locations();
          // Extra replicas make this inode eventually outgrow a single list.
          let replicas: Copy[] = Array.from({ length: more }, (_, i) => {
            locations.put(3 as WorkerId, 1 as InodeId, (10 + i) as WriteId, [0]);
            return { worker: 3, inode: 1, writeId: 10 + i, blocks: [0], length: undefined };
          });
          for (const step of steps) {
            const is = (copy: Copy) =>
              "inode" in step &&
              copy.worker === step.worker &&
              copy.inode === step.inode &&
              copy.writeId === step.writeId;
            if ("blocks" in step) {
              const { blocks, length } = step;
              locations.put(
                step.worker as WorkerId,
                step.inode as InodeId,
                step.writeId as WriteId,
                blocks,
                length,
              );
              const known = replicas.find(is);
              if (known === undefined) replicas.push({ ...step });
              else Object.assign(known, { blocks, length });
            } else if ("inode" in step) {
              locations.remove(
                step.worker as WorkerId,
                step.inode as InodeId,
                step.writeId as WriteId,
              );
              replicas = replicas.filter((copy) => !is(copy));
            } else {
              locations.removeWorker(step.worker as WorkerId);
              replicas = replicas.filter((copy) => copy.worker !== step.worker);
            }
            compare(locations, replicas);
          }
        },
      ),
    );
  });

  // With one list for the file this takes minutes.
  it("are added, found and removed individually for 100,000 block files of one file", () => {
    const locations = new Locations();
    const [holder, log] = [1 as WorkerId, 7 as InodeId];
    const writeIds = Array.from({ length: 100_000 }, (_, i) => (i + 1) as WriteId);
    for (const each of writeIds) locations.put(holder, log, each, [0], 10);
    assert.ok(writeIds.every((each) => locations.workersWith(log, each, 0).length === 1));
    for (const each of writeIds.reverse()) locations.remove(holder, log, each);
    assert.deepEqual([...locations.inodes()].filter(Boolean), []);
  });

  it("A12: of two million block files are taken in pages, in little memory, and forgotten at once [slow]", function () {
    this.timeout(120_000);
    const locations = new Locations();
    const registry = new WorkerRegistry({ clock: new ManualClock(), locations });
    const blockFiles = 2_000_000;
    const pageSize = 5000;
    const report = (incarnation: string, sequence: number, from: number, count: number) => {
      const changed = Array.from({ length: count }, (_, i) => ({
        inode: (from + i + 1) as InodeId,
        writeId: (from + i + 1024) as WriteId,
        blocks: [0],
        dirty: true,
        length: 1000,
      }));
      const of = { worker: 1 as WorkerId, incarnation, sequence, full: true, changed, removed: [] };
      const rest = { usedBytes: [], freeSlots: 0, waitMs: 0, jobs: undefined };
      const complete = from + count === blockFiles;
      assert.ok(registry.report({ ...of, ...rest, complete }));
    };
    const tell = (incarnation: string) => {
      for (let from = 0, page = 0; from < blockFiles; from += pageSize) {
        report(incarnation, page++, from, pageSize);
      }
    };
    globalThis.gc?.();
    const before = process.memoryUsage();
    tell("first");
    globalThis.gc?.();
    const bytesOf = ({ arrayBuffers }: NodeJS.MemoryUsage) => arrayBuffers;
    const grown = bytesOf(process.memoryUsage()) - bytesOf(before);
    assert.ok(grown < blockFiles * 64, `${grown / blockFiles} bytes a block file`);
    const has = (of: number) =>
      locations.workersWith((of + 1) as InodeId, (of + 1024) as WriteId, 0, 1000);
    for (const of of [0, 1, 65_535, 65_536, 1_234_567, blockFiles - 1])
      assert.deepEqual(has(of), [1]);
    assert.notEqual(registry.reportProgressOf(1 as WorkerId), undefined);
    // The first page after a restart discards the earlier report and reuses its memory.
    report("second", 0, 0, 1);
    assert.deepEqual([has(0), has(1), has(blockFiles - 1)], [[1], [], []]);
    const walk = [...locations.inodes()];
    assert.deepEqual(new Set(walk), new Set([1, undefined]));
    assert.ok(walk.length >= blockFiles / 5000, "whoever walks over them all may rest");
    tell("third");
    const again = bytesOf(process.memoryUsage()) - bytesOf(before);
    assert.ok(again < blockFiles * 96, `${again / blockFiles} bytes a block file`);
    assert.deepEqual(has(blockFiles - 1), [1]);
  });
});

function byBlockFile(one: { writeId: number }, other: { writeId: number }): number {
  return one.writeId - other.writeId;
}

function compare(locations: Locations, replicas: readonly Copy[]): void {
  assert.equal(locations.size, replicas.length);
  const inodes = new Set(replicas.map((copy) => copy.inode));
  assert.deepEqual(new Set([undefined, ...locations.inodes()]), new Set([undefined, ...inodes]));
  for (const of of [1, 2, 3, 4, 5, 6, 2 ** 32 + 1, 2 ** 40]) {
    const own = replicas.filter((copy) => copy.inode === of);
    assert.deepEqual(
      locations.blockFilesOf(of as InodeId).toSorted(byBlockFile),
      own.map((copy) => ({ worker: copy.worker, writeId: copy.writeId })).sort(byBlockFile),
    );
    for (const write of [1, 2, 3]) {
      for (const block of [0, 1, 4]) {
        const wanted = own.filter(
          (copy) =>
            copy.writeId === write &&
            copy.blocks.includes(block) &&
            (copy.length === undefined || copy.length >= 200),
        );
        assert.deepEqual(
          locations.workersWith(of as InodeId, write as WriteId, block, 200),
          wanted.map((copy) => copy.worker),
        );
      }
      for (const by of [1, 2, 3]) {
        const copy = own.find((each) => each.writeId === write && each.worker === by);
        const wanted =
          copy !== undefined &&
          (copy.length === undefined
            ? [0, 1].every((block) => copy.blocks.includes(block))
            : copy.length >= 150);
        const name = { inode: of as InodeId, writeId: write as WriteId };
        assert.equal(locations.hasWhole(by as WorkerId, name, 150, 100), wanted);
      }
    }
  }
}
