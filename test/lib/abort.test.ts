import assert from "node:assert/strict";
import { getEventListeners } from "node:events";
import { withTimeout } from "../../src/lib/abort.ts";
import { sleep } from "../../src/lib/clock.ts";
import { ManualClock } from "../support/manual-clock.ts";

describe("a call with a timeout", () => {
  const hang = (signal: AbortSignal) => sleep(3_600_000, signal);

  it("is aborted by the timeout, and leaves no listener behind", async () => {
    const { signal } = new AbortController();
    await assert.rejects(withTimeout(1, signal, hang), { name: "TimeoutError" });
    assert.deepEqual(getEventListeners(signal, "abort"), []);
  });

  it("measures the timeout on the given clock", async () => {
    const clock = new ManualClock();
    const running = withTimeout(600_000, undefined, hang, clock);
    clock.advance(600_000);
    await assert.rejects(running, { name: "TimeoutError" });
  });

  it("is aborted with the caller's reason, also if that came first", async () => {
    const caller = new AbortController();
    const running = withTimeout(3_600_000, caller.signal, hang);
    caller.abort(new Error("stop"));
    await assert.rejects(running, /stop/);
    await assert.rejects(withTimeout(3_600_000, caller.signal, hang), /stop/);
  });
});
