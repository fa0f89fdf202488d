import assert from "node:assert/strict";
import { WriteLease } from "../../../src/client/write/lease.ts";
import type { WriteTargets } from "../../../src/client/write/targets.ts";
import type { InodeId, SessionId, WriteId } from "../../../src/lib/ids.ts";
import { bulkWriteBytes } from "../../../src/rpc/protocol/bulk-writes.ts";
import { ManualClock } from "../../support/manual-clock.ts";

/** Returns how many seconds a writer keeps its lease after writing this much. */
function secondsKept(writtenBytes: number, receivesRecalls: boolean, isStarved = false): number {
  const clock = new ManualClock();
  const targets = {
    clock,
    receivesRecalls: () => receivesRecalls,
    isStarved: () => isStarved,
  } as unknown as WriteTargets;
  const lease = new WriteLease(2 as InodeId, targets, {
    held: { session: 1 as SessionId, writeId: 1 as WriteId },
    requiredSession: () => undefined,
    onTaken: () => undefined,
    onWatch: () => undefined,
    onPause: () => undefined,
    onIdle: () => lease.ended(),
  });
  lease.used(writtenBytes);
  let seconds = 0;
  for (; lease.held !== undefined; seconds++) clock.advance(1000);
  return seconds;
}

describe("a write lease", () => {
  it("outlasts a pause of a bulk writer, since each release uploads the whole file", () => {
    assert.deepEqual([secondsKept(1, true), secondsKept(bulkWriteBytes, true)], [5, 60]);
  });

  it("outlasts a pause of any writer on a starved machine", () => {
    assert.equal(secondsKept(1, true, true), 60);
  });

  it("outlasts a gap in a bulk writer's recalls, but not another writer's timeout", () => {
    assert.deepEqual([secondsKept(1, false), secondsKept(bulkWriteBytes, false)], [1, 21]);
  });
});
