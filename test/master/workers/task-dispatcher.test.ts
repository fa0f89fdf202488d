import assert from "node:assert/strict";
import { getEventListeners } from "node:events";
import { hasCode, WeirError } from "../../../src/lib/errors.ts";
import type {
  InodeId,
  LineageId,
  MountId,
  WritebackOpId,
  WorkerId,
  WriteId,
} from "../../../src/lib/ids.ts";
import { Locations } from "../../../src/master/workers/locations.ts";
import { type Placement, TaskDispatcher } from "../../../src/master/workers/task-dispatcher.ts";
import { WorkerRegistry } from "../../../src/master/workers/registry.ts";
import type { FileLayout } from "../../../src/rpc/protocol/types/layouts.ts";
import type { Task } from "../../../src/rpc/protocol/tasks.ts";
import { ManualClock, turn } from "../../support/manual-clock.ts";

const one = 1 as WorkerId;
const two = 2 as WorkerId;

describe("TaskDispatcher", () => {
  let clock: ManualClock;
  let registry: WorkerRegistry;
  let dispatcher: TaskDispatcher;
  let leaderTerm: AbortController;
  let live: Set<WorkerId>;

  beforeEach(() => {
    clock = new ManualClock();
    registry = new WorkerRegistry({ clock, locations: new Locations() });
    leaderTerm = new AbortController();
    live = new Set([one, two]);
    dispatcher = new TaskDispatcher({
      clock,
      registry,
      isLive: (worker) => live.has(worker),
      leaderTerm: { term: 3, signal: leaderTerm.signal, sinceMs: 0 },
      rateLimits: {
        isLimited: (mount) => mount > 100,
        isThrottled: () => true,
        delaysLookups: () => true,
      },
    });
  });

  function run(placement: Partial<Placement> = {}, signal = new AbortController().signal) {
    const blockFiles = [{ inode: 1 as InodeId, writeId: 1 as WriteId }];
    return dispatcher.run(
      { kind: "dropBlockFiles", blockFiles, includesDirty: false },
      { urgent: false, ...placement },
      signal,
    );
  }

  function affect(placement: Partial<Placement> = {}) {
    const mount = { id: 1 as MountId, uri: "file:///x", readOnly: false, options: {} };
    const action = { kind: "delete" as const, of: "file" as const, path: "a" };
    return dispatcher.run(
      { kind: "writebackOp", op: 5 as WritebackOpId, mount, action },
      { urgent: false, ...placement },
      new AbortController().signal,
    );
  }

  function poll(
    worker: WorkerId,
    of: {
      slots?: number;
      connection?: number;
      incarnation?: string;
      taskIds?: readonly number[];
    } = {},
  ): Promise<readonly Task[]> {
    return registry.poll(
      {
        worker,
        incarnation: of.incarnation ?? "first",
        sequence: 0,
        full: false,
        changed: [],
        removed: [],
        usedBytes: [],
        freeSlots: of.slots ?? 4,
        waitMs: 1000,
        complete: undefined,
        jobs: undefined,
        taskIds: of.taskIds,
      },
      of.connection ?? 1,
      new AbortController().signal,
    );
  }

  function list(mount: number): Promise<unknown> {
    const target = { id: mount as MountId, uri: "file:///x", readOnly: false, options: {} };
    const task = { kind: "listDirectory" as const, mount: target, path: "", limit: 1 };
    const { signal } = new AbortController();
    return dispatcher.run({ ...task, after: undefined }, { urgent: true }, signal);
  }

  function writebackEntry(mount: number): Promise<unknown> {
    const target = { id: mount as MountId, uri: "file:///x", readOnly: false, options: {} };
    const action = { kind: "delete" as const, of: "file" as const, path: "x" };
    const { signal } = new AbortController();
    return dispatcher.run(
      { kind: "writebackOp", op: 1 as WritebackOpId, mount: target, action },
      { urgent: false },
      signal,
    );
  }

  const mountsIn = (tasks: readonly Task[]) =>
    tasks.map((task) => ("mount" in task ? (task.mount.id as number) : 0));

  it("leaves a worker's slots to the mounts without rate limits", async () => {
    for (const mount of [101, 102, 1]) for (let i = 0; i < 20; i++) void writebackEntry(mount);
    const mounts = mountsIn(await poll(one, { slots: 4 }));
    const counts = [101, 102, 1].map((id) => mounts.filter((each) => each === id).length);
    assert.deepEqual(counts, [16, 16, 4]);
  });

  describe("lookup polls", () => {
    function lookUp(count = 1): void {
      const mount = { id: 1 as MountId, uri: "file:///x", readOnly: false, options: {} };
      const task = {
        kind: "listDirectory",
        mount,
        path: "",
        only: "a",
        after: undefined,
        limit: 1,
      } as const;
      for (let i = 0; i < count; i++)
        dispatcher.run(task, { urgent: true }, new AbortController().signal).catch(() => undefined);
    }
    const pollLookups = (worker: WorkerId, isAborted = () => false) =>
      dispatcher.pollLookups({ worker, incarnation: "first", connection: 1, isAborted }, []);

    it("carry lookups instead of a heartbeat, up to the limit of the mount", async () => {
      const [other, own, waiting] = [poll(one), poll(two), pollLookups(two)];
      lookUp(65);
      assert.deepEqual([(await waiting).length, (await other).length], [64, 1]);
      clock.advance(1000);
      assert.deepEqual(await own, []);
    });

    it("carry no other task, nothing after a disconnect, and end with the term", async () => {
      const polls = [pollLookups(one, () => true), pollLookups(two)];
      list(1).catch(() => undefined);
      lookUp();
      assert.equal((await polls[1]!).length, 1);
      leaderTerm.abort();
      assert.deepEqual(await polls[0], []);
    });

    it("have a lost lookup resent, but not for a heartbeat that may have crossed it", async () => {
      lookUp();
      const sent = await pollLookups(one);
      const crossing = poll(one, { taskIds: [] });
      await turn();
      assert.deepEqual(await poll(one, { taskIds: [] }), sent);
      assert.deepEqual(await crossing, []);
    });

    it("leave the next lookup to the worker that runs the fewest", async () => {
      lookUp();
      await pollLookups(one);
      const polls = [poll(one), poll(two)];
      lookUp();
      await turn();
      clock.advance(1000);
      assert.deepEqual((await Promise.all(polls)).map(mountsIn), [[], [1]]);
    });

    it("have a lookup reassigned if their worker is lost", async () => {
      lookUp();
      const sent = await pollLookups(one);
      dispatcher.workerLost(one);
      assert.deepEqual(await poll(two), sent);
    });
  });

  it("counts staging tasks against the limit of their mount", async () => {
    live = new Set([one]);
    const mount = { id: 7 as MountId, uri: "file:///x", readOnly: false, options: {} };
    for (let i = 0; i < 20; i++) {
      for (const kind of ["stage", "deleteStaging"] as const) {
        const task = { kind, mount, path: "x", layout: {} as FileLayout };
        const { signal } = new AbortController();
        dispatcher.run(task, { urgent: false }, signal).catch(() => undefined);
      }
    }
    writebackEntry(8).catch(() => undefined);
    assert.deepEqual(mountsIn(await poll(one, { slots: 32 })), [...Array<number>(16).fill(7), 8]);
  });

  it("gives every worker as many lookups as it can have requests in flight", async () => {
    const mount = { id: 7 as MountId, uri: "s3://x", readOnly: false, options: {} };
    const task = { kind: "listDirectory", mount, path: "", after: undefined, limit: 0 } as const;
    for (let i = 0; i < 200; i++) {
      const { signal } = new AbortController();
      dispatcher.run({ ...task, only: "a" }, { urgent: true }, signal).catch(() => undefined);
    }
    assert.deepEqual([(await poll(one)).length, (await poll(two)).length], [64, 64]);
  });

  it("limits one mount's share of a worker", async () => {
    live = new Set([one]);
    for (let i = 0; i < 30; i++) {
      list(7).catch(() => undefined);
      writebackEntry(7).catch(() => undefined);
    }
    list(8).catch(() => undefined);
    writebackEntry(8).catch(() => undefined);
    const counted = (await poll(one, { slots: 32 })).reduce<Record<string, number>>((all, task) => {
      const key = `${task.kind} ${String(mountsIn([task])[0])}`;
      return { ...all, [key]: (all[key] ?? 0) + 1 };
    }, {});
    assert.deepEqual(counted, {
      "listDirectory 7": 4,
      "listDirectory 8": 1,
      "writebackOp 7": 16,
      "writebackOp 8": 1,
    });
  });

  it("prefers workers that reach the UFS, and probes with one task if none do", async () => {
    const report = (worker: WorkerId, unhealthy: number[]) =>
      registry.report({
        worker,
        incarnation: "first",
        sequence: 0,
        full: true,
        changed: [],
        removed: [],
        usedBytes: [],
        freeSlots: 4,
        waitMs: 0,
        complete: true,
        jobs: false,
        unhealthy: unhealthy.map((mount) => ({
          mount: mount as MountId,
          forMs: 1,
          reason: "it is away",
        })),
      });
    report(one, [7, 8]);
    report(two, [8]);
    for (let i = 0; i < 3; i++) {
      writebackEntry(7).catch(() => undefined);
      writebackEntry(8).catch(() => undefined);
    }
    const polls = [poll(one, { slots: 20 }), poll(two, { slots: 10 })];
    const [atOne, atTwo] = await Promise.all(polls);
    assert.deepEqual(mountsIn(atOne!), [8]);
    assert.deepEqual(mountsIn(atTwo!).sort(), [7, 7, 7, 8]);
  });

  it("hands a task out on an open poll and gives its result back", async () => {
    const polled = poll(one);
    const result = run();
    const [task] = await polled;
    dispatcher.results(one, [{ kind: "dropped", taskId: task!.taskId }]);
    assert.equal((await result).kind, "dropped");
  });

  it("leaks no abort listeners", async () => {
    const [caller, cancel] = [new AbortController().signal, new AbortController().signal];
    for (let i = 0; i < 3; i++) {
      const running = run({ cancel }, caller);
      const [task] = await poll(one);
      dispatcher.results(one, [{ kind: "dropped", taskId: task!.taskId }]);
      await running;
    }
    const listeners = [caller, cancel].map((signal) => getEventListeners(signal, "abort").length);
    assert.deepEqual(listeners, [0, 0]);
  });

  it("keeps tasks until a worker asks, as many as it has slots for", async () => {
    for (let i = 0; i < 6; i++) run().catch(() => undefined);
    await turn();
    assert.equal((await poll(one)).length, 4);
    assert.equal((await poll(two)).length, 2);
  });

  it("gives urgent tasks first, and to workers without a slot", async () => {
    run().catch(() => undefined);
    const urgent = run({ urgent: true });
    const [task] = await poll(one, { slots: 0 });
    dispatcher.results(one, [{ kind: "dropped", taskId: task!.taskId }]);
    await urgent;
  });

  it("waits a moment for the worker that has the data, then takes another", async () => {
    const other = poll(two);
    run({ prefer: [one] }).catch(() => undefined);
    await turn();
    assert.equal(registry.openPolls().length, 1);
    assert.equal((await poll(one)).length, 1);
    run({ prefer: [one] }).catch(() => undefined);
    await turn();
    clock.advance(1000);
    await turn();
    assert.equal((await other).length, 0, "the poll ended with its own time");
    assert.equal((await poll(two)).length, 1);
  });

  it("does not wait for a preferred worker that is lost", async () => {
    live.delete(one);
    const polled = poll(two);
    run({ prefer: [one] }).catch(() => undefined);
    assert.equal((await polled).length, 1);
  });

  it("counts job slots separately from task slots", async () => {
    const job = {
      kind: "runJob" as const,
      lineage: 3 as LineageId,
      epoch: 9 as WriteId,
      owner: { uid: 0, gid: 0, groups: [], isAdmin: true },
      job: { argv: ["true"], environment: {}, timeoutMs: 1000, captureStdout: false },
      inputs: [],
      outputs: [],
    };
    const kinds = (tasks: readonly Task[]) => tasks.map(({ kind }) => kind);
    const runJob = () => {
      const { signal } = new AbortController();
      dispatcher.run(job, { urgent: false, only: one }, signal).catch(() => undefined);
    };
    run({ only: one }).catch(() => undefined);
    runJob();
    assert.deepEqual(kinds(await poll(one, { slots: 0 })), ["runJob"]);
    for (let i = 0; i < 50; i++) runJob();
    const rest = kinds(await poll(one, { slots: 1 }));
    assert.deepEqual([rest.length, rest.includes("dropBlockFiles")], [51, true]);
  });

  it("gives a targeted task only to its worker", async () => {
    const other = poll(two);
    run({ only: one }).catch(() => undefined);
    await turn();
    assert.equal((await poll(one)).length, 1);
    registry.releasePolls();
    assert.deepEqual(await other, []);
  });

  it("hands a task over again when its reply may have been lost with the connection", async () => {
    const result = run();
    const [first] = await poll(one, { connection: 1 });
    const [again] = await poll(one, { connection: 2 });
    assert.equal(again?.taskId, first!.taskId);
    dispatcher.results(one, [{ kind: "dropped", taskId: first!.taskId }]);
    await result;
  });

  it("does not repeat a task that a heartbeat on the same connection confirmed", async () => {
    run().catch(() => undefined);
    await poll(one, { connection: 1 });
    const second = poll(one, { connection: 1 });
    registry.releasePolls();
    assert.deepEqual(await second, []);
    const third = poll(one, { connection: 2 });
    await turn();
    registry.releasePolls();
    assert.deepEqual(await third, []);
  });

  it("resends an unanswered task that the worker lacks", async () => {
    const result = affect();
    const [task] = await poll(one);
    const { taskId } = task!;
    // The worker stalled and abandoned the call before the response came. The connection is intact.
    assert.deepEqual(await poll(one, { taskIds: [] }), [task]);
    const next = poll(one, { taskIds: [taskId], connection: 2 });
    await turn();
    registry.releasePolls();
    assert.deepEqual(await next, [], "it says that it has the task");
    // Another master received the result.
    assert.deepEqual(await poll(one, { taskIds: [], connection: 2 }), [task]);
    dispatcher.results(one, [
      { kind: "ufsDone", taskId, op: 5 as WritebackOpId, fingerprint: undefined },
    ]);
    assert.equal((await result).kind, "ufsDone");
  });

  it("rejects results meant for a later leader", async () => {
    // Each term's task ids start at term * 2^32.
    const dropped = (term: number) => [{ kind: "dropped" as const, taskId: term * 2 ** 32 + 1 }];
    const [former, later] = [dropped(2), dropped(4)];
    dispatcher.results(one, former);
    assert.throws(
      () => dispatcher.results(one, later),
      (thrown) => hasCode(thrown, "NotLeader"),
    );
  });

  it("fails the tasks of a worker that was lost or restarted", async () => {
    const lost = run({ only: one });
    const waiting = run({ only: two });
    await poll(one);
    dispatcher.workerLost(one);
    await assert.rejects(lost, (error) => hasCode(error, "Unavailable"));
    await poll(two);
    void poll(two, { incarnation: "second" });
    await assert.rejects(waiting, (error) => hasCode(error, "Unavailable"));
  });

  it("reassigns a lost worker's listing", async () => {
    const listed = list(1);
    const [task] = await poll(one);
    const others = poll(two);
    live.delete(one);
    dispatcher.workerLost(one);
    const { taskId } = task!;
    await Promise.race([others, listed]);
    assert.deepEqual(
      (await others).map((each) => each.taskId),
      [taskId],
    );
    const answer = { kind: "listed" as const, taskId, entries: [], last: true };
    dispatcher.results(two, [answer]);
    assert.equal(await listed, answer);
  });

  it("assigns nothing to a worker while a decision about it is pending", async () => {
    let decide = () => {};
    const withheld = dispatcher.withhold([one], new Promise<void>((resolve) => (decide = resolve)));
    void run().catch(() => undefined);
    let count = 0;
    const polled = poll(one).then((tasks) => (count = tasks.length));
    await turn();
    assert.equal(count, 0);
    decide();
    await Promise.all([withheld, polled]);
    assert.equal(count, 1);
  });

  it("fails queued tasks of a lost worker", async () => {
    const waiting = run({ only: one });
    dispatcher.workerLost(one);
    await assert.rejects(waiting, (error) => hasCode(error, "Unavailable"));
  });

  it("fails new tasks for a lost worker", async () => {
    live.delete(one);
    dispatcher.workerLost(one);
    await assert.rejects(run({ only: one }), (error) => hasCode(error, "Unavailable"));
  });

  it("ends all tasks with the leader term, and those that come later", async () => {
    const queued = run();
    leaderTerm.abort(new WeirError("NotLeader", "over"));
    await assert.rejects(queued, (error) => hasCode(error, "NotLeader"));
    await assert.rejects(run(), (error) => hasCode(error, "NotLeader"));
  });

  it("forgets a task whose caller gave up", async () => {
    const caller = new AbortController();
    const given = run({}, caller.signal);
    caller.abort();
    await assert.rejects(given, (error) => hasCode(error, "Cancelled"));
    const polled = poll(one);
    await turn();
    registry.releasePolls();
    assert.deepEqual(await polled, []);
  });

  it("never reassigns a write-back operation that may still run", async () => {
    const affecting = affect();
    const [task] = await poll(one);
    // Its connection broke: whether it has the task is not known.
    const again = poll(one, { connection: 2, slots: 0 });
    void again;
    const other = poll(two);
    let handedToOther = false;
    void other.then((tasks) => (handedToOther = tasks.length > 0));
    await turn();
    assert(!handedToOther, "another worker was asked meanwhile");
    const [handedAgain] = await poll(one, { connection: 2 });
    assert.deepEqual(handedAgain, task);
    let hasEnded = false;
    affecting.catch(() => (hasEnded = true));
    dispatcher.workerLost(one);
    await turn();
    assert(!hasEnded, "a lost worker may still have its lease");
    dispatcher.workerSuspect(one);
    await assert.rejects(affecting, (thrown) => hasCode(thrown, "Unavailable"));
  });

  it("cancels an obsolete write-back operation and awaits confirmation", async () => {
    const cancel = new AbortController();
    const affecting = affect({ cancel: cancel.signal });
    const [task] = await poll(one);
    const open = poll(one);
    cancel.abort();
    assert.deepEqual(await open, [], "the worker must hear of it at once");
    assert.deepEqual(dispatcher.cancelledOf(one), [task!.taskId]);
    const failed = {
      kind: "failed" as const,
      taskId: task!.taskId,
      code: "Cancelled",
      message: "",
    };
    dispatcher.results(one, [failed]);
    assert.deepEqual(await affecting, failed);
    assert.deepEqual(dispatcher.cancelledOf(one), []);
  });

  it("A7: awaits confirmation even if the task's delivery is uncertain", async () => {
    const cancel = new AbortController();
    const affecting = affect({ cancel: cancel.signal });
    let isOver = false;
    affecting.finally(() => (isOver = true)).catch(() => undefined);
    const [task] = await poll(one);
    // The worker's connection broke, and it has no free slot for a resend.
    void poll(one, { connection: 2, slots: 0 });
    cancel.abort();
    await turn();
    assert(!isOver, "another one could begin while the worker goes on");
    assert.deepEqual(await poll(one, { connection: 2 }), [task]);
    assert.deepEqual(dispatcher.cancelledOf(one), [task!.taskId]);
  });
});
