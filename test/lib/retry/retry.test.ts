import assert from "node:assert/strict";
import { getEventListeners } from "node:events";
import type { Clock } from "../../../src/lib/clock.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { FailureLog } from "../../../src/lib/retry/failure-log.ts";
import { policies } from "../../../src/lib/retry/policies.ts";
import { backoffMs, pollUntil, Retry, withRetries } from "../../../src/lib/retry/retry.ts";
import { ManualClock, turn } from "../../support/manual-clock.ts";

const policy = { firstMs: 10, maxMs: 40 };
const retryIf = () => true;

/** Returns a clock that records each pause and skips it. */
function skippingClock(): Clock & { readonly pauses: number[] } {
  const pauses: number[] = [];
  const nowMs = () => pauses.reduce((sum, each) => sum + each, 0);
  const after = (delayMs: number, callback: () => void) => {
    pauses.push(delayMs);
    queueMicrotask(callback);
    return () => undefined;
  };
  return { pauses, monotonicMs: nowMs, wallMs: nowMs, after };
}

function failing() {
  let count = 0;
  return () => Promise.reject(new Error(`failure ${++count}`));
}

describe("backoff", () => {
  it("doubles up to the longest pause, after any number of retries", () => {
    const pauses = [0, 1, 2, 3, 5000].map((retries) => backoffMs(policy, retries));
    assert.deepEqual(pauses, [10, 20, 40, 40, 40]);
    assert.equal(backoffMs(policies.race, 5000), 0);
  });

  it("draws a jittered pause from the upper half", () => {
    const drawn = (random: number) => backoffMs({ ...policy, hasJitter: true }, 2, () => random);
    assert.deepEqual([0, 0.5, 0.999].map(drawn), [20, 30, 40]);
  });

  it("starts over after a reset, but keeps the deadline", async () => {
    const clock = skippingClock();
    const retry = new Retry({ ...policy, attempts: 3 }, { clock, timeoutMs: 35 });
    while (await retry.again());
    retry.reset();
    while (await retry.again());
    assert.deepEqual(clock.pauses, [10, 20, 10]);
  });
});

describe("withRetries", () => {
  it("throws the last error when the attempts are used up", async () => {
    const clock = skippingClock();
    const retried = withRetries({ ...policy, attempts: 4 }, { clock, retryIf }, failing());
    await assert.rejects(retried, /failure 4/);
    assert.deepEqual(clock.pauses, [10, 20, 40]);
  });

  it("throws an error that the predicate rejects at once", async () => {
    await assert.rejects(withRetries(policy, { retryIf: () => false }, failing()), /failure 1/);
  });

  it("needs no timer for a first success or for a lost race", async () => {
    const clock = skippingClock();
    const options = { clock, timeoutMs: 100, retryIf };
    assert.equal(await withRetries(policy, options, () => Promise.resolve(7)), 7);
    await assert.rejects(withRetries(policies.costlyRace, options, failing()), /failure 5/);
    assert.deepEqual(clock.pauses, []);
  });

  it("ends a pause when the signal aborts, and leaves no timer or listener", async () => {
    const [clock, stop] = [new ManualClock(), new AbortController()];
    const options = { clock, signal: stop.signal, retryIf };
    const waits = [
      withRetries(policy, options, failing()),
      pollUntil(policy, options, () => false),
    ];
    const again = new Retry(policy, options).again();
    await turn();
    assert.equal(clock.waiting, 3);
    stop.abort(new Error("stopped"));
    await Promise.all(waits.map((each) => assert.rejects(each, /stopped/)));
    assert.equal(await again, false);
    assert.deepEqual([clock.waiting, getEventListeners(stop.signal, "abort")], [0, []]);
  });
});

describe("pollUntil", () => {
  it("looks once more after the pause in which the deadline passes", async () => {
    for (const doneAtMs of [30, 31]) {
      const clock = skippingClock();
      const isDone = () => clock.monotonicMs() >= doneAtMs;
      assert.equal(await pollUntil(policy, { clock, timeoutMs: 25 }, isDone), doneAtMs === 30);
    }
  });

  it("goes on past the deadline while the extension lasts", async () => {
    const clock = skippingClock();
    const extension = {
      get leftMs() {
        return 100 - clock.monotonicMs();
      },
    };
    assert.equal(await pollUntil(policy, { clock, timeoutMs: 5, extension }, () => false), false);
    assert.equal(clock.monotonicMs(), 110);
  });
});

describe("FailureLog", () => {
  it("warns once a minute of a lasting failure, and not of a brief one", () => {
    const clock = new ManualClock();
    const lines: string[] = [];
    const note = (_: object, message: string) => lines.push(`${clock.monotonicMs()} ${message}`);
    const logger = { ...silentLogger, warn: note, info: note };
    const log = new FailureLog("the sweep", { logger, clock });
    for (const seconds of [9, 80, 9]) {
      for (let second = 0; second < seconds; second++) {
        log.failed(new Error("no"));
        clock.advance(1000);
      }
      log.succeeded();
    }
    assert.deepEqual(lines, [
      "20000 the sweep keeps failing; retrying",
      "80000 the sweep keeps failing; retrying",
      "90000 the sweep works again",
    ]);
  });
});
