import assert from "node:assert/strict";
import { setImmediate } from "node:timers/promises";
import { Partitions } from "../../../src/client/prefetch/partitions.ts";
import type { FetchQueue } from "../../../src/client/prefetch/queue.ts";
import { systemClock } from "../../../src/lib/clock.ts";
import type { FileLayout } from "../../../src/rpc/protocol/types/layouts.ts";

describe("Prefetching partitions", () => {
  it("asks rarely during a long cached scan, but soon enough to notice a cold data set", async () => {
    const askedAfter: number[] = [];
    let inode = 0;
    const queue = {
      mayLoad: true,
      unread: { freeBytes: () => 2 ** 30 },
      onUsed: () => false,
      enqueue: (batch: () => Promise<void>) => batch(),
      load: () => {
        askedAfter.push(inode);
        return Promise.resolve({ loaded: [], isLimited: false });
      },
    };
    const partitions = new Partitions(queue as unknown as FetchQueue, systemClock);
    while (++inode <= 170) {
      const layout = { status: { inode, size: 2 ** 20 }, ufs: { mountId: 1 } };
      partitions.onHalfRead(layout as FileLayout);
      await setImmediate();
    }
    assert.deepEqual(askedAfter, [4, 8, 16, 32, 64, 96, 128, 160]);
  });
});
