import assert from "node:assert/strict";
import { setImmediate as nextTurn } from "node:timers/promises";
import { FileReader, type ReadSources } from "../../../src/client/read/file-reader.ts";
import { layoutWindowBytes } from "../../../src/client/read/layouts.ts";
import type { FileLayout } from "../../../src/rpc/protocol/namespace.ts";
import { layoutInStore } from "../reader-of.ts";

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
      for (const each of waiting.splice(0))
        each({ ...layout, status: { ...layout.status, version } });
      await nextTurn();
    };
    const reader = new FileReader({ layouts } as unknown as ReadSources, layout.status);
    return { reader, asked, answer };
  }

  it("requests eight windows at a time, each only once for all callers", async () => {
    const { reader, asked, answer } = readerOfWindows(10);
    const both = Promise.all([reader.locateAll(), reader.locateAll()]);
    assert.deepEqual(asked, [0, 1, 2, 3, 4, 5, 6, 7]);
    await answer();
    assert.deepEqual(asked.slice(8), [8, 9]);
    await answer();
    await both;
    assert(reader.isLocated);
  });

  it("discards a response for another version and stops", async () => {
    const { reader, asked, answer } = readerOfWindows(10);
    const locating = reader.locateAll();
    await answer(2);
    await locating;
    assert.equal(asked.length, 8);
    assert(!reader.isLocated);
  });

  it("restarts if it switches to a new version meanwhile", async () => {
    const { reader, answer } = readerOfWindows(2);
    const former = reader.locateAll();
    reader.adopt({ ...reader.status, version: 2 });
    const latter = reader.locateAll();
    await answer(2);
    await Promise.all([former, latter]);
    assert(reader.isLocated);
  });
});
