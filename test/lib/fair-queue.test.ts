import assert from "node:assert/strict";
import {
  FairQueue,
  forgetMs,
  type Leave,
  loneAllowance,
  maxWaitingPerUser,
  quantum,
  roundMs,
  sharedAllowance,
} from "../../src/lib/fair-queue.ts";
import { ManualClock, turn } from "../support/manual-clock.ts";

function setUp({ isCongested = false } = {}) {
  const clock = new ManualClock();
  let busyMs = 0;
  const queue = new FairQueue({ clock, busyMs: () => busyMs, isCongested: () => isCongested });
  const started: Record<string, number[]> = { ann: [], bob: [], eve: [] };
  const sent: Record<string, number> = { ann: 0, bob: 0, eve: 0 };
  const running: Leave[] = [];
  const send = (user: string, count: number, cost = 1) => {
    for (let left = count; left > 0; left--) {
      const number = sent[user]!++;
      const start = (leave: Leave) => {
        started[user]!.push(number);
        running.push(leave);
      };
      const entered = queue.enter(user, cost);
      if (entered instanceof Promise) void entered.then(start);
      else start(entered);
    }
    return turn();
  };
  /** Ends all running work after it has kept the server busy for `ms`. */
  const finish = (ms = 0, actualCost?: number) => {
    busyMs += ms;
    for (const leave of running.splice(0)) leave(actualCost);
    return turn();
  };
  const wait = (ms: number) => {
    clock.advance(ms);
    return turn();
  };
  const count = (user: string) => started[user]!.length;
  return { queue, started, send, finish, wait, count };
}

describe("A fair queue", () => {
  it("starts the work of a user who is alone in order, without any pause", async () => {
    const { send, finish, count, started } = setUp();
    await send("eve", 2 * loneAllowance);
    assert.equal(count("eve"), loneAllowance + quantum);
    await finish(5);
    assert.deepEqual(started["eve"], [...Array(2 * loneAllowance).keys()]);
  });

  it("starts a modest user's work at once, and pauses a flood for it", async () => {
    const { send, finish, wait, count } = setUp();
    await send("ann", 1);
    await send("eve", 1000);
    await send("ann", 1);
    assert.deepEqual([count("ann"), count("eve")], [2, sharedAllowance + quantum]);
    await finish(5);
    await wait(9);
    assert.equal(count("eve"), sharedAllowance + quantum);
    await wait(1);
    assert.equal(count("eve"), sharedAllowance + 2 * quantum);
    // Ann has sent nothing during this round.
    await finish(5);
    assert.equal(count("eve"), sharedAllowance + 3 * quantum);
  });

  it("gives waiting users equal cost, whatever the size of their requests", async () => {
    const { send, finish, count } = setUp();
    await Promise.all([send("ann", 1), send("eve", 100, 4 * quantum), send("ann", 2000)]);
    for (let round = 1; round < 8; round++) await finish();
    assert.deepEqual([count("ann"), count("eve")], [sharedAllowance + 8 * quantum, 2]);
  });

  it("makes a user pay for work that cost more than its estimate", async () => {
    const { send, finish, count } = setUp();
    await send("ann", 1);
    await finish();
    await send("eve", 1);
    await finish(0, 1 + 20 * quantum);
    await Promise.all([send("eve", 10), send("ann", 2000)]);
    for (let round = 1; round < 20; round++) await finish();
    assert.equal(count("eve"), 1);
    await finish();
    assert.equal(count("eve"), 2);
  });

  it("goes on while running work never ends", async () => {
    const { send, wait, count } = setUp();
    await send("ann", 1);
    await send("eve", sharedAllowance + 3 * quantum);
    await wait(roundMs);
    await wait(roundMs);
    assert.equal(count("eve"), sharedAllowance + 3 * quantum);
  });

  it("waits for a round whose work is queued in a shared stage, and pauses accordingly", async () => {
    const { send, finish, wait, count } = setUp({ isCongested: true });
    await send("ann", 1);
    await send("eve", 1000);
    for (let step = 0; step < 3; step++) await wait(roundMs);
    await finish();
    await wait(6 * roundMs - 1);
    assert.equal(count("eve"), sharedAllowance + quantum);
    await wait(1);
    assert.equal(count("eve"), sharedAllowance + 2 * quantum);
  });

  it("ends a pause once the user who would gain from it has fallen silent", async () => {
    const { send, finish, wait, count } = setUp();
    await send("ann", 1);
    await send("eve", 1000);
    await send("ann", 1);
    await finish(500);
    await wait(99);
    await send("ann", 1);
    await finish();
    await wait(1);
    await wait(98);
    assert.equal(count("eve"), sharedAllowance + quantum);
    await wait(1);
    assert.ok(count("eve") > sharedAllowance + quantum);
  });

  it("lets more work run the longer the other users have been silent", async () => {
    const { send, finish, wait, count } = setUp();
    await send("ann", 1);
    await finish();
    await wait(500);
    await send("eve", 1000);
    assert.equal(count("eve"), 500 + quantum);
  });

  it("queues a flood of work that ends as soon as it starts", async () => {
    const { queue, send } = setUp();
    await send("ann", 1);
    const startsAtOnce = () => {
      const entered = queue.enter("eve", 1);
      if (entered instanceof Promise) void entered.then((leave) => leave());
      else entered();
      return !(entered instanceof Promise);
    };
    assert.equal(Array.from({ length: 50 }, startsAtOnce).filter(Boolean).length, sharedAllowance);
    await turn();
    assert.ok(startsAtOnce());
  });

  it("forgets idle users and work that has run for long", async () => {
    const { queue, send, wait } = setUp();
    await send("ann", 1);
    await send("eve", sharedAllowance);
    await wait(forgetMs);
    assert.equal(typeof queue.enter("eve", sharedAllowance), "function");
    await wait(forgetMs);
    assert.equal(typeof queue.enter("eve", loneAllowance), "function");
  });

  it("refuses only the user who has too much waiting", () => {
    const { queue, send } = setUp();
    void send("eve", loneAllowance + maxWaitingPerUser);
    assert.throws(() => queue.enter("eve", 1), { code: "Busy", outcome: "notApplied" });
    assert.equal(typeof queue.enter("ann", 1), "function");
  });
});
