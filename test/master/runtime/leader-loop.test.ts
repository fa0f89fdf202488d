import assert from "node:assert/strict";
import { WeirError } from "../../../src/lib/errors.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { type LeaderLoop, repeatWhileLeading } from "../../../src/master/runtime/leader-loop.ts";
import { ManualClock, turn } from "../../support/manual-clock.ts";

describe("a leader loop", () => {
  let clock: ManualClock;
  let leaderTerm: AbortController;
  let told: string[];
  let steps: number;

  beforeEach(() => {
    clock = new ManualClock();
    leaderTerm = new AbortController();
    told = [];
    steps = 0;
  });

  afterEach(() => leaderTerm.abort());

  async function countStep(): Promise<void> {
    steps++;
  }

  function repeat(loop: Partial<LeaderLoop>): Promise<void> {
    const logger = {
      ...silentLogger,
      warn: (fields: object, message: string) => {
        const { operation, error } = fields as { operation: string; error: string };
        told.push(`${message}: ${operation}: ${error}`);
      },
    };
    return repeatWhileLeading(
      { leaderTerm: { signal: leaderTerm.signal }, clock, logger },
      { operation: "Cannot tidy up", pauseMs: 1000, step: countStep, ...loop },
    );
  }

  async function pass(ms: number, times = 1): Promise<void> {
    for (let i = 0; i < times; i++) {
      clock.advance(ms);
      await turn();
    }
  }

  it("waits the full interval after each step", async () => {
    let end: (() => void) | undefined;
    const step = () =>
      new Promise<void>((resolve) => {
        steps++;
        end = resolve;
      });
    void repeat({ step });
    await pass(999);
    assert.equal(steps, 0);
    await pass(1);
    await pass(1000, 10);
    assert.equal(steps, 1);
    end?.();
    await turn();
    await pass(999);
    assert.equal(steps, 1);
    await pass(1);
    assert.equal(steps, 2);
  });

  it("stops silently when the leader term ends", async () => {
    const step = async () => {
      leaderTerm.abort();
      throw new Error("gone");
    };
    const resting = repeat({ pauseMs: 5000 });
    const stepping = repeat({ step });
    await pass(1000);
    await Promise.all([resting, stepping]);
    await pass(1000, 10);
    assert.deepEqual([steps, told, clock.waiting], [0, [], 0]);
  });

  it("can start immediately and stops when done", async () => {
    const done = repeat({ beginsAtOnce: true, isDone: () => steps === 3 });
    await turn();
    assert.equal(steps, 1);
    await pass(1000, 5);
    await done;
    assert.equal(steps, 3);
  });

  it("survives failures, and warns once a minute of lasting ones", async () => {
    const step = async () => {
      if (++steps !== 5) throw new WeirError("DiskFull", `Cannot write row ${steps}`);
    };
    void repeat({ step });
    await pass(1000, 50);
    assert.equal(steps, 50);
    assert.deepEqual(told, [
      "background work keeps failing; retrying: Cannot tidy up: Cannot write row 16",
    ]);
    await pass(1000, 30);
    assert.equal(told.length, 2);
  });

  it("warns of an unexpected error at once", async () => {
    void repeat({ step: () => Promise.reject(new Error("no")) });
    await pass(1000, 5);
    assert.deepEqual(told, ["background work failed: Cannot tidy up: no"]);
  });
});
