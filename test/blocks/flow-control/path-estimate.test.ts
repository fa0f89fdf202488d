import assert from "node:assert/strict";
import { PathEstimate } from "../../../src/blocks/flow-control/path-estimate.ts";

/** Returns the milliseconds of data in the window, after a steady flow with these round trips. */
function windowMs(...roundTripsMs: number[]): number {
  const path = new PathEstimate();
  for (const ms of roundTripsMs) path.noteRoundTrip(ms);
  for (let nowMs = 0; nowMs < 30_000; nowMs++) path.noteConsumed(1e6, nowMs);
  assert.equal(path.bytesAt(100_000), 0);
  return Math.ceil(path.bytesAt(30_000) / 1e6);
}

describe("the estimate of a path", () => {
  it("covers two round trips and a pause", () => assert.equal(windowMs(50), 120));
  it("does not grow with the queue that it causes", () => assert.equal(windowMs(1, 900), 22));
  it("stays far below the write deadline of NATS", () => assert.equal(windowMs(60_000), 2000));
});
