import assert from "node:assert/strict";
import { setImmediate as nextTurn } from "node:timers/promises";
import { FileReader, type ReadSources } from "../../../src/client/files/file-reader.ts";
import { type FileLayout, layoutWindowBytes } from "../../../src/rpc/protocol/types/layouts.ts";
import type { BlockRead } from "../../../src/blocks/types.ts";
import type { WorkerId } from "../../../src/lib/ids.ts";
import { layoutInStore, readerOf } from "../reader-of.ts";

describe("a reader that fetches the full layout of a large file", () => {
  /** Returns a reader of a file with `windows` layout windows, and its pending layout requests. */
  function readerOfWindows(windows: number) {
    const size = windows * layoutWindowBytes;
    const layout = layoutInStore({ size, blockSizeBytes: layoutWindowBytes, fingerprint: "a" });
    const asked: number[] = [];
    const waiting: ((layout: FileLayout) => void)[] = [];
    const layouts = {
      cached: () => undefined,
      fetch: (_: unknown, offset: number) => {
        asked.push(offset / layoutWindowBytes);
        return new Promise((resolve) => waiting.push(resolve));
      },
    };
    const answer = async (version = layout.status.version) => {
      await nextTurn();
      for (const each of waiting.splice(0))
        each({ ...layout, status: { ...layout.status, version } });
      await nextTurn();
    };
    const reader = new FileReader({ layouts } as unknown as ReadSources, layout.status);
    return { reader, asked, answer };
  }

  it("requests eight windows at a time, each only once for all callers", async () => {
    const { reader, asked, answer } = readerOfWindows(10);
    const both = Promise.all([reader.layouts.locateAll(), reader.layouts.locateAll()]);
    await nextTurn();
    assert.deepEqual(asked, [0, 1, 2, 3, 4, 5, 6, 7]);
    await answer();
    assert.deepEqual(asked.slice(8), [8, 9]);
    await answer();
    await both;
    assert(reader.layouts.isLocated);
  });

  it("looks for a passthrough file of several windows", async () => {
    const size = 3 * layoutWindowBytes;
    const whole = layoutInStore({
      size: layoutWindowBytes,
      blockSizeBytes: 2 ** 26,
      fingerprint: "a",
    });
    const holder = 7 as WorkerId;
    const first = { ...whole, status: { ...whole.status, size }, objectHolders: [holder] };
    const layouts = { cached: (_: unknown, offset: number) => (offset === 0 ? first : undefined) };
    const asked: unknown[] = [];
    const hold = async (file: { size: number }, workers: unknown) =>
      void asked.push([workers, file.size]);
    const local = { hold };
    await readerOf(first, {} as never, [holder], { layouts, local }).localFile();
    assert.deepEqual(asked, [[[holder], size]]);
  });

  it("needs one layout for a whole object, and keeps reading it after an overwrite", async () => {
    const size = 4096 * layoutWindowBytes;
    const whole = layoutInStore({
      size: layoutWindowBytes,
      blockSizeBytes: 2 ** 26,
      fingerprint: "a",
    });
    const holder = 7 as WorkerId;
    const first = { ...whole, status: { ...whole.status, size }, objectHolders: [holder] };
    const asked: number[] = [];
    const layouts = {
      cached: (_: unknown, offset: number) => (offset < layoutWindowBytes ? first : undefined),
      fetch: async (_: unknown, offset: number) => {
        asked.push(offset);
        return { ...whole, status: { ...whole.status, version: 2 } };
      },
    };
    const blocks = {
      async *read(worker: WorkerId, { blockIndex, ufs, length }: BlockRead) {
        assert.deepEqual([worker, blockIndex, ufs?.fingerprint], [holder, 16383, "a"]);
        yield Buffer.alloc(length, 1);
      },
    };
    const reader = readerOf(first, blocks, [holder], { layouts });
    await reader.layouts.locateAll();
    assert(reader.layouts.isLocated);
    assert.deepEqual(asked, []);
    assert.equal(await reader.readInto(Buffer.alloc(10), size - 10), 10);
    assert.equal(reader.status.version, 1);
  });

  it("discards a response for another version and stops", async () => {
    const { reader, asked, answer } = readerOfWindows(10);
    const locating = reader.layouts.locateAll();
    await answer(2);
    await locating;
    assert.equal(asked.length, 8);
    assert(!reader.layouts.isLocated);
  });

  it("restarts if it switches to a new version meanwhile", async () => {
    const { reader, answer } = readerOfWindows(2);
    const former = reader.layouts.locateAll();
    await nextTurn();
    reader.adopt({ ...reader.status, version: 2 });
    const latter = reader.layouts.locateAll();
    await answer(2);
    await Promise.all([former, latter]);
    assert(reader.layouts.isLocated);
  });
});
