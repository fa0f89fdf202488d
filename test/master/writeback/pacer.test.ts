import assert from "node:assert/strict";
import type { WritebackOpId } from "../../../src/lib/ids.ts";
import { WritebackPacer } from "../../../src/master/writeback/pacer.ts";
import { ManualClock, turn } from "../../support/manual-clock.ts";

function afterOps(count: number, { gapMs = 0, mayDelay = true, isMergeable = false } = {}) {
  const clock = new ManualClock();
  const pacer = new WritebackPacer({ clock, mayDelay: () => mayDelay, onRelease: () => undefined });
  for (let id = 1; id <= count; id++) {
    clock.advance(gapMs);
    pacer.queued(id as WritebackOpId, isMergeable);
  }
  return { clock, pacer };
}

const isPending = (commit: Promise<void>) =>
  Promise.race([commit.then(() => false), turn().then(() => true)]);

describe("WritebackPacer", () => {
  const op = 7 as WritebackOpId;

  it("holds nothing outside a burst, or when delays are not allowed", () => {
    assert.equal(afterOps(5).pacer.heldFrom, Infinity);
    assert.equal(afterOps(20, { gapMs: 1000 }).pacer.heldFrom, Infinity);
    assert.equal(afterOps(20, { mayDelay: false }).pacer.heldFrom, Infinity);
  });

  it("holds a burst until it pauses, but for at most 2 s", () => {
    const { clock, pacer } = afterOps(20, { gapMs: 100 });
    assert.equal(pacer.heldFrom, 6);
    clock.advance(250);
    assert.equal(pacer.heldFrom, Infinity);
    assert.equal(afterOps(30, { gapMs: 100 }).pacer.heldFrom, 26);
  });

  it("holds a mergeable operation for 1 s, also alone or when a batch is released", () => {
    const { clock, pacer } = afterOps(1, { isMergeable: true });
    clock.advance(999);
    assert.equal(pacer.heldFrom, 1);
    clock.advance(1);
    assert.equal(pacer.heldFrom, Infinity);
    assert.equal(afterOps(30, { gapMs: 100, isMergeable: true }).pacer.heldFrom, 12);
  });

  it("does not mistake the gaps of a slow client for pauses", () => {
    assert.equal(afterOps(9, { gapMs: 400 }).pacer.heldFrom, 6);
  });

  it("commits with the next client request, unless the operation is old and alone", async () => {
    const { pacer } = afterOps(10);
    const commit = pacer.untilCommit(op, 0);
    assert.equal(await isPending(commit), true);
    pacer.commitNow();
    assert.equal(await isPending(commit), false);
    assert.equal(await isPending(pacer.untilCommit(op, 5000)), false);
    assert.equal(await isPending(pacer.untilCommit(op, 5000, 10)), true);
  });

  it("delays no operation that somebody waits for", async () => {
    const { pacer } = afterOps(7);
    const commit = pacer.untilCommit(op, 0);
    assert.deepEqual(pacer.hurry(), [6, 7]);
    assert.equal(await isPending(commit), false);
    assert.equal(await isPending(pacer.untilCommit(op, 0)), false);
  });
});
