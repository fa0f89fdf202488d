import assert from "node:assert/strict";
import type { MountId, WorkerId } from "../../../src/lib/ids.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import type { Task } from "../../../src/rpc/protocol/tasks.ts";
import type { TaskResult } from "../../../src/rpc/protocol/worker/task-results.ts";
import { type LookupSource, runLookups } from "../../../src/worker/heartbeat/lookups.ts";
import { WorkerTasks } from "../../../src/worker/tasks/task-table.ts";
import { ManualClock, turn } from "../../support/manual-clock.ts";

function lookup(taskId: number): Task {
  const mount = { id: 1 as MountId, uri: "file:///x", readOnly: false, options: {} };
  return { kind: "listDirectory", taskId, mount, path: "", only: "a", after: undefined, limit: 1 };
}

/** Starts lookups of which number 0 hangs, and records the polls. */
async function start(ids: number[]) {
  const clock = new ManualClock();
  const execute = ({ taskId }: Task) =>
    new Promise<TaskResult>((resolve) => {
      if (taskId !== 0) resolve({ kind: "failed", taskId, code: "NotFound", message: "" });
    });
  const table = new WorkerTasks({ execute, clock, onResult: () => undefined });
  const sent: number[][] = [];
  const replies: ((reply: { tasks: Task[] }) => void)[] = [];
  const signals: (AbortSignal | undefined)[] = [];
  const call = (
    _: unknown,
    { results }: { results: TaskResult[] },
    limits: { signal?: AbortSignal },
  ) => {
    signals.push(limits.signal);
    sent.push(results.map(({ taskId }) => taskId));
    return new Promise((resolve) => replies.push(resolve));
  };
  const master = { call } as LookupSource["master"];
  const identity = { term: 0, worker: 1 as WorkerId, incarnation: "a" };
  const worker = new AbortController();
  const stopping = worker.signal;
  runLookups({ ...identity, master, table, clock, logger, stopping }, ids.map(lookup));
  await turn();
  return { clock, table, sent, replies, signals, worker };
}

describe("runLookups", () => {
  it("returns lookups together, and runs those of the response until the term ends", async () => {
    const { table, sent, replies } = await start([1, 2]);
    replies[0]!({ tasks: [lookup(3)] });
    await turn();
    table.follow(1);
    replies[1]!({ tasks: [lookup(4)] });
    await turn();
    assert.deepEqual([sent, table.ids], [[[1, 2], [3]], []]);
  });

  it("cancels its poll when the worker stops", async () => {
    const { signals, worker } = await start([1]);
    worker.abort();
    assert.equal(signals[0]?.aborted, true);
  });

  it("leaves the worker's slots to other tasks", async () => {
    const { table } = await start([0]);
    assert.deepEqual([table.ids, table.usedSlots], [[0], 0]);
  });

  it("stops waiting for a slow lookup, and then reports only that as running", async () => {
    const { clock, table, sent } = await start([0, 1]);
    assert.deepEqual([sent, table.ids], [[], [0, 1]]);
    clock.advance(5);
    assert.deepEqual([sent, table.ids], [[[1]], [0]]);
  });
});
