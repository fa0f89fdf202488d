import assert from "node:assert/strict";
import type { InodeId, MountId, WritebackOpId } from "../../../src/lib/ids.ts";
import { WritebackPacer } from "../../../src/master/writeback/pacer.ts";
import { ManualClock, turn } from "../../support/manual-clock.ts";

const mount = 1 as MountId;

function afterOps(count: number, { gapMs = 0, mayDelay = true, isMergeable = false } = {}) {
  const clock = new ManualClock();
  const pacer = new WritebackPacer({ clock, mayDelay: () => mayDelay, onRelease: () => undefined });
  let lastId = 0;
  /** Queues more operations, and returns the first one that yields. */
  const queue = (more: number, { size = 0, pendingOps = 1, opsPerFile = 1 } = {}) => {
    for (let i = 0; i < more; i++) {
      clock.advance(gapMs);
      const inode = Math.floor(lastId / opsPerFile) as InodeId;
      pacer.queued(mount, { id: ++lastId as WritebackOpId, inode, isMergeable, size, pendingOps });
    }
    return pacer.yieldOf(mount)?.from;
  };
  queue(count);
  return { clock, pacer, queue };
}

const isPending = (commit: Promise<void>) =>
  Promise.race([commit.then(() => false), turn().then(() => true)]);

describe("WritebackPacer", () => {
  const op = 7 as WritebackOpId;

  it("holds nothing outside a burst, or when delays are not allowed", () => {
    assert.equal(afterOps(5).pacer.delay, undefined);
    assert.equal(afterOps(20, { gapMs: 1000 }).pacer.delay, undefined);
    assert.equal(afterOps(20, { mayDelay: false }).pacer.delay, undefined);
  });

  it("holds a burst until it pauses, but for at most 2 s", () => {
    const { clock, pacer } = afterOps(20, { gapMs: 100 });
    assert.equal(pacer.delay?.from, 6);
    clock.advance(250);
    assert.equal(pacer.delay, undefined);
    assert.equal(afterOps(30, { gapMs: 100 }).pacer.delay?.from, 26);
  });

  it("holds a mergeable operation for 1 s, also alone or when a batch is released", () => {
    const { clock, pacer } = afterOps(1, { isMergeable: true });
    clock.advance(999);
    assert.equal(pacer.delay?.from, 1);
    clock.advance(1);
    assert.equal(pacer.delay, undefined);
    assert.equal(afterOps(30, { gapMs: 100, isMergeable: true }).pacer.delay?.from, 12);
  });

  it("does not mistake the gaps of a slow client for pauses", () => {
    assert.equal(afterOps(9, { gapMs: 400 }).pacer.delay?.from, 6);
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

describe("write-back beside a busy program", () => {
  it("yields on the program's mount until it pauses", () => {
    const { clock, pacer, queue } = afterOps(2000, { gapMs: 10 });
    assert.equal(queue(0), 18);
    assert.equal(pacer.yieldOf(2 as MountId), undefined);
    clock.advance(600);
    assert.equal(queue(0), undefined);
  });

  it("does not yield to a trickle, or when delays are not allowed", () => {
    assert.equal(afterOps(100, { gapMs: 100 }).queue(0), undefined);
    assert.equal(afterOps(100, { mayDelay: false }).queue(0), undefined);
  });

  it("yields for 30 s, and again only once it has caught up in a pause", () => {
    const { clock, queue } = afterOps(3017, { gapMs: 10 });
    assert.equal(queue(0), 18);
    for (let i = 0; i < 5000; i++) assert.equal(queue(1), undefined);
    clock.advance(5000);
    assert.equal(queue(100, { pendingOps: 1000 }), undefined);
    clock.advance(5000);
    assert.equal(queue(100), 8117 + 18);
  });

  it("stops a backlog for the next program, within the same 30 s", () => {
    const { clock, queue } = afterOps(1000, { gapMs: 10 });
    clock.advance(5000);
    assert.equal(queue(1500, { pendingOps: 900 }), 18);
    assert.equal(queue(100, { pendingOps: 900 }), undefined);
  });

  it("stops yielding at 4,096 operations or 256 MiB", () => {
    assert.equal(afterOps(20).queue(1, { pendingOps: 4096 }), undefined);
    assert.equal(afterOps(20).queue(255, { size: 1024 ** 2 }), 17);
    assert.equal(afterOps(20).queue(260, { size: 1024 ** 2 }), undefined);
  });

  it("counts the bytes of a file once if a rename queues its upload again", () => {
    assert.equal(afterOps(20).queue(500, { size: 1024 ** 2, opsPerFile: 2 }), 17);
  });

  it("proceeds up to a large upload or an awaited operation", () => {
    const { pacer, queue } = afterOps(20, { gapMs: 10 });
    queue(1, { size: 1024 ** 3 });
    assert.equal(queue(1000), 22);
    assert.equal(pacer.hurry().length, 1000);
    assert.equal(queue(1), 1022);
  });
});
