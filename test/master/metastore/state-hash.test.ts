import assert from "node:assert/strict";
import * as fc from "fast-check";
import { StateHash } from "../../../src/master/metastore/state-hash.ts";

const latin1 = fc.string({
  unit: fc.integer({ min: 0, max: 255 }).map((c) => String.fromCharCode(c)),
});

const row = fc.tuple(latin1, fc.uint8Array({ maxLength: 40 }));

describe("state hash", () => {
  it("is independent of order and of removed rows", async () => {
    await fc.assert(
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
