import assert from "node:assert/strict";
import { Overlay } from "../../../src/client/deferred-writes/overlay.ts";
import { CommitQueue } from "../../../src/client/deferred-writes/queue.ts";
import type { InodeClient } from "../../../src/client/inode-client.ts";
import { WeirError } from "../../../src/lib/errors.ts";
import { rootInodeId } from "../../../src/lib/ids.ts";
import { ManualClock, turn } from "../../support/manual-clock.ts";

const commitMs = 10;

function queueOf({ isOrdered }: { isOrdered: boolean }) {
  const clock = new ManualClock();
  const sizes: number[] = [];
  const failures: WeirError[] = [];
  const nextErrors: WeirError[] = [];
  const commitInOrder = async (operations: readonly unknown[]) => {
    sizes.push(operations.length);
    await new Promise<void>((resolve) => clock.after(commitMs, resolve));
    const error = nextErrors.shift();
    return { statuses: error ? [] : operations.map(() => undefined), error };
  };
  const commits = { commitInOrder };
  const client = { commits, patient: { commits } } as unknown as InodeClient;
  const queue = new CommitQueue({
    clock,
    isOrdered,
    overlay: new Overlay(),
    operationTimeoutMs: 1000,
    onFailure: (_effects, error) => failures.push(error),
    onEmptyChanged: () => undefined,
  });
  /** Queues `count` changes, and then lets `ms` pass. */
  const step = async (count: number, ms = commitMs) => {
    const operation = { kind: "rmdir", parent: rootInodeId, name: "d" } as const;
    const effects = { statuses: [], names: [] };
    for (let i = 0; i < count; i++) queue.push({ client, operation, effects });
    clock.advance(ms);
    await turn();
  };
  return { clock, queue, sizes, failures, nextErrors, step };
}

describe("the commit queue", () => {
  for (const [claim, count, gapMs, steps] of [
    ["a lone change within 100 ms", 1, 100, 1],
    ["a fast stream within 100 ms", 40, 50, 2],
    ["a slow stream as one batch within 750 ms", 1, 50, 15],
  ] as const) {
    it(`sends ${claim} with deferCommits`, async () => {
      const { sizes, step } = queueOf({ isOrdered: true });
      for (let i = 0; i < steps; i++) await step(count, gapMs);
      assert.deepEqual(sizes, [count * steps]);
    });
  }

  it("sets one timer for many changes with deferCommits", async () => {
    const { clock, step } = queueOf({ isOrdered: true });
    const after = clock.after.bind(clock);
    let timers = 0;
    clock.after = (delayMs, callback) => {
      timers++;
      return after(delayMs, callback);
    };
    for (let i = 0; i < 20; i++) await step(5, 1);
    assert.equal(timers, 1);
  });

  it("groups concurrent writers, and stops waiting once they are gone", async () => {
    const { queue, sizes, step } = queueOf({ isOrdered: false });
    for (const count of [3, 3, 3, 1, 0, 1]) await step(count);
    assert.deepEqual(sizes, [1, 1, 1, 3, 3, 1, 1]);
    assert.ok(queue.isEmpty);
  });

  for (const [outcome, failed] of [
    ["notApplied", 1],
    ["unknown", 3],
  ] as const) {
    it(`fails ${failed} of a group of 3 if the outcome of the first is ${outcome}`, async () => {
      const { queue, failures, nextErrors, step } = queueOf({ isOrdered: false });
      await step(3);
      nextErrors.push(new WeirError("Internal", "failed", { outcome }));
      for (const count of [3, 0]) await step(count);
      assert.equal(failures.length, failed);
      assert.ok(queue.isEmpty);
    });
  }
});
