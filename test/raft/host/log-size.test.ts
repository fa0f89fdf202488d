import assert from "node:assert/strict";
import * as fc from "fast-check";
import { LogSize } from "../../../src/raft/host/log-size.ts";
import type { Index } from "../../../src/raft/types.ts";

describe("raft host: log size", () => {
  it("retains little more than requested, and never passes the limit or moves backwards", async () => {
    const dirtyBytes = 1600;
    const sizes = fc.array(fc.record({ bytes: fc.nat(400), limit: fc.nat(300) }), {
      maxLength: 200,
    });
    await fc.assert(
      fc.property(sizes, (entries) => {
        const weight = new LogSize(dirtyBytes);
        const all: number[] = [];
        const behind = (index: number) => all.slice(index).reduce((sum, each) => sum + each, 0);
        let last = 0;
        for (const [place, { bytes, limit }] of entries.entries()) {
          weight.add((place + 1) as Index, bytes);
          all.push(bytes);
          const index = weight.compactableIndex(limit);
          assert(index <= limit || index === last);
          if (index === 0) continue;
          assert(index >= last, "it goes back");
          last = index;
          assert(behind(index) >= dirtyBytes, "too little is kept");
          // A step, and the entry that ends it.
          if (limit > place) assert(behind(index) <= dirtyBytes + dirtyBytes / 16 + 2 * 400);
        }
      }),
    );
  });

  it("does not compact a small log", () => {
    const weight = new LogSize(1000);
    for (let index = 1; index <= 100; index++) weight.add(index as Index, 9);
    assert.equal(weight.compactableIndex(100), 0);
  });
});
