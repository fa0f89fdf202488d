import assert from "node:assert/strict";
import { pagesOf, pagesUntilShort } from "../../../src/lib/collections/pages.ts";

describe("pagesOf", () => {
  it("follows every cursor, even 0 and that of an empty page", async () => {
    const pages = [{ items: [], next: 1 }, { items: ["b"] }];
    const fetch = async (at?: number) =>
      at === undefined ? { items: ["a"], next: 0 } : pages[at]!;
    const found = [];
    for await (const { items } of pagesOf(fetch, ({ next }) => next)) found.push(items);
    assert.deepEqual(found, [["a"], [], ["b"]]);
  });

  it("fetches nothing after the consumer has left", async () => {
    let count = 0;
    const endless = pagesOf(
      async () => ++count,
      (page) => page,
    );
    for await (const page of endless) if (page === 2) break;
    assert.equal(count, 2);
  });
});

describe("pagesUntilShort", () => {
  it("continues after a full page and stops after a short one", async () => {
    const pagesUpTo = async (end: number) => {
      const fetch = async (last: number = 0) => [last + 1, last + 2].filter((item) => item <= end);
      const found = [];
      for await (const page of pagesUntilShort(2, fetch)) found.push(page);
      return found;
    };
    assert.deepEqual(await pagesUpTo(3), [[1, 2], [3]]);
    assert.deepEqual(await pagesUpTo(4), [[1, 2], [3, 4], []]);
  });
});
