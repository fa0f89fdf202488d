import assert from "node:assert/strict";
import { timeoutSignal } from "../../src/lib/clock.ts";
import { ManualClock } from "../support/manual-clock.ts";

describe("a timeout signal", () => {
  it("follows its clock, and states the delay", () => {
    const clock = new ManualClock();
    const signal = timeoutSignal(5000, clock);
    clock.advance(4999);
    assert.equal(signal.aborted, false);
    clock.advance(1);
    assert.throws(() => signal.throwIfAborted(), { name: "TimeoutError", message: /after 5 ?s/ });
  });
});
