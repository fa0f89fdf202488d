import assert from "node:assert/strict";
import { Cell } from "../../../../src/master/metastore/cache/cell.ts";
import { RowTable } from "../../../../src/master/metastore/cache/row-table.ts";

/** Returns a clean cell for a row on disk. */
function stored(key: string, bytes: Uint8Array | undefined): Cell {
  const cell = new Cell(key);
  if (bytes !== undefined) cell.setStored(bytes);
  return cell;
}

describe("table of rows", () => {
  it("A11: respects its byte limit and keeps hot and dirty rows", () => {
    const unflushed = stored("unflushed", new Uint8Array([2]));
    unflushed.generation = 1;
    const cache = new RowTable(300_000);
    cache.set(unflushed);
    const hot = stored("hot", new Uint8Array([1]));
    const absent = stored("absent", undefined);
    cache.set(hot);
    cache.set(absent);
    for (let i = 0; i < 10_000; i++) {
      cache.set(stored(`cold/${i}`, new Uint8Array(100)));
      assert.equal(cache.get("hot"), hot);
      assert.equal(cache.get("absent"), absent);
    }
    assert.equal(cache.get("unflushed"), unflushed);
    let kept = 0;
    for (let i = 0; i < 10_000; i++) if (cache.get(`cold/${i}`) !== undefined) kept++;
    assert.ok(kept > 100 && kept * 600 <= 300_000, `${kept} kept`);
  });

  it("forgets a removed row even if recently read", () => {
    const cache = new RowTable(3_000_000);
    const keys = Array.from({ length: 2000 }, (_, i) => `edge/${i}`);
    const cells = keys.map((key) => stored(key, undefined));
    for (const cell of cells) cache.set(cell);
    for (const cell of cells) assert.equal(cache.get(cell.key), cell);
    for (const { key } of cells) {
      cache.get(key);
      cache.delete(key);
      assert.equal(cache.get(key), undefined);
    }
    const entered = stored("edge/1", new Uint8Array([1]));
    cache.set(entered);
    assert.equal(cache.get("edge/1"), entered);
    cache.clear();
    assert.equal(cache.get("edge/1"), undefined);
  });

  it("accounts for row growth", () => {
    const table = new RowTable(100_000);
    table.set(new Cell("grows"));
    table.grew(200_000);
    table.set(new Cell("next"));
    table.grew(200_000);
    table.set(new Cell("another"));
    table.grew(200_000);
    table.set(new Cell("last"));
    assert.equal(table.get("grows"), undefined);
  });
});
