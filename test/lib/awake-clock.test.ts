import assert from "node:assert/strict";
import { AwakeClock } from "../../src/lib/awake-clock.ts";

describe("awake clock", () => {
  it("stops while the process is suspended, but not for normal ticks or short delays", () => {
    let nowMs = 1000;
    let tick = (): void => undefined;
    const machine = {
      monotonicMs: () => nowMs,
      wallMs: () => 0,
      after: (_: number, callback: () => void) => {
        tick = callback;
        return () => undefined;
      },
    };
    const clock = new AwakeClock(machine);
    const beganMs = clock.monotonicMs();
    const passed = () => clock.monotonicMs() - beganMs;
    nowMs += 500;
    tick();
    nowMs += 800;
    tick();
    assert.equal(passed(), 1300);
    // Simulate a one-minute SIGSTOP. Other callbacks run before the overdue timer.
    nowMs += 60_500;
    assert.equal(passed(), 1800);
    tick();
    assert.equal(passed(), 1800);
    nowMs += 300;
    assert.equal(passed(), 2100);
    // A short delay that turns into a suspension does not set the clock back.
    nowMs += 600;
    assert.equal(passed(), 2700);
    nowMs += 600;
    assert.equal(passed(), 2700);
  });
});
