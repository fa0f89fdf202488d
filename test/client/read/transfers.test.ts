import assert from "node:assert/strict";
import type { BlockRead } from "../../../src/blocks/types.ts";
import { piecesOf } from "../../../src/client/read/block-ranges.ts";
import { Transfers } from "../../../src/client/read/transfers.ts";
import { layoutInStore } from "../reader-of.ts";

describe("concurrent requests for places", () => {
  /** Returns the ranges of each call. The tokens of a data set's files differ only in their grants. */
  async function callsFor(options: { loads: boolean }) {
    const calls: BlockRead[][] = [];
    const pages = { locate: async (_: unknown, ranges: BlockRead[]) => calls.push(ranges) };
    const transfers = new Transfers({ pages, blocks: {} } as never);
    const layout = layoutInStore({ size: 9, blockSizeBytes: 2 ** 26, fingerprint: "a" });
    const pieces = [1, 2].flatMap((inode) => {
      const tokens = [{ signature: "same", grants: [{ inode }] }] as never;
      return [...piecesOf({ ...layout, tokens }, { offset: 0, length: 9 })];
    });
    await Promise.all(pieces.map((each) => transfers.locate({ id: "1" } as never, each, options)));
    return calls.map((ranges) =>
      ranges.map(({ ufs, token }) => [ufs?.path, token?.grants[0]?.inode]),
    );
  }

  it("share one call, in which each range to load has its own token", async () => {
    assert.deepEqual(await callsFor({ loads: true }), [
      [
        ["file", 1],
        ["file", 2],
      ],
    ]);
  });

  it("name no source and no token if they only probe", async () => {
    const none = [undefined, undefined];
    assert.deepEqual(await callsFor({ loads: false }), [[none, none]]);
  });
});
