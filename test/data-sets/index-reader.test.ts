/** Compares the queries of a data set's index with a list of its rows. */
import assert from "node:assert/strict";
import * as fc from "fast-check";
import { differences } from "../../src/data-sets/compare.ts";
import { IndexReader, indexCache, Spans } from "../../src/data-sets/index-reader.ts";
import type { Row } from "../../src/data-sets/page.ts";
import { PartWriter } from "../../src/data-sets/part.ts";
import { batchesOf } from "../../src/lib/collections/batches.ts";
import type { IndexPart } from "../../src/rpc/protocol/data-sets.ts";
import { sumAll, totalsOf } from "../../src/data-sets/totals.ts";

const objectId = "0123456789abcdef012345";

function rowOf(key: string, size = key.length): Row {
  const fingerprint = size % 2 === 0 ? `${String(size).padStart(32, "0")}-2` : `é${size}`;
  const kind = (["file", "executable", "symlink"] as const)[size % 3]!;
  const object = key.endsWith("/") ? undefined : { size, fingerprint, kind, id: objectId };
  return { key, mtimeSec: 1_700_000_000 + size, object };
}

function partOf(id: string, rows: readonly Row[]): { part: IndexPart; content: Buffer } {
  const writer = new PartWriter();
  for (const row of rows) writer.add(row);
  const { content, span } = writer.finish();
  return { part: { ...span, id, path: id, fingerprint: "" }, content };
}

function readerOf(parts: readonly IndexPart[], contentOf: (id: string) => Buffer): IndexReader {
  const read = async ({ id }: IndexPart, offset: number, length: number) =>
    contentOf(id).subarray(offset, offset + length);
  return new IndexReader(new Spans(parts), read, indexCache(100_000), {
    readsAhead: parts.length % 2 === 1,
  });
}

describe("the index of a data set", () => {
  // These characters sort on both sides of the slash, where the orders of keys and of names differ.
  const name = fc.string({
    unit: fc.constantFrom("a", "-", ".", "0", "\xff"),
    minLength: 1,
    maxLength: 3,
  });
  const paths = fc.array(fc.array(name, { minLength: 1, maxLength: 3 }), {
    maxLength: 400,
    size: "max",
  });

  it("answers lookups, listings and totals as its rows do", async function () {
    this.timeout(60_000);
    const check = async (files: string[][], rowsPerPart: number, limit: number) => {
      const keysOf = (names: string[]) =>
        names.map((_, i) => names.slice(0, i + 1).join("/") + (i < names.length - 1 ? "/" : ""));
      const all = new Set(files.flatMap(keysOf));
      const keys = [...all].filter((key) => !all.has(`${key}/`)).sort();
      const rows = keys.map((key) => rowOf(key));
      const parts = Array.from(batchesOf(rows, rowsPerPart), (some, i) => partOf(String(i), some));
      const index = readerOf(
        parts.map(({ part }) => part),
        (id) => parts[Number(id)]!.content,
      );

      for (const [position, row] of rows.entries()) {
        assert.deepEqual(await index.find(row.key), { ...row, position });
        assert.deepEqual(await index.entryAt(position), { ...row, position });
        assert.equal(await index.find(`${row.key}z`), undefined);
      }
      const last = rows.filter(({ object }) => object).at(-1);
      if (last) assert.equal((await index.fileAt(index.totals.files - 1)).key, last.key);
      for (const directory of ["", ...keys.filter((key) => key.endsWith("/")).slice(0, 20)]) {
        const below = rows.filter(({ key }) => key.startsWith(directory) && key !== directory);
        const nameOf = ({ key }: Row) => key.slice(directory.length).split("/")[0]!;
        const expected = [...new Set(below.map(nameOf))]
          .sort()
          .map((each) => directory + each + (keys.includes(`${directory}${each}/`) ? "/" : ""));
        const listed: Row[] = [];
        for (let more = true; more;) {
          const after = listed.length === 0 ? "" : nameOf(listed.at(-1)!);
          const page = await index.children(directory, after, limit);
          listed.push(...page);
          more = page.length === limit;
        }
        assert.deepEqual(
          listed.map(({ key }) => key),
          expected,
        );
        assert.deepEqual(await index.totalsBelow(directory), sumAll(below.map(totalsOf)));
      }
    };
    const inputs = [paths, fc.constantFrom(7, 300, 1000), fc.constantFrom(1, 3, 500)] as const;
    await fc.assert(fc.property(...inputs, check), { numRuns: 20 });
  });

  it("names the files that differ from another generation", async () => {
    const versions = fc.dictionary(name, fc.constantFrom("0", "1"), { maxKeys: 400, size: "max" });
    const indexOf = (files: Record<string, string>) => {
      const rows = Object.keys(files)
        .sort()
        .map((key) => {
          return { ...rowOf(key), object: { ...rowOf(key).object!, id: files[key]!.repeat(22) } };
        });
      const parts = Array.from(batchesOf(rows, 40), (some, i) => partOf(String(i), some));
      return readerOf(
        parts.map(({ part }) => part),
        (id) => parts[Number(id)]!.content,
      );
    };
    const check = async (before: Record<string, string>, after: Record<string, string>) => {
      const keys = Object.keys({ ...before, ...after }).filter((key) => before[key] !== after[key]);
      const kindOf = (key: string) => (!before[key] ? "added" : after[key] ? "changed" : "removed");
      const found = [];
      for await (const each of differences(indexOf(before), indexOf(after))) found.push(each);
      assert.deepEqual(
        found,
        keys.sort().map((key) => ({ key, kind: kindOf(key) })),
      );
    };
    await fc.assert(fc.property(versions, versions, check), { numRuns: 30 });
  });

  it("finds files beyond position 2^32", async () => {
    const rows = 131_072;
    const keyOf = (n: number) => `f${String(n).padStart(11, "0")}`;
    const wanted = 2 ** 32 + 77_777;
    const first = wanted - (wanted % rows);
    const real = partOf(
      "real",
      Array.from({ length: rows }, (_, i) => rowOf(keyOf(first + i), i)),
    );
    const earlier = Array.from({ length: first / rows }, (_, i) => {
      return { ...real.part, id: String(i), firstKey: keyOf(i * rows) };
    });
    const index = readerOf([...earlier, real.part], () => real.content);
    const expected = { ...rowOf(keyOf(wanted), wanted - first), position: wanted };
    assert.deepEqual(await index.find(keyOf(wanted)), expected);
    assert.deepEqual(await index.fileAt(wanted), expected);
  });

  it("reports any damaged byte", async () => {
    const { part, content } = partOf("part", [rowOf("a"), rowOf("b/"), rowOf("b/c")]);
    for (const at of content.keys()) {
      const damaged = Buffer.from(content);
      damaged[at]! ^= 1;
      await assert.rejects(readerOf([part], () => damaged).find("a"), { code: "Corrupt" });
    }
  });
});
