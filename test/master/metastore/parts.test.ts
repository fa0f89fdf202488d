import assert from "node:assert/strict";
import fc from "fast-check";
import { Cell } from "../../../src/master/metastore/cache/cell.ts";
import { decodeChunk, encodeChunk } from "../../../src/master/metastore/snapshot/chunk-codec.ts";
import { Overlay } from "../../../src/master/metastore/cache/overlay.ts";
import { PinnedRanges } from "../../../src/master/metastore/pinned-ranges.ts";
import { RowTable } from "../../../src/master/metastore/cache/row-table.ts";
import { KeysByKind, SortedKeys } from "../../../src/master/metastore/cache/sorted-keys.ts";
import { StateHash } from "../../../src/master/metastore/state-hash.ts";
import { scanNearbyRanges } from "../../../src/master/metastore/batched-scan.ts";
import { type KeyValue, prefixRange, type ScanRange } from "../../../src/master/metastore/types.ts";

const latin1 = fc.string({
  unit: fc.integer({ min: 0, max: 255 }).map((c) => String.fromCharCode(c)),
});
const row = fc.tuple(latin1, fc.uint8Array({ maxLength: 40 }));

/** Returns a clean cell for a row on disk. */
function stored(key: string, bytes: Uint8Array | undefined): Cell {
  const cell = new Cell(key);
  if (bytes !== undefined) cell.setStored(bytes);
  return cell;
}

describe("chunks of a snapshot", () => {
  it("round-trip", () => {
    fc.assert(
      fc.property(fc.array(row), (rows) => {
        const back = decodeChunk(encodeChunk(rows));
        assert.deepEqual(back, rows);
      }),
    );
  });

  it("are refused when any byte is damaged or missing", () => {
    const chunk = encodeChunk([
      ["a/\xff", new Uint8Array([1, 2, 3])],
      ["b", new Uint8Array(0)],
    ]);
    for (let at = 0; at < chunk.length; at++) {
      const damaged = chunk.slice();
      damaged[at] = damaged[at]! ^ 0x40;
      assert.throws(() => decodeChunk(damaged), { code: "Corrupt" });
      assert.throws(() => decodeChunk(chunk.slice(0, at)), { code: "Corrupt" });
    }
  });
});

describe("ranges that were read ahead", () => {
  const keyOf = (i: number) => `a/${String(i).padStart(6, "0")}`;

  it("cost only as much as the rows scanned", async () => {
    let looks = 0;
    const rows = Array.from(
      { length: 50_000 },
      (_, i): KeyValue => [keyOf(2 * i), new Uint8Array(1)],
    );
    const counted = new Proxy(rows, {
      get: (of, place) => {
        looks++;
        return Reflect.get(of, place) as unknown;
      },
    });
    const pins = new PinnedRanges();
    const whole = prefixRange("a/");
    await pins.pin(whole, async () => counted);
    const wanted = { from: keyOf(60_001), to: whole.to, since: keyOf(0), limit: 2 };
    const found = pins.scan(wanted, [], () => undefined).map(([key]) => key);
    assert.deepEqual(found, [60_000, 60_002, 60_004].map(keyOf));
    assert.ok(looks < 100, `${String(looks)} looks`);
  });
});

describe("merged ranges", () => {
  it("return the same rows as separate reads", async () => {
    const keyOf = (i: number) => String(1000 + i);
    const place = fc.nat(400);
    const range = fc.tuple(place, fc.nat(100), fc.nat(9), fc.option(fc.nat(3), { nil: undefined }));
    const many = { minLength: 16, maxLength: 80 };
    let surveyed = 0;
    const property = fc.asyncProperty(
      fc.uniqueArray(place, { size: "max", maxLength: 300 }),
      fc.array(range, { size: "max", ...many }),
      async (places, wanted) => {
        const rows = places
          .map(keyOf)
          .sort()
          .map((key): KeyValue => [key, new Uint8Array(0)]);
        const read = async ({ since, from, to }: ScanRange, limit?: number) => [
          ...rows.filter(([key]) => since! <= key && key < from).slice(-1),
          ...rows.filter(([key]) => from <= key && key < to).slice(0, limit),
        ];
        const ranges = wanted.map(([at, reach, length, limit]) => ({
          ...{ since: keyOf(at - reach), from: keyOf(at), to: keyOf(at + length), limit },
        }));
        for (const [each, found] of await scanNearbyRanges(ranges, read)) {
          assert.deepEqual(found, await read(each, each.limit));
          surveyed++;
        }
      },
    );
    await fc.assert(property);
    assert.ok(surveyed > 100);
  });
});

describe("rows that were read ahead", () => {
  it("are found without a scan while more are loading", async () => {
    let looks = 0;
    const keyOf = (range: number, i: number) => `${range}/${String(i).padStart(6, "0")}`;
    const rowsOf = (range: number) =>
      new Proxy(
        Array.from({ length: 5000 }, (_, i): KeyValue => {
          return [keyOf(range, 2 * i), new Uint8Array([range, i])];
        }),
        {
          get: (of, place) => {
            looks++;
            return Reflect.get(of, place) as unknown;
          },
        },
      );
    const pins = new PinnedRanges();
    const ranges = [5, 1, 4, 2, 3].map((of) => [of, prefixRange(`${of}/`)] as const);
    for (const [of, range] of ranges) {
      await pins.pin(range, async () => rowsOf(of));
      assert.deepEqual(pins.valueOf(keyOf(5, 700)), new Uint8Array([5, 350]));
      assert.deepEqual(pins.valueOf(keyOf(of, 0)), new Uint8Array([of, 0]));
      assert.equal(pins.valueOf(keyOf(of, 701)), undefined);
    }
    for (const [, range] of ranges.slice(0, 2)) pins.unpin(range);
    assert.equal(pins.valueOf(keyOf(5, 700)), undefined);
    assert.deepEqual(pins.valueOf(keyOf(4, 2)), new Uint8Array([4, 1]));
    assert.ok(looks < 2000, `${String(looks)} looks`);
  });
});

describe("sorted keys", () => {
  it("reads ranges like a sorted set, however adding and reading alternate [slow]", () => {
    const key = fc.integer({ min: 0, max: 9000 }).map((n) => n.toString(36));
    fc.assert(
      fc.property(
        fc.array(fc.tuple(fc.array(key, { maxLength: 2000, size: "max" }), key, key), {
          maxLength: 6,
        }),
        (rounds) => {
          const keys = new KeysByKind();
          const model = new Set<string>();
          for (const [added, from, to] of rounds) {
            for (const each of added) {
              keys.add(each);
              model.add(each);
            }
            const inOrder = [...model].filter((each) => each >= from && each < to).sort();
            assert.deepEqual([...keys.range(from, to)], inOrder);
            assert.deepEqual([...keys.backwards(from, to)], inOrder.reverse());
            assert.deepEqual([...keys.range("", "\xff")], [...model].sort());
          }
        },
      ),
      { numRuns: 50 },
    );
  });

  it("handles duplicate keys that cannot be partitioned", () => {
    const keys = new SortedKeys();
    for (let i = 0; i < 3000; i++)
      keys.add(i % 50 === 0 ? `other${String(i).padStart(4, "0")}` : "same");
    assert.deepEqual([...keys.range("other2900", "same\0")], ["other2900", "other2950", "same"]);
    assert.deepEqual([...keys.backwards("other2950", "same\0")], ["same", "other2950"]);
  });

  const count = 20_000;
  const orders: readonly [string, (i: number) => number][] = [
    ["in order", (i) => i],
    ["in no order", (i) => (i * 7919) % count],
    ["that come and go", (i) => (i % 2 === 0 ? i : count - i)],
  ];
  for (const [name, numberOf] of orders) {
    it(`sorts only the range read, for keys ${name}`, () => {
      let looks = 0;
      /** A key that counts how often it is compared. */
      const keyOf = (number: number) => {
        const text = String(number).padStart(6, "0");
        const look = () => {
          looks++;
          return text;
        };
        return { toString: look, valueOf: look } as unknown as string;
      };
      const keys = new SortedKeys();
      for (let i = 0; i < count; i++) keys.add(keyOf(numberOf(i)));
      assert.equal(looks, 0);
      const looksFor = (read: Iterable<string>) => {
        looks = 0;
        const first: string[] = [];
        for (const key of read) if (first.push(key) === 100) break;
        const looked = looks;
        assert.deepEqual(first.map(String), first.map(String).sort());
        assert.equal(first.length, 100);
        return looked;
      };
      // Each comparison counts twice. A full sort would take 14 comparisons per key.
      const first = looksFor(keys.range("007000", "1"));
      assert.ok(first < 7 * count, `the first one looked ${String(first)} times`);
      const second = looksFor(keys.range("007050", "1"));
      assert.ok(second < count, `the second one looked ${String(second)} times`);
      for (const number of [7, 7001, 7002]) keys.add(keyOf(number));
      const third = looksFor(keys.range("007050", "1"));
      assert.ok(third < count, `the third one looked ${String(third)} times`);
    });
  }
});

describe("state hash", () => {
  it("is independent of order and of removed rows", () => {
    fc.assert(
      fc.property(fc.array(row), fc.array(row), (rows, others) => {
        const [forward, backward] = [new StateHash(), new StateHash()];
        for (const [key, value] of [...rows, ...others]) forward.add(key, value);
        for (const [key, value] of others) forward.remove(key, value);
        for (const [key, value] of rows.toReversed()) backward.add(key, value);
        assert.equal(forward.digest(), backward.digest());
        assert.equal(new StateHash(forward.digest()).digest(), forward.digest());
        assert.match(forward.digest(), /^[0-9a-f]{16}$/);
      }),
    );
  });

  it("tells apart states that differ in one bit, in a length, or in where a key ends", () => {
    const seen = new Map<string, string>();
    const note = (key: string, value: Uint8Array) => {
      const hash = new StateHash();
      hash.add(key, value);
      const name = `${key}=${Buffer.from(value).toString("hex")}`;
      assert.equal(seen.get(hash.digest()), undefined, name);
      seen.set(hash.digest(), name);
    };
    for (let size = 0; size < 40; size++) {
      note("key", new Uint8Array(size));
      for (let bit = 0; bit < size * 8; bit++) {
        const value = new Uint8Array(size);
        value[bit >> 3] = 1 << (bit & 7);
        note("key", value);
      }
    }
    for (let i = 0; i < 20_000; i++) note(`inode/${i}`, new Uint8Array(8));
    note("ab", new Uint8Array(Buffer.from("c")));
    note("a", new Uint8Array(Buffer.from("bc")));
    const lanes = [0, 8].map(
      (at) => new Set([...seen.keys()].map((hash) => hash.slice(at, at + 8))),
    );
    // n 32-bit hashes have about n²/2^33 collisions, far fewer than 20 here.
    for (const lane of lanes) assert.ok(seen.size - lane.size < 20, `${seen.size - lane.size}`);
  });
});

describe("overlay", () => {
  it("retains nothing after repeated rollbacks", () => {
    const overlay = new Overlay({ index: 0, term: 0 });
    const write = (key: string) => {
      overlay.begin(new Cell(key));
    };
    write("kept");
    const { weight } = overlay;
    for (let round = 0; round < 3; round++) {
      const outer = overlay.savepoint();
      write("outer");
      const inner = overlay.savepoint();
      write("inner");
      inner.rollback();
      write("outer again");
      outer.rollback();
    }
    const keys = overlay.generations().map(({ cells }) => cells.map(({ key }) => key));
    assert.deepEqual(keys, [["kept"]]);
    assert.equal(overlay.weight, weight);
  });
});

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
});
