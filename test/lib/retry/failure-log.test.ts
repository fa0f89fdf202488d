import assert from "node:assert/strict";
import { silentLogger } from "../../../src/lib/logger.ts";
import { FailureLog } from "../../../src/lib/retry/failure-log.ts";
import { ManualClock } from "../../support/manual-clock.ts";

describe("FailureLog, for work on many items", () => {
  /** Returns the number of warnings after `rounds` calls of `round`, `pauseMs` apart. */
  function warningsOf(
    rounds: number,
    pauseMs: number,
    round: (log: FailureLog, i: number) => void,
  ) {
    const clock = new ManualClock();
    let warnings = 0;
    const logger = { ...silentLogger, warn: () => warnings++ };
    const log = new FailureLog("the work", { logger, clock });
    for (let i = 0; i < rounds; i++) {
      round(log, i);
      clock.advance(pauseMs);
    }
    return warnings;
  }

  it("warns of one failing item among successes", () => {
    const round = (log: FailureLog) => {
      log.failed("no", {}, "a");
      log.succeeded("b");
    };
    assert.equal(warningsOf(20, 1000, round), 1);
  });

  it("warns once if thousands of items fail in turn", () => {
    const round = (log: FailureLog) => {
      for (let item = 0; item < 3000; item++) log.failed("no", {}, item);
    };
    assert.equal(warningsOf(4, 5000, round), 1);
  });

  it("warns of an item whose attempts are an hour apart, among items that have gone", () => {
    const round = (log: FailureLog, i: number) => {
      if (i > 0) log.failed("no", {}, "a");
      else for (let item = 0; item < 3000; item++) log.failed("no", {}, item);
    };
    assert.equal(warningsOf(3, 3_600_000, round), 1);
  });

  it("does not warn of items that fail once, or succeed in between", () => {
    assert.equal(
      warningsOf(100, 1000, (log, i) => log.failed("no", {}, i)),
      0,
    );
    const round = (log: FailureLog) => {
      log.failed("no", {}, "a");
      log.succeeded("a");
    };
    assert.equal(warningsOf(5, 3_600_000, round), 0);
  });
});
