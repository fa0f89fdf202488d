import assert from "node:assert/strict";
import { PinnedRanges } from "../../../src/master/metastore/pinned-ranges.ts";
import { type KeyValue, prefixRange } from "../../../src/master/metastore/types.ts";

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
