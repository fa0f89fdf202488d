import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { stat } from "node:fs/promises";
import * as fc from "fast-check";
import { pageBytes, stripesIn } from "../../../src/blocks/pages.ts";
import type { BlockFileId } from "../../../src/blocks/types.ts";
import { maxJoinedBytes } from "../../../src/rpc/protocol/bulk-reads.ts";
import type { BlockStore } from "../../../src/worker/storage/block-store.ts";
import type { BlockFileWriters } from "../../../src/worker/storage/sink.ts";
import {
  blockFileOf,
  blockSizeBytes,
  collect,
  openStore,
  temporaryDirectory,
  twoTiers,
  write,
} from "../tools.ts";

const MiB = 1024 * 1024;

describe("carry-overs", function () {
  this.timeout(120_000);
  let root: { path: string; remove(): Promise<void> };
  let store: BlockStore;
  let writers: BlockFileWriters;
  const open = async () => {
    ({ blockStore: store, writers } = await openStore(twoTiers(root.path, [256 * MiB, MiB])));
  };
  beforeEach(async () => {
    root = await temporaryDirectory();
    await open();
  });
  afterEach(async () => {
    await store.close();
    await root.remove();
  });

  const blockAt = (blockFile: BlockFileId, offset: number) => ({
    blockFile,
    blockIndex: Math.floor(offset / blockSizeBytes),
  });

  async function cache(id: BlockFileId, bytes: Buffer, as: "stripes" | "blockFile") {
    if (as === "blockFile") {
      await write(writers, id, bytes);
      await store.release(id, { isInUfs: true });
      return;
    }
    for (const { from, to } of stripesIn({ from: 0, to: bytes.length }, blockSizeBytes)) {
      const block = { ...blockAt(id, from), blockLength: to - from };
      await store.stripes.put(block, 0, [bytes.subarray(from, to)]);
    }
  }

  /** Returns the pages that are not cached. Fails if any other differs from `bytes`. */
  async function missingPages(id: BlockFileId, bytes: Buffer): Promise<number[]> {
    const missing: number[] = [];
    for (let at = 0; at < bytes.length; at += pageBytes) {
      await store.carryOvers.fill(id, at);
      const [wanted, from] = [bytes.subarray(at, at + pageBytes), at % blockSizeBytes];
      const found = store.stripes.find(blockAt(id, at), from, from + wanted.length);
      const range = { offset: found?.offset ?? 0, length: wanted.length };
      if (found === undefined) missing.push(at / pageBytes);
      else
        assert.ok(wanted.equals(await collect(store.read(found.blockFile.id, found.index, range))));
    }
    return missing;
  }

  /** Overwrites, appends or truncates. Returns the new bytes and the ranges that stay. */
  function edited(bytes: Buffer, edit: { at: number; length: number; truncates: boolean }) {
    const at = Math.min(edit.at, bytes.length);
    const rest = bytes.subarray(edit.truncates ? bytes.length : at + edit.length);
    const after = Buffer.concat([bytes.subarray(0, at), randomBytes(edit.length), rest]);
    const ranges = [
      { from: 0, to: at },
      { from: at + edit.length, to: after.length },
    ];
    return { after, ranges: ranges.filter(({ from, to }) => from < to) };
  }

  it("keep exactly the pages that a series of edits has not touched", async () => {
    const offset = fc.oneof(
      fc.integer({ min: 1, max: 3 * MiB }),
      fc.integer({ min: 1, max: 12 }).map((pages) => pages * pageBytes),
    );
    const length = fc.constantFrom(1, 4096, pageBytes, pageBytes + 1);
    const edit = fc.record({ at: offset, length, truncates: fc.boolean(), waits: fc.boolean() });
    const kind = fc.constantFrom("stripes", "blockFile" as const);
    let inode = 0;
    const check = fc.property(
      offset,
      kind,
      fc.array(edit, { minLength: 1, maxLength: 4 }),
      async (size, as, edits) => {
        let id = blockFileOf(++inode);
        let bytes: Buffer = randomBytes(size);
        let kept = Array.from({ length: Math.ceil(size / pageBytes) }, (_, page) => page);
        await cache(id, bytes, as);
        for (const each of edits) {
          const { after, ranges } = edited(bytes, each);
          const next = blockFileOf(inode, id.writeId + 1);
          const { writeId: from } = id;
          store.carryOvers.add({
            inode: id.inode,
            from,
            to: next.writeId,
            size: after.length,
            ranges,
          });
          kept = kept.filter((page) => {
            const [start, end] = [page * pageBytes, Math.min(after.length, (page + 1) * pageBytes)];
            return start < end && ranges.some((range) => range.from <= start && end <= range.to);
          });
          [id, bytes] = [next, after];
          if (each.waits) await store.carryOvers.pending;
        }
        const all = Array.from({ length: Math.ceil(bytes.length / pageBytes) }, (_, page) => page);
        assert.deepEqual(
          await missingPages(id, bytes),
          all.filter((page) => !kept.includes(page)),
        );
        await store.carryOvers.pending;
        await store.dropCache(() => true);
        assert.equal(store.tiers[0]!.usedBytes, 0);
      },
    );
    await fc.assert(check, { numRuns: 30 });
  });

  for (const [as, size, stripe] of [
    ["stripes", 2 * MiB + 5, 0],
    ["blockFile", maxJoinedBytes + pageBytes + 5, undefined],
  ] as const) {
    it(`rename ${as} at each append, leave nothing behind, and survive a restart`, async () => {
      let id = blockFileOf(1);
      let bytes: Buffer = randomBytes(size);
      await cache(id, bytes, as);
      const fileId = async () =>
        (await stat(store.peek(stripe === undefined ? id : { ...id, stripe })!.path)).ino;
      const first = await fileId();
      for (let i = 0; i < 3; i++) {
        const { after, ranges } = edited(bytes, { at: Infinity, length: 9, truncates: false });
        const next = blockFileOf(1, id.writeId + 1);
        const carryOver = { inode: id.inode, from: id.writeId, to: next.writeId, ranges };
        store.carryOvers.add({ ...carryOver, size: after.length });
        [id, bytes] = [next, after];
      }
      await store.carryOvers.pending;
      await store.close();
      await open();
      assert.equal(await fileId(), first);
      assert.equal(store.tiers[0]!.usedBytes, size - 5);
      assert.deepEqual(await missingPages(id, bytes), [Math.floor(size / pageBytes)]);
    });
  }
});
