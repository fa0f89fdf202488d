import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { setImmediate as nextTurn } from "node:timers/promises";
import type { BlockRead } from "../../../src/blocks/types.ts";
import { WeirError } from "../../../src/lib/errors.ts";
import type { WriteId } from "../../../src/lib/ids.ts";
import type { Segment } from "../../../src/rpc/protocol/types/layouts.ts";
import { type LayoutSourceOptions, readRangeOf } from "../../../src/worker/read/layout-source.ts";
import { layoutInStore } from "../../client/reader-of.ts";
import { collect, never } from "../tools.ts";

const MiB = 1024 * 1024;

describe("a worker's read of a partly changed object", () => {
  const content = randomBytes(24 * MiB);
  const whole = layoutInStore({ size: content.length, blockSizeBytes: 8 * MiB, fingerprint: "f" });
  // The first 4 KiB of every 128 KiB were overwritten.
  const segments = whole.segments.flatMap(({ fileOffset, length, block }) =>
    Array.from({ length: length / 2 ** 17 }, (_, i): Segment[] => {
      const part = (offset: number, size: number, writeId: WriteId) => ({
        fileOffset: fileOffset + offset,
        length: size,
        locations: [],
        block: { ...block!, writeId, offset },
      });
      const at = i * 2 ** 17;
      return [part(at, 4096, 999 as WriteId), part(at + 4096, 2 ** 17 - 4096, block!.writeId)];
    }).flat(),
  );
  const read = async (
    range: { offset: number; length: number },
    isStale = (_: BlockRead) => false,
  ) => {
    const counts = { requests: 0, running: 0, maxRunning: 0 };
    const options = {
      worker: () => undefined,
      read: async function* (request: BlockRead) {
        if (request.ufs !== undefined) {
          counts.requests++;
          counts.maxRunning = Math.max(counts.maxRunning, ++counts.running);
          await nextTurn();
          counts.running--;
          if (isStale(request)) throw new WeirError("Stale", "Cannot read: the object changed");
        }
        const at = request.blockIndex * 8 * MiB + request.offset;
        yield content.subarray(at, at + request.length);
      },
    } as unknown as LayoutSourceOptions;
    const got = await collect(readRangeOf({ ...whole, segments }, range, options, never));
    assert.ok(got.equals(content.subarray(range.offset, range.offset + range.length)));
    return [counts.requests, counts.maxRunning];
  };

  it("makes a few large requests at once, and none beyond its range", async () => {
    assert.deepEqual(await read({ offset: 0, length: content.length }), [6, 4]);
    assert.deepEqual(await read({ offset: 7 * MiB + 5, length: 2 * MiB }), [2, 2]);
  });

  it("does not need the overwritten bytes of an object that has changed", async () => {
    await read({ offset: 0, length: MiB }, ({ length }) => length > 2 ** 17);
  });
});
