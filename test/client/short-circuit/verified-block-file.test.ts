import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { open, writeFile } from "node:fs/promises";
import { join } from "node:path";
import * as fc from "fast-check";
import { LocalBlockFile } from "../../../src/client/short-circuit/local-block-file.ts";
import {
  maxVerifyAllBytes,
  VerifiedBlockFile,
  verifiedMs,
} from "../../../src/client/short-circuit/verified-block-file.ts";
import { unitBytes } from "../../../src/lib/codec/chunk-checksums.ts";
import type { CachedRead } from "../../../src/lib/os/cached-read.ts";
import { crcsOf } from "../../../src/worker/short-circuit/checksums.ts";
import { blockOf } from "../../../src/worker/storage/data-files.ts";
import { ManualClock } from "../../support/manual-clock.ts";
import { flipByte, temporaryDirectory } from "../../worker/tools.ts";

describe("a verified block file", () => {
  const blockSizeBytes = 2 * unitBytes;
  const content = randomBytes(5 * unitBytes + 99);
  const clock = new ManualClock();
  const files: LocalBlockFile[] = [];
  let root: Awaited<ReturnType<typeof temporaryDirectory>>;

  before(async () => {
    root = await temporaryDirectory();
  });
  after(async () => {
    for (const file of files) await file.retire();
    await root.remove();
  });

  async function opened(length = content.length, readCached?: CachedRead) {
    const path = join(root.path, "file");
    await writeFile(path, content);
    const place = { base: 0, length, inMemory: readCached === undefined, readCached };
    files.push(new LocalBlockFile(await open(path), place));
    const crcs = (i: number) =>
      crcsOf(blockOf(content.subarray(i * blockSizeBytes, (i + 1) * blockSizeBytes)));
    const failures: number[] = [];
    const local = new VerifiedBlockFile(files.at(-1)!, {
      base: 0,
      length,
      firstBlock: crcs(0),
      blockSizeBytes,
      clock,
      fetch: async (index) => crcs(index),
      onFailure: async (index, offset) => void failures.push(index * blockSizeBytes + offset),
    });
    return { local, failures, flip: (at: number) => flipByte(path, at) };
  }

  it("refuses exactly the reads that touch a corrupt unit", async () => {
    const position = fc.nat(content.length - 1);
    const reads = fc.array(fc.tuple(position, fc.integer({ min: 1, max: 3 * unitBytes })));
    await fc.assert(
      fc.property(position, reads, async (flipped, ranges) => {
        const { local, failures, flip } = await opened();
        await flip(flipped);
        const unit = flipped - (flipped % unitBytes);
        for (const [at, length] of ranges) {
          const expected = content.subarray(at, at + length);
          const target = Buffer.alloc(expected.length);
          const isIntact = at >= unit + unitBytes || at + length <= unit;
          assert.equal(await local.read(target, at), isIntact);
          assert.deepEqual(failures.splice(0), isIntact ? [] : [unit]);
          if (isIntact) assert.ok(target.equals(expected));
        }
        assert.equal(await local.verifyAll(), false);
      }),
      { numRuns: 40 },
    );
  });

  it("trusts a verified unit only for a limited time", async () => {
    const { local, flip } = await opened();
    const outcomes = async () => [await local.read(Buffer.alloc(1), 0), await local.verifyAll()];
    await outcomes();
    await flip(7);
    assert.deepEqual(await outcomes(), [true, true]);
    clock.advance(verifiedMs);
    assert.deepEqual(await outcomes(), [false, false]);
  });

  it("keeps concurrent unaligned reads apart", async () => {
    const { local } = await opened();
    await local.read(Buffer.alloc(1), 4 * unitBytes);
    const read = async (at: number) => {
      const target = Buffer.alloc(100);
      assert.equal(await local.read(target, at), true);
      assert.deepEqual(target, content.subarray(at, at + 100));
    };
    await Promise.all([read(1), read(unitBytes + 1)]);
  });

  it("reads the end of a block that has grown since the lease", async () => {
    const { local } = await opened(3 * unitBytes + 5);
    assert.equal(await local.read(Buffer.alloc(5), 3 * unitBytes), true);
  });

  it("does not start to verify a huge file as a whole", async () => {
    const { local, failures, flip } = await opened(maxVerifyAllBytes + 1);
    await flip(0);
    assert.deepEqual([await local.verifyAll(), failures], [false, []]);
  });
});
