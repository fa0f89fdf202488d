import assert from "node:assert/strict";
import { TimeSlice } from "../../../src/master/runtime/time-slice.ts";
import { ManualClock } from "../../support/manual-clock.ts";

describe("a time slice", () => {
  it("stops waiting on abort, without spinning", async () => {
    const clock = new ManualClock();
    let asked = 0;
    const counting = {
      monotonicMs: () => {
        assert(++asked < 100, "it asks without a pause");
        return clock.monotonicMs();
      },
      wallMs: () => clock.wallMs(),
      after: (delayMs: number, callback: () => void) => clock.after(delayMs, callback),
    };
    const time = new TimeSlice(counting, 5);
    const leaderTerm = new AbortController();
    assert(!time.isSpent);
    clock.advance(5);
    const resting = time.rest(leaderTerm.signal);
    leaderTerm.abort(new Error("it is over"));
    await assert.rejects(resting, /it is over/);
  });
});
