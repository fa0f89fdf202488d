/** Tests how a worker pages through the layout of a heavily fragmented file while reading it. */
import { Readable } from "node:stream";
import { buffer } from "node:stream/consumers";
import assert from "node:assert/strict";
import { hasCode } from "../../../src/lib/errors.ts";
import type { InodeId, WorkerId, WriteId } from "../../../src/lib/ids.ts";
import type { FileLayout, Segment } from "../../../src/rpc/protocol/types/layouts.ts";
import { holeBytesOf, layoutPages } from "../../../src/worker/read/layout-pages.ts";
import {
  type LayoutSourceOptions,
  readWholeFile,
  type ReadObject,
} from "../../../src/worker/read/layout-source.ts";

const writeId = 7 as WriteId;
const going = new AbortController().signal;

/** Fakes a master for a file of `size` one-byte extents, with `perPage` extents per response. */
function master({
  size,
  perPage,
  versionAt,
}: {
  size: number;
  perPage: number;
  versionAt?: number;
}) {
  const asked: number[] = [];
  const page = (offset: number): FileLayout => {
    const end = Math.min(size, offset + perPage);
    const segments = Array.from({ length: end - offset }, (_, i): Segment => {
      // Reverse the order within the block, so that no extents are contiguous.
      const block = { writeId, blockIndex: 0, offset: size - 1 - offset - i, length: size };
      return { fileOffset: offset + i, length: 1, block, locations: [] };
    });
    const version = versionAt !== undefined && offset >= versionAt ? 2 : 1;
    const status = { inode: 1 as InodeId, version, size } as FileLayout["status"];
    const ufs = undefined;
    return { status, blockSizeBytes: size, segments, ufs, end: end < size ? end : undefined };
  };
  const ask: LayoutSourceOptions["ask"] = ({ offset }, signal) => {
    signal.throwIfAborted();
    asked.push(offset);
    return Promise.resolve(page(offset));
  };
  return { first: page(0), ask, asked };
}

/** Fakes a worker that has all data locally. Byte n of its block file has the value n. */
function worker(ask: LayoutSourceOptions["ask"]): LayoutSourceOptions {
  return {
    ask,
    worker: () => 1 as WorkerId,
    client: {} as LayoutSourceOptions["client"],
    read: async function* ({ offset, length }) {
      yield await Promise.resolve(Uint8Array.from({ length }, (_, i) => offset + i));
    },
  };
}

describe("Reading a file with a paginated layout", () => {
  it("returns every byte once and in order", async () => {
    const { first, ask } = master({ size: 200, perPage: 7 });
    const parts: Uint8Array[] = [];
    for await (const part of readWholeFile(first, worker(ask), going)) parts.push(part);
    const wanted = Buffer.from(Array.from({ length: 200 }, (_, i) => 199 - i));
    assert.ok(wanted.equals(Buffer.concat(parts)));
  });

  it("reports the local error if no other worker has the data", async () => {
    const { first, ask } = master({ size: 200, perPage: 7 });
    const read = () => assert.fail("the store refuses");
    const reading = readWholeFile(first, { ...worker(ask), read }, going)[Symbol.asyncIterator]();
    await assert.rejects(
      reading.next(),
      /no worker has them; reading on this worker also failed: the store refuses/,
    );
  });

  it("returns zeros only for the write that is known to be lost", async () => {
    const { first, ask } = master({ size: 20, perPage: 7 });
    const sources = { ...worker(ask), read: () => assert.fail("the store refuses") };
    assert.deepEqual(await buffer(readWholeFile(first, sources, going, writeId)), Buffer.alloc(20));
    const other = (writeId + 1) as WriteId;
    await assert.rejects(buffer(readWholeFile(first, sources, going, other)), /no worker has them/);
  });

  it("takes the bytes of the UFS object from the given reader, on every page", async () => {
    const { first, ask } = master({ size: 20, perPage: 7 });
    const layout = { ...first, ufs: { writeId } } as FileLayout;
    const readObject: ReadObject = ({ offset }) => Readable.from([Uint8Array.of(offset)]);
    const bytes = await buffer(
      readWholeFile(layout, worker(ask), going, undefined, [], readObject),
    );
    assert.deepEqual([...bytes], [...Array(20).keys()]);
  });

  it("fails instead of mixing two versions", async () => {
    const { first, ask } = master({ size: 200, perPage: 7, versionAt: 100 });
    let read = 0;
    await assert.rejects(
      async () => {
        for await (const part of readWholeFile(first, worker(ask), going)) read += part.length;
      },
      (error) => hasCode(error, "Stale"),
    );
    assert.ok(read < 107, "bytes of another version were read");
  });

  it("counts holes across all pages", async () => {
    const { first, ask } = master({ size: 200, perPage: 7 });
    const isHole = (offset: number) => offset % 3 === 0;
    const sparse = (page: FileLayout): FileLayout => ({
      ...page,
      segments: page.segments.map((segment) =>
        isHole(segment.fileOffset) ? { ...segment, block: undefined } : segment,
      ),
    });
    const asking: typeof ask = async (wanted, signal) => sparse(await ask(wanted, signal));
    assert.equal(await holeBytesOf(sparse(first), asking, going), 67);
  });

  it("uses bounded memory for any file size", async () => {
    const { first, ask, asked } = master({ size: 10_000, perPage: 10 });
    let read = 0;
    for await (const page of layoutPages(first, ask, going)) {
      // Let the layout prefetch reach its limit.
      for (let turns = 0; turns < 100; turns++) await Promise.resolve();
      read++;
      assert.ok(asked.length <= read + 16, `${String(asked.length)} pages after ${String(read)}`);
      if (read === 500) break;
      assert.equal(page.segments.length, 10);
    }
    const { length } = asked;
    await new Promise(setImmediate);
    assert.ok(asked.length <= length + 1, "it is asked for though nobody reads on");
  });
});
