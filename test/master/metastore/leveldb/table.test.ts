import assert from "node:assert/strict";
import { crc32c } from "@node-rs/crc32";
import { entriesOfTable, verifyTable } from "../../../../src/master/metastore/leveldb/table.ts";

/** Returns a table whose only block is marked as compressed and has a correct checksum. */
function tableOf(stored: Buffer): Buffer {
  const block = Buffer.concat([stored, Buffer.of(1)]);
  const crc = crc32c(block);
  const masked = Buffer.alloc(4);
  masked.writeUInt32LE((((crc >>> 15) | (crc << 17)) + 0xa282ead8) >>> 0);
  const handles = Buffer.concat([Buffer.of(0, stored.length, 0, stored.length)], 40);
  return Buffer.concat([block, masked, handles, Buffer.from("57fb808b247547db", "hex")]);
}

function entriesOf(table: Buffer) {
  const read = (offset: number, size: number) => table.subarray(offset, offset + size);
  const damaged = (offset: number) => new Error(`damaged at ${offset}`);
  return [...entriesOfTable({ size: table.length, read, damaged }, "")];
}

describe("a compressed table block with a correct checksum", () => {
  it("is read if it is valid", () => {
    assert.deepEqual(entriesOf(tableOf(Buffer.from("040c00000000", "hex"))), []);
  });

  const invalid = {
    "announces 4 GiB": "ffffffff0f0c00000000",
    "is shorter than announced": "080c00000000",
    "is longer than announced": "040c000000000101",
    "copies from before its start": "080c000000000109",
    "has a literal of 4 GiB": "04fcfaffffff00",
    "has no restart count": "00",
  };
  for (const [flaw, hex] of Object.entries(invalid)) {
    it(`is corrupt if it ${flaw}`, () => {
      const table = tableOf(Buffer.from(hex, "hex"));
      assert.deepEqual(verifyTable(table).next(), { done: true, value: 0 });
      assert.throws(() => entriesOf(table), /damaged at 0/);
    });
  }
});
