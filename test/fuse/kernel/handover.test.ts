import assert from "node:assert/strict";
import { markRequests, possiblyUnanswered } from "../../../src/fuse/kernel/handover.ts";
import { collectInto, SavedState } from "../../../src/fuse/saved-state.ts";

describe("the handover state of a FUSE server", () => {
  it("contains every complete change, however it was split, but no torn one", () => {
    let output = "";
    const table = new SavedState([], (line) => (output += line)).table<string>("names");
    table.set(1, "deleted");
    table.set(2, "a\tb\n");
    table.delete(1);
    table.set(2, "torn");
    const entries = new Map<string, string>();
    const collect = collectInto(entries);
    for (const character of output.slice(0, -1)) collect(character);
    assert.deepEqual([...new SavedState([...entries]).table("names").inherited], [[2, "a\tb\n"]]);
  });

  it("finds old and recent unanswered requests without the kernel's help", () => {
    const entries = new Map<string, string>();
    const mark = markRequests(new SavedState([], collectInto(entries)), () => [4]);
    for (let unique = 2; unique <= 100_000; unique += 2) mark(unique);
    const found = new Set(possiblyUnanswered(new SavedState([...entries])));
    for (const unique of [4, 99_000, 100_000, 100_002]) assert(found.has(unique));
  });
});
