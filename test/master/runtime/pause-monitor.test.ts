import assert from "node:assert/strict";
import { once } from "node:events";
import { availableParallelism } from "node:os";
import { Worker } from "node:worker_threads";
import { systemClock } from "../../../src/lib/clock.ts";
import { PauseMonitor } from "../../../src/master/runtime/pause-monitor.ts";
import { cpuWaits } from "../../../src/master/runtime/cpu-waits.ts";
import { eventually } from "../../support/eventually.ts";
import { ManualClock } from "../../support/manual-clock.ts";

describe("Pauses", () => {
  let pauses: PauseMonitor;

  beforeEach(() => {
    pauses = new PauseMonitor(systemClock);
  });

  afterEach(() => pauses.close());

  /**
   * Blocks the event loop for 200 ms at a time until `isSeen`. Pauses before the first sample are
   * missed.
   */
  function busyUntil(what: string, isSeen: () => boolean): Promise<unknown> {
    return eventually(what, () => {
      for (const end = performance.now() + 200; performance.now() < end;);
      return isSeen();
    });
  }

  it("track the longest recent event loop stall [slow]", async function () {
    this.timeout(30_000);
    await busyUntil("a pause to be seen", () => pauses.longestMs >= 150);
    await eventually("the pause to be forgotten", () => pauses.longestMs < 150);
  });

  it("separate work from waiting for a CPU [slow]", async function () {
    if (process.platform !== "linux") this.skip();
    this.timeout(30_000);
    // Three threads for each processor: this one gets a third of one.
    const others = Array.from(
      { length: 3 * availableParallelism() },
      () =>
        new Worker("require('worker_threads').parentPort.postMessage(0); for (;;);", {
          eval: true,
        }),
    );
    try {
      await Promise.all(others.map((each) => once(each, "message")));
      await busyUntil("a pause that is mostly waiting", () => {
        const { longestMs, longestTurnMs } = pauses;
        return longestMs >= 150 && longestTurnMs > 0 && longestTurnMs < 0.7 * longestMs;
      });
    } finally {
      await Promise.all(others.map((each) => each.terminate()));
    }
  });
});

describe("Pauses on a virtual machine", () => {
  /**
   * Returns the report for a 120 ms pause, given steal time on two CPUs that appears `lateMs`
   * later.
   */
  function toldOf(takenMs: readonly number[], { lateMs }: { lateMs: number }) {
    const clock = new ManualClock();
    let stolenMs = [500, 700];
    const waits = { queuedMs: () => 0, stolenMs: () => stolenMs, close: () => undefined };
    const pauses = new PauseMonitor(clock, waits);
    const run = (ms: number) => {
      for (let at = 0; at < ms; at += 5) clock.advance(5);
    };
    assert.equal(pauses.longestMs, 0);
    run(300);
    clock.advance(125);
    run(lateMs);
    stolenMs = stolenMs.map((ms, each) => ms + takenMs[each]!);
    run(500);
    return { pauseMs: pauses.longestMs, turnMs: pauses.longestTurnMs };
  }

  it("exclude one CPU's steal time, even if reported late", () => {
    assert.deepEqual(toldOf([100, 90], { lateMs: 20 }), { pauseMs: 120, turnMs: 20 });
  });

  it("count in full without concurrent steal time", () => {
    assert.deepEqual(toldOf([0, 0], { lateMs: 0 }), { pauseMs: 120, turnMs: 120 });
    assert.deepEqual(toldOf([100, 90], { lateMs: 150 }), { pauseMs: 120, turnMs: 120 });
  });

  it("are sampled only while somebody reads them", () => {
    const clock = new ManualClock();
    let samples = 0;
    const waits = { queuedMs: () => samples++, stolenMs: () => [], close: () => undefined };
    const pauses = new PauseMonitor(clock, waits);
    const isSampling = () => {
      samples = 0;
      clock.advance(60_000);
      return samples > 0;
    };
    assert.equal(isSampling(), false);
    assert.equal(pauses.longestMs, 0);
    assert.deepEqual([isSampling(), isSampling()], [true, false]);
  });

  it("have per-CPU steal time only on Linux", () => {
    const waits = cpuWaits();
    const stolenMs = waits.stolenMs();
    waits.close();
    assert.equal(stolenMs.length >= availableParallelism(), process.platform === "linux");
    assert.ok(stolenMs.every(Number.isInteger));
  });
});
