/** Tests that a schema with additions works with the schema of the release before. */
import assert from "node:assert/strict";
import * as fc from "fast-check";
import {
  fieldSince,
  formatNeededBy,
  variantSince,
  wordsSince,
} from "../../../src/lib/codec/additions.ts";
import {
  appended,
  boolean,
  bytes,
  decode,
  encode,
  type Infer,
  list,
  pair,
  type Schema,
  signed,
  struct,
  text,
  union,
  unsigned,
  word,
} from "../../../src/lib/codec/schema.ts";
import { returning } from "../../../src/rpc/protocol/command-result.ts";
import { actor } from "../../../src/rpc/protocol/namespace.ts";

const colour = word("red", "green");
const older = struct({
  rows: list(struct({ id: unsigned(), note: appended(text) })),
  action: union({ paint: { colour } }),
});
const extra = struct({ size: signed, isSet: boolean, data: bytes, names: list(pair(text, text)) });
const newer = struct({
  rows: list(struct({ id: unsigned(), note: appended(text), extra: fieldSince(7, extra) })),
  action: union({
    wipe: returning(["count"], variantSince(8, {})),
    paint: { colour: wordsSince(9, wordsSince(6, colour, "blue"), "pink") },
  }),
});

const plain = {
  rows: [{ id: 1 }, { id: 2, note: "ascii" }],
  action: { kind: "paint", colour: "red" },
} as const;
const anyExtra = fc.record({
  size: fc.nat(),
  isSet: fc.boolean(),
  data: fc.uint8Array({ maxLength: 300 }),
  names: fc.array(fc.tuple(fc.string({ maxLength: 40 }), fc.string()), { maxLength: 20 }),
});

describe("a schema with additions", () => {
  it("encodes a value that uses none of them as before", () => {
    assert.deepEqual(encode(newer, plain), encode(older, plain));
    assert.deepEqual(newer.toWire(plain), older.toWire(plain));
    assert.deepEqual(older.toWire(plain), [
      [[1], [2, "ascii"]],
      ["paint", ["red"]],
    ]);
  });

  it("is read by the older schema without its new fields", async () => {
    const expected = decode(older, encode(older, plain), "plain");
    await fc.assert(
      fc.property(anyExtra, (value) => {
        const rows = plain.rows.map((row) => ({ ...row, extra: value }));
        assert.deepEqual(decode(older, encode(newer, { ...plain, rows }), "newer"), expected);
      }),
    );
  });

  it("is not read by the older schema if it is cut short in a new field", async () => {
    const last = struct({ id: unsigned(), extra: fieldSince(7, extra) });
    const whole = encode(last, { id: 1, extra: (await fc.sample(anyExtra, { numRuns: 1 }))[0]! });
    for (let length = 0; length < whole.length; length++) {
      const read = () => decode(struct({ id: unsigned() }), whole.subarray(0, length), "cut");
      assert.throws(read, { code: "ProtocolError" });
    }
  });

  it("tells the newest format that a value needs", async () => {
    const needs = (changes: Partial<Infer<typeof newer>>) =>
      formatNeededBy(newer, { ...plain, ...changes });
    const rows = [{ id: 1 }, { id: 2, extra: (await fc.sample(anyExtra, { numRuns: 1 }))[0]! }];
    assert.equal(needs({}), 0);
    assert.equal(needs({ action: { kind: "paint", colour: "blue" } }), 6);
    assert.equal(needs({ rows }), 7);
    assert.equal(needs({ rows, action: { kind: "wipe" } }), 8);
    assert.equal(needs({ action: { kind: "paint", colour: "pink" } }), 9);
  });

  it("finds an addition to the caller of a request", () => {
    const newerCaller = struct({ uid: unsigned(), isConfined: fieldSince(7, boolean) });
    const [kind, superuser] = actor.layout;
    const newerActor = { ...actor, layout: [kind, superuser, newerCaller] } as Schema<unknown>;
    assert.equal(formatNeededBy(newerActor, "superuser"), 0);
    assert.equal(formatNeededBy(newerActor, { uid: 1 }), 0);
    assert.equal(formatNeededBy(newerActor, { uid: 1, isConfined: true }), 7);
  });
});
