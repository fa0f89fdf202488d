import assert from "node:assert/strict";
import { FetchQueue } from "../../../src/client/prefetch/queue.ts";
import { ReadBudget } from "../../../src/client/read/read-budget.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { ManualClock, turn } from "../../support/manual-clock.ts";
import type { Piece } from "../../../src/client/read/block-ranges.ts";

const MiB = 1024 * 1024;

function pieceOf(inode: number, length: number, mountId = 1): Piece {
  const block = { blockFile: { inode, writeId: 1 }, blockIndex: 0, offset: 0 };
  return { layout: {}, range: { ...block, length, holders: [], ufs: { mountId } } } as never;
}

/** Has one remote worker, whose requests end when the test calls `answer`. */
function worldOf(memoryBytes = 64 * MiB) {
  const [clock, budget] = [new ManualClock(), new ReadBudget(memoryBytes)];
  const pending: (() => void)[] = [];
  const send = (piece: Piece) =>
    new Promise<number>((resolve) => {
      pending.push(() => {
        piece.content = Buffer.alloc(piece.range.length);
        resolve(1);
      });
    });
  const queue = new FetchQueue({
    transfers: {
      routesOf: () => [{ worker: 1 }],
      keep: send,
      request: (_: number, piece: Piece) => send(piece),
    },
    owners: { ready: () => undefined, shared: () => undefined, isNear: () => false },
    workers: { placement: {}, liveNow: () => [{ tiers: [{ quotaBytes: 2 ** 40 }] }] },
    pages: { has: () => false },
    config: { client: { prefetchBytes: 2 ** 30 } },
    logger: silentLogger,
    clock,
    budget,
  } as never);
  const answer = async () => {
    await turn();
    const answers = pending.splice(0);
    for (const each of answers) each();
    await turn();
    return answers.length;
  };
  return { queue, clock, budget, answer };
}

describe("the queue of wanted ranges", () => {
  it("lets a list delay neither a window nor the list of another UFS", async () => {
    const { queue, answer } = worldOf();
    for (let inode = 0; inode < 30; inode++)
      void queue.want(pieceOf(inode, 8 * MiB), { purpose: "list" });
    void queue.want(pieceOf(30, 8 * MiB), { purpose: "window" });
    void queue.want(pieceOf(31, 8 * MiB, 2), { purpose: "list" });
    assert.deepEqual([await answer(), await answer()], [24 + 2, 6]);
  });

  it("drops the waiting ranges that are no longer wanted", async () => {
    const { queue, answer } = worldOf();
    let isWanted = true;
    const wish = { purpose: "neighbour", isWanted: () => isWanted } as const;
    for (let inode = 0; inode < 40; inode++) void queue.want(pieceOf(inode, MiB / 4), wish);
    await turn();
    isWanted = false;
    assert.deepEqual([await answer(), await answer()], [16, 0]);
  });

  it("keeps content in half of the memory for reads, and returns that after a pause", async () => {
    const { queue, answer, budget, clock } = worldOf(2 * MiB);
    const pieces = Array.from({ length: 8 }, (_, inode) => pieceOf(inode, MiB / 4));
    const outcomes = Promise.all(pieces.map((each) => queue.want(each, { purpose: "neighbour" })));
    await answer();
    assert.equal((await outcomes).filter(Boolean).length, 4);
    clock.advance(30_000);
    assert.equal(queue.unread.read(pieces[0]!.range, { offset: 0, length: 9 })?.length, 9);
    clock.advance(30_000);
    assert.equal(budget.usedBytes, MiB);
    clock.advance(60_000);
    assert.deepEqual([budget.usedBytes, clock.waiting], [0, 0]);
  });
});
