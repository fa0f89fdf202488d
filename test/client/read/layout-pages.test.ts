/** Tests assembling a layout from several pages while the file may change. */
import assert from "node:assert/strict";
import { inPages } from "../../../src/client/read/layouts.ts";
import type { FileLayout, Segment } from "../../../src/rpc/protocol/types/layouts.ts";

/** Fakes a master whose pages cover `max` bytes, with a separate hole for each byte. */
function answering(versionOf: (asked: number) => number) {
  const asked: { offset: number; length: number; max: number | undefined }[] = [];
  const ask = async (page: (typeof asked)[number]): Promise<FileLayout> => {
    asked.push(page);
    const { offset, length } = page;
    const told = page.max === undefined ? length : Math.min(length, 10);
    const segments = Array.from({ length: told }, (_, i): Segment => {
      return { fileOffset: offset + i, length: 1, block: undefined, locations: [] };
    });
    const status = { version: versionOf(asked.length) } as FileLayout["status"];
    const end = told < length ? offset + told : undefined;
    return { status, blockSizeBytes: 100, segments, ufs: undefined, end };
  };
  return { ask, asked };
}

const wanted = Array.from({ length: 35 }, (_, i) => 5 + i);
const range = { offset: 5, length: 35 };
const offsetsOf = ({ segments }: FileLayout) => segments.map(({ fileOffset }) => fileOffset);

describe("A paginated layout", () => {
  it("is fetched page by page to the end of the requested range", async () => {
    const { ask, asked } = answering(() => 1);
    const layout = await inPages(range, ask);
    assert.deepEqual(offsetsOf(layout), wanted);
    assert.equal(layout.end, undefined);
    assert.equal(asked.length, 4);
  });

  it("keeps the age of its first page if data moves between pages", async () => {
    const { ask, asked } = answering(() => 1);
    const layout = await inPages(range, async (page) => {
      const answer = await ask(page);
      return { ...answer, status: { ...answer.status, placement: asked.length } };
    });
    assert.equal(layout.status.placement, 1);
  });

  it("is restarted when the file version changes", async () => {
    const { ask, asked } = answering((n) => (n < 3 ? 1 : 2));
    const layout = await inPages(range, ask);
    assert.deepEqual(offsetsOf(layout), wanted);
    assert.equal(layout.status.version, 2);
    assert.equal(asked.length, 3 + 4);
  });

  it("is fetched in one request if the version keeps changing", async () => {
    const { ask, asked } = answering((n) => n);
    const layout = await inPages(range, ask);
    assert.deepEqual(offsetsOf(layout), wanted);
    assert.deepEqual(asked.at(-1), { ...range, max: undefined });
  });
});
