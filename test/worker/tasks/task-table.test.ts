import assert from "node:assert/strict";
import { WeirError } from "../../../src/lib/errors.ts";
import type { LineageId, MountId, WritebackOpId, WriteId } from "../../../src/lib/ids.ts";
import type { Task } from "../../../src/rpc/protocol/tasks.ts";
import type { TaskResult } from "../../../src/rpc/protocol/worker/task-results.ts";
import type { Attempt } from "../../../src/worker/mounts/attempt.ts";
import { WorkerTasks } from "../../../src/worker/tasks/task-table.ts";
import { ManualClock, turn } from "../../support/manual-clock.ts";

const leaseMs = 5000;

describe("a worker's task table", () => {
  let clock: ManualClock;
  let tasks: WorkerTasks;
  let attempts: { attempt: Attempt; end: (result: TaskResult) => void }[];

  beforeEach(() => {
    clock = new ManualClock();
    attempts = [];
    tasks = new WorkerTasks({
      execute: (_task, attempt) =>
        new Promise((end) => {
          attempts.push({ attempt, end });
        }),
      onResult: () => undefined,
      clock,
    });
  });
  afterEach(() => tasks.stop(new WeirError("Cancelled", "The test is over")));

  const deletion = (taskId: number, op = 7): Task => ({
    kind: "writebackOp",
    taskId,
    op: op as WritebackOpId,
    mount: { id: 1 as MountId, uri: "file:///x", readOnly: false, options: {} },
    action: { kind: "delete", path: "a", of: "file" },
  });
  const take = (term: number, handed: Task[], of: { sentMs?: number; cancelled?: number[] } = {}) =>
    tasks.take(
      { term, tasks: handed, cancelled: of.cancelled, writebackLeaseMs: leaseMs },
      of.sentMs ?? clock.monotonicMs(),
    );
  const done = (taskId: number): TaskResult => ({
    kind: "ufsDone",
    taskId,
    op: 7 as WritebackOpId,
    fingerprint: undefined,
  });

  it("permits write-back only while the leader renews the permit, timed from the request", async () => {
    take(1, [deletion(1)], { sentMs: clock.monotonicMs() - 1000 });
    await turn();
    const { permit, signal } = attemptAt(0);
    clock.advance(leaseMs - 1001);
    permit();
    take(1, [], { sentMs: clock.monotonicMs() - 2000 });
    clock.advance(leaseMs - 2001);
    permit();
    assert(!signal.aborted);
    clock.advance(1);
    assert.throws(permit);
    assert(signal.aborted, "what cannot go on is ended");
  });

  it("aborts tasks of an old term, and reports them to the new leader until they stop", async () => {
    take(1, [deletion(1)]);
    await turn();
    assert.deepEqual(tasks.ending, []);
    take(2, []);
    assert(attemptAt(0).signal.aborted);
    assert.throws(attemptAt(0).permit);
    assert.deepEqual(tasks.ending, [7]);
    assert.equal(take(1, [deletion(2, 8)]), false, "the former leader is not heard any more");
    attempts[0]!.end(done(1));
    await turn();
    assert.deepEqual(tasks.ending, []);
    assert.deepEqual(tasks.results(9), [], "nobody waits for that result");
  });

  it("rejects tasks from a leader older than the one that registered the worker", async () => {
    tasks.follow(5);
    assert.equal(take(4, [deletion(1)]), false);
    assert.equal(attempts.length, 0);
    assert.equal(take(5, [deletion(2)]), true);
    await turn();
    assert.equal(attempts.length, 1);
    tasks.follow(5);
    attemptAt(0).permit();
  });

  it("retries a write-back operation only after the last attempt has ended, also in the UFS", async () => {
    take(1, [deletion(1)]);
    await turn();
    let landed: () => void = () => undefined;
    attemptAt(0).onStillRunning(new Promise<void>((resolve) => (landed = resolve)));
    attempts[0]!.end({ kind: "failed", taskId: 1, code: "DeadlineExceeded", message: "late" });
    await turn();
    assert.equal((tasks.results(9)[0] as { isStillRunning?: boolean }).isStillRunning, true);
    assert.deepEqual(tasks.ending, [7], "a leader must know that it hangs");
    take(1, [deletion(2)]);
    await turn();
    assert.equal(attempts.length, 1);
    landed();
    await turn();
    assert.equal(attempts.length, 2);
  });

  it("starts a batch delete after earlier attempts on its files, and reports all still running", async () => {
    const files = [8, 7].map((op) => {
      return { op: op as WritebackOpId, path: String(op), base: undefined, unlinked: undefined };
    });
    take(1, [deletion(1), { ...deletion(2, 8), action: { kind: "deleteFiles", files } } as Task]);
    await turn();
    assert.equal(attempts.length, 1);
    attempts[0]!.end(done(1));
    await turn();
    assert.equal(attempts.length, 2);
    take(2, []);
    assert.deepEqual(tasks.ending.sort(), [7, 8]);
  });

  it("repeats the result of a redelivered task without running it again", async () => {
    take(1, [deletion(1)]);
    await turn();
    attempts[0]!.end(done(1));
    await turn();
    tasks.delivered(tasks.results(9));
    take(1, [deletion(1)]);
    await turn();
    assert.equal(attempts.length, 1);
    assert.deepEqual(tasks.results(9), [done(1)]);
  });

  const job = (taskId: number, of: { epoch?: number; resume?: boolean } = {}): Task => ({
    kind: "runJob",
    taskId,
    lineage: 3 as LineageId,
    epoch: (of.epoch ?? 9) as WriteId,
    owner: { uid: 0, gid: 0, groups: [], isAdmin: true },
    job: { argv: ["true"], environment: {}, timeoutMs: 1000, captureStdout: false },
    inputs: [],
    outputs: [],
    resume: of.resume,
  });
  const jobDone = (taskId: number): TaskResult => ({
    kind: "jobDone",
    taskId,
    lineage: 3 as LineageId,
    epoch: 9 as WriteId,
    exitCode: 0,
    durationMs: 5,
    outputs: [],
  });

  it("keeps jobs running across a leader change, and reports results to the new leader", async () => {
    take(1, [job(1)]);
    take(2, []);
    assert(!attemptAt(0).signal.aborted);
    assert.deepEqual(tasks.ids, [], "the former leader's task is over");
    take(2, [job(21, { resume: true })]);
    attempts[0]!.end(jobDone(1));
    await turn();
    assert.deepEqual(tasks.results(9), [jobDone(21)]);
    assert.equal(attempts.length, 1);
    // That leader may be gone before it committed the attempt.
    tasks.delivered(tasks.results(9));
    take(3, [job(31, { resume: true })]);
    assert.deepEqual(tasks.results(9), [jobDone(31)]);
    assert.deepEqual(tasks.ids, [31]);
  });

  it("runs a job attempt once, even if it is delivered under several task ids", async () => {
    take(1, [job(1)]);
    take(1, [job(2, { resume: true })]);
    assert.deepEqual(tasks.ids, [2]);
    attempts[0]!.end(jobDone(1));
    await turn();
    assert.deepEqual(tasks.results(9), [jobDone(2)]);
    assert.equal(attempts.length, 1);
  });

  it("fails a request to resume an unknown job", async () => {
    take(1, [job(1, { resume: true })]);
    await turn();
    const [result] = tasks.results(9);
    assert(result?.kind === "failed" && result.code === "NotFound");
    assert.equal(attempts.length, 0);
  });

  it("aborts jobs that no leader resumes within a minute", async () => {
    take(1, [job(1), job(2, { epoch: 10 })]);
    take(2, []);
    clock.advance(59_000);
    take(2, [job(21, { resume: true })]);
    clock.advance(1000);
    assert.deepEqual([attemptAt(0).signal.aborted, attemptAt(1).signal.aborted], [false, true]);
  });

  it("aborts tasks that the leader cancels", async () => {
    take(1, [deletion(1), deletion(2, 8)]);
    await turn();
    take(1, [], { cancelled: [1] });
    assert(attemptAt(0).signal.aborted);
    assert(!attemptAt(1).signal.aborted);
  });

  function attemptAt(place: number): Attempt {
    return attempts[place]!.attempt;
  }
});
