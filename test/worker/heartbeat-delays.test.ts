/** Tests that bulk work without I/O returns to the event loop, on which heartbeats run. */
import assert from "node:assert/strict";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { chunkChecksumsOf } from "../../src/lib/codec/chunk-checksums.ts";
import { MemoryFile } from "../../src/lib/os/memory-file.ts";
import type { FileLayout } from "../../src/rpc/protocol/types/layouts.ts";
import { type LayoutSourceOptions, readWholeFile } from "../../src/worker/read/layout-source.ts";
import { checkBlock, readBlockFile } from "../../src/worker/block-files/block-reader.ts";
import { withTempDir } from "../support/temp-dir.ts";

const size = 32 * 2 ** 20;

/** Asserts that no event loop iteration sees more than a quarter of the data. */
async function assertInSteps(pieces: AsyncIterable<{ readonly length: number }>): Promise<void> {
  let [inIteration, total] = [0, 0];
  for await (const { length } of pieces) {
    if (inIteration === 0) setImmediate(() => (inIteration = 0));
    inIteration += length;
    total += length;
    assert.ok(inIteration <= size / 4, `${inIteration} bytes in one iteration`);
  }
  assert.equal(total, size);
}

describe("a worker's event loop", () => {
  it("keeps running while a block in memory is read or checked", () =>
    withTempDir(async (directory) => {
      const bytes = Buffer.alloc(size, 1);
      await writeFile(join(directory, "block"), bytes);
      const file = new MemoryFile(join(directory, "block"));
      const block = { length: size, crcs: chunkChecksumsOf(bytes) };
      try {
        await assertInSteps(
          readBlockFile({ file, inMemory: true }, 0, block, { offset: 0, length: size }),
        );
        await assertInSteps(checkBlock(file, 0, block));
      } finally {
        await file.close();
      }
    }));

  it("keeps running while a sparse file is read", async () => {
    const layout = { status: { size }, segments: [] } as unknown as FileLayout;
    const sources = { worker: () => undefined } as unknown as LayoutSourceOptions;
    await assertInSteps(readWholeFile(layout, sources, new AbortController().signal));
  });
});
