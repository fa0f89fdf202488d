import assert from "node:assert/strict";
import { WeirError } from "../../../src/lib/errors.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import type { InodeId, WritebackOpId, WorkerId } from "../../../src/lib/ids.ts";
import { LayoutBuilder } from "../../../src/master/reads/layouts.ts";
import { WritebackPacer } from "../../../src/master/writeback/pacer.ts";
import { WritebackQueue } from "../../../src/master/writeback/queue.ts";
import type { WritebackOp } from "../../../src/master/state/core/records/writeback.ts";
import type { Task } from "../../../src/rpc/protocol/tasks.ts";
import type { TaskResult } from "../../../src/rpc/protocol/worker/task-results.ts";
import { eventually } from "../../support/eventually.ts";
import { commitCommand, extentsOver, pageOf } from "../state/machine-fixture.ts";
import { migrationOf, union } from "../state/union-fixture.ts";
import { LeaderFixture, obey } from "../support/leader-fixture.ts";
import { turn } from "../../support/manual-clock.ts";
import { isPersisted, persistenceOf } from "../../../src/master/state/core/file-states.ts";
import { MoveIndex } from "../../../src/master/reads/move-index.ts";

type UfsTask = Extract<Task, { kind: "writebackOp" }>;
type UfsDone = Extract<TaskResult, { kind: "ufsDone" }>;

const restMs = 100;

describe("WritebackQueue", () => {
  let fixture: LeaderFixture;
  let ending: ReadonlySet<WritebackOpId> | undefined;
  let remake: (inode: InodeId) => Promise<void>;

  beforeEach(() => {
    fixture = new LeaderFixture();
    ending = new Set();
    remake = () => Promise.reject(new Error("nothing is to be made again"));
  });

  afterEach(() => fixture.end());

  function makeQueue(pacer?: WritebackPacer) {
    const { machine, dispatcher, propose, clock, leaderTerm, locations, registry } = fixture;
    const layouts = new LayoutBuilder({
      reader: machine.state,
      locations,
      movesOf: () => new MoveIndex(),
      silentMs: (worker) => registry.silentMs(worker),
    });
    const queue = new WritebackQueue({
      pacer,
      resync: () => undefined,
      reader: machine.state,
      dispatcher,
      propose,
      layoutOf: (op) => layouts.layoutToPersist(op),
      recompute: (inode) => remake(inode),
      isCoalescing: () => false,
      replacesJobInput: () => false,
      isNeeded: () => false,
      endingElsewhere: () => ending,
      clusterTimeMs: () => machine.clusterTimeMs,
      clock,
      logger: silentLogger,
      leaderTerm,
    });
    machine.onApplied = ({ events }) => queue.applied(events);
    return queue;
  }

  function startQueue() {
    const queue = makeQueue();
    fixture.clock.advance(restMs);
    return queue;
  }

  const drained = () =>
    eventually("the queue to be empty", () => fixture.machine.pending().length === 0);
  const shown = ({ action }: UfsTask) => {
    if (action.kind === "rename") return `rename ${action.from} ${action.to}`;
    if (action.kind !== "deleteFiles") return `${action.kind} ${action.path}`;
    return `delete ${action.files.map(({ path }) => path).join(", ")}`;
  };

  /** Starts a worker that records its tasks in order. */
  function recorder(answer: (task: UfsTask) => TaskResult | Promise<TaskResult> = obey) {
    const seen: string[] = [];
    const worker = fixture.worker("recorder", (task) => {
      assert(task.kind === "writebackOp");
      seen.push(shown(task));
      return answer(task);
    });
    return { seen, worker };
  }

  it("runs operations although a worker registers during the startup delay", async () => {
    makeQueue();
    fixture.worker("w", obey);
    await turn();
    await turn();
    fixture.clock.advance(restMs);
    await turn();
    await turn();
    fixture.machine.mkdir("/d");
    await drained();
  });

  it("executes both inherited and new operations", async () => {
    const { machine } = fixture;
    const { seen, worker } = recorder();
    const session = machine.openSession();
    machine.write("/before", 10, { holders: [worker], session });
    startQueue();
    machine.write("/after", 10, { holders: [worker], session });
    await drained();
    assert.deepEqual(seen.sort(), ["persist /after", "persist /before"].map(withoutSlash));
    assert.equal(persistenceOf[machine.at("/before").writeback.kind], "persisted");
    assert.equal(persistenceOf[machine.at("/after").writeback.kind], "persisted");
  });

  it("waits for the startup delay even if woken, and then executes new operations", async () => {
    const { machine, clock } = fixture;
    const { seen } = recorder();
    const queue = makeQueue();
    machine.mkdir("/early");
    queue.resume();
    for (let i = 0; i < 10; i++) await turn();
    assert.deepEqual(seen, []);
    clock.advance(restMs);
    await drained();
    machine.mkdir("/late");
    await drained();
  });

  for (const event of ["it pauses", "somebody waits"]) {
    it(`yields to a busy program until ${event}`, async () => {
      const { machine, clock } = fixture;
      machine.isChecked = false;
      recorder(({ taskId, op, others }) => {
        const batch = others && [{}, ...others.map(() => ({}))];
        return { kind: "ufsDone", taskId, op, fingerprint: undefined, batch };
      });
      const onRelease = () => queue.resume();
      const pacer: WritebackPacer = new WritebackPacer({ clock, mayDelay: () => true, onRelease });
      const queue = makeQueue(pacer);
      for (let i = 0; i < 400; i++) {
        clock.advance(10);
        machine.mkdir(`/${i}`);
        pacer.commitNow();
        await turn();
      }
      assert.equal(machine.pending().length, 400 - 17);
      // The last operations are mergeable, so they wait for a second in all.
      clock.advance(300);
      await turn();
      if (event === "it pauses") clock.advance(700);
      else pacer.hurry();
      await drained();
    });
  }

  it("runs an awaited upload and its directory ahead of thousands of operations", async () => {
    const { machine, clock } = fixture;
    machine.isChecked = false;
    const { seen, worker } = recorder((task) =>
      shown(task).includes("awaited") ? obey(task) : new Promise(() => undefined),
    );
    const queue = makeQueue(new WritebackPacer({ clock, mayDelay: () => false, onRelease() {} }));
    for (let i = 0; i < 2500; i++) machine.mkdir(`/${i}`);
    machine.mkdir("/awaited");
    machine.write("/awaited/f", 10, { holders: [worker], session: machine.openSession() });
    clock.advance(restMs);
    await eventually("batches to take the mount's slots", () => seen.length === 2);
    queue.expedite(machine.pending().at(-1)!);
    await eventually("the upload", () => isPersisted(machine.at("/awaited/f")));
    assert.deepEqual(seen.slice(2), ["mkdir awaited", "persist awaited/f"]);
  });

  it("tells why each queued operation waits, also behind a backlog", async () => {
    const { machine, clock } = fixture;
    machine.isChecked = false;
    const { seen } = recorder(() => new Promise(() => undefined));
    const queue = makeQueue();
    for (const path of ["/a", "/a/b"]) machine.mkdir(path);
    for (let i = 0; i < 1000; i++) machine.mkdir(`/${i}`);
    const ops = machine.pending();
    const reasonOf = (index: number) => {
      const start = queue.startOf(ops.at(index)!);
      return start === "now" ? start : start.reason;
    };
    ending = undefined;
    clock.advance(restMs);
    await eventually("the first page", () => reasonOf(0) === "unreportedWorkers");
    ending = new Set([ops[2]!.id]);
    clock.advance(50);
    await eventually("a task", () => seen.length > 0);
    const reasons = ["now", "earlierOp", "earlierLeader", "noSlot", "notLoaded"];
    assert.deepEqual([0, 1, 2, 200, -1].map(reasonOf), reasons);
  });

  it("orders new operations after the inherited ones that it is still reading", async () => {
    const { machine } = fixture;
    const { seen } = recorder();
    const { state } = machine;
    const iterate = state.iterate.bind(state);
    let go: (() => void) | undefined;
    state.iterate = async (range, limit) => {
      const page = await iterate(range, limit);
      if (go === undefined) await new Promise<void>((resolve) => (go = resolve));
      return page;
    };
    machine.mkdir("/d");
    startQueue();
    await eventually("it to read", () => go !== undefined);
    machine.done({ kind: "rmdir", parent: machine.at("/").id, name: "d" });
    await turn();
    assert.deepEqual(seen, [], "the removal overtook the making");
    go!();
    await drained();
    assert.deepEqual(seen, ["mkdir d", "delete d"]);
  });

  it("writes a hard link before removing its source directory", async () => {
    const { machine } = fixture;
    let isWritten: (() => void) | undefined;
    const { seen, worker } = recorder(async (task) => {
      if (task.action.kind === "persist" && task.action.path === "b") {
        await new Promise<void>((resolve) => (isWritten = resolve));
      }
      return obey(task);
    });
    startQueue();
    machine.mkdir("/d");
    const session = machine.openSession();
    const { inode } = machine.write("/d/a", 10, { holders: [worker], session });
    await drained();
    const parent = machine.at("/").id;
    machine.done({ kind: "link", inode, parent, name: "b" });
    machine.removeTree(parent, "d");
    await eventually("the name to be written", () => isWritten !== undefined);
    await turn();
    assert.deepEqual(seen.slice(-1), ["persist b"]);
    isWritten!();
    await drained();
    assert.deepEqual(seen.slice(-3), ["persist b", "rename d/a b", "delete d"]);
  });

  it("keeps the source directory if the UFS rejects the hard link", async () => {
    const { machine, clock } = fixture;
    let refused = "b";
    const { seen, worker } = recorder((task) =>
      shown(task).endsWith(` ${refused}`)
        ? { kind: "failed", taskId: task.taskId, code: "NameTooLong", message: "too long" }
        : obey(task),
    );
    startQueue();
    machine.mkdir("/d");
    const session = machine.openSession();
    const { inode } = machine.write("/d/a", 10, { holders: [worker], session });
    await drained();
    const parent = machine.at("/").id;
    machine.done({ kind: "link", inode, parent, name: "b" });
    machine.removeTree(parent, "d");
    const failed = () =>
      machine.pending().find((op) => op.failed !== undefined && op.action.kind === "rename");
    await eventually("the name to be given up", async () => {
      clock.advance(60_000);
      await turn();
      return failed() !== undefined;
    });
    clock.advance(60_000);
    await turn();
    assert.ok(!seen.includes("delete d"), "the only bytes of the file went with the directory");
    refused = "none";
    machine.done({ kind: "retryWriteback", op: failed()!.id });
    await eventually("the directory to go", () => seen.includes("delete d"));
    assert.deepEqual(seen.slice(-2), ["rename d/a b", "delete d"]);
  });

  it("batches deletes and retries only those that failed", async () => {
    const { machine, clock } = fixture;
    const { seen, worker } = recorder((task) => {
      if (task.action.kind !== "deleteFiles") return obey(task);
      const { op } = task.action.files.find(({ path }) => path === "b")!;
      const failed = [{ op, code: "PermissionDenied", message: "it is locked" }];
      return { ...(obey(task) as UfsDone), files: { movedToUnlinkedPath: [], failed } };
    });
    startQueue();
    const session = machine.openSession();
    const names = ["a", "b", "c", "held"];
    for (const name of names) machine.write(`/${name}`, 10, { holders: [worker], session });
    await drained();
    fixture.proposed.length = 0;
    const parent = machine.at("/").id;
    for (const name of names) {
      machine.done({ kind: "unlink", parent, name, held: name === "held" }, session);
    }
    await eventually("the others to be gone", () => machine.pending().length === 1);
    assert.deepEqual(seen.slice(4).sort(), ["delete a, b, c", "delete held"]);
    clock.advance(1000);
    await drained();
    assert.equal(seen.at(-1), "delete b");
  });

  it("treats an impossible bucket key as deleted, but not an overlong directory path", async () => {
    const { machine, clock } = fixture;
    recorder((task) =>
      task.action.kind === "delete"
        ? { kind: "failed", taskId: task.taskId, code: "NameTooLong", message: "too long" }
        : obey(task),
    );
    startQueue();
    const parent = machine.at("/").id;
    const store = { uri: "s3://bucket", readOnly: false, options: {} };
    const root = machine.done({ kind: "mount", parent, name: "s3", ...store }).status!.inode;
    machine.done(pageOf(root, []));
    machine.mkdir("/s3/d");
    await drained();
    machine.done({ kind: "rmdir", parent: root, name: "d" });
    await drained();
    // Renaming an ancestor may have moved the file to that depth.
    machine.mkdir("/d");
    machine.done({ kind: "rmdir", parent, name: "d" });
    await eventually("the removal to be given up", async () => {
      clock.advance(60_000);
      await turn();
      return machine.pending().some((op) => op.failed !== undefined);
    });
  });

  it("yields to waiting clients at the start of a leader term", async () => {
    const { machine, clock } = fixture;
    const { seen, worker } = recorder();
    const session = machine.openSession();
    machine.write("/before", 10, { holders: [worker], session });
    makeQueue();
    machine.write("/after", 10, { holders: [worker], session });
    await turn();
    clock.advance(restMs - 1);
    await turn();
    assert.deepEqual(seen, []);
    clock.advance(1);
    await drained();
  });

  it("orders operations on related paths and runs others concurrently", async () => {
    const { machine } = fixture;
    const release: (() => void)[] = [];
    const { seen, worker } = recorder(
      (task) => new Promise((resolve) => release.push(() => resolve(obey(task)))),
    );
    const session = machine.openSession();
    startQueue();
    machine.mkdir("/d");
    machine.write("/d/a", 10, { holders: [worker], session });
    machine.write("/d/b", 10, { holders: [worker], session });
    machine.write("/other", 10, { holders: [worker], session });
    await eventually("the first two", () => seen.length === 2);
    await turn();
    assert.deepEqual(seen, ["mkdir d", "persist other"]);
    for (const each of release.splice(0)) each();
    await eventually("the files", () => seen.length === 4);
    assert.deepEqual(seen.slice(2).sort(), ["persist d/a", "persist d/b"]);
    for (const each of release.splice(0)) each();
    await drained();
  });

  it("retries with backoff", async () => {
    const { machine, clock } = fixture;
    let failures = 3;
    const { seen, worker } = recorder((task) =>
      failures-- > 0
        ? { kind: "failed", taskId: task.taskId, code: "Unavailable", message: "away" }
        : obey(task),
    );
    startQueue();
    machine.write("/f", 10, { holders: [worker], session: machine.openSession() });
    for (const pauseMs of [1000, 2000, 4000]) {
      const before = seen.length;
      await eventually("the attempt", async () => {
        await turn();
        return seen.length > before || before > 0;
      });
      await turn();
      const attempts = seen.length;
      clock.advance(pauseMs - 1);
      await turn();
      assert.equal(seen.length, attempts, "it was tried before its pause was over");
      clock.advance(1);
      await eventually("the next attempt", () => seen.length === attempts + 1);
    }
    await drained();
  });

  it("always retries promptly if a worker aborted for lack of a leader", async () => {
    const { machine, clock } = fixture;
    let failures = 8;
    const { seen, worker } = recorder((task) =>
      failures-- > 0
        ? { kind: "failed", taskId: task.taskId, code: "Cancelled", message: "no leader answered" }
        : obey(task),
    );
    startQueue();
    machine.write("/f", 10, { holders: [worker], session: machine.openSession() });
    for (let attempt = 1; attempt <= 8; attempt++) {
      await eventually(`attempt ${String(attempt)}`, () => seen.length === attempt);
      await turn();
      clock.advance(1000);
    }
    await drained();
  });

  it("retries as soon as a worker returns", async () => {
    const { machine, clock } = fixture;
    let isAway = true;
    const { seen, worker } = recorder((task) =>
      isAway
        ? {
            kind: "failed",
            taskId: task.taskId,
            code: "Unavailable",
            message: "no worker has them",
          }
        : obey(task),
    );
    const attempts = async (count: number) => {
      await eventually(`attempt ${String(count)}`, () => seen.length === count);
      await turn();
    };
    startQueue();
    machine.write("/f", 10, { holders: [worker], session: machine.openSession() });
    await attempts(1);
    for (let count = 2; count <= 6; count++) {
      clock.advance(60_000);
      await attempts(count);
    }
    machine.worker("recorder");
    await attempts(7);
    // The worker has not reported its replicas yet.
    isAway = false;
    clock.advance(1000);
    await drained();
  });

  it("recomputes a lost unpersisted output even without readers", async () => {
    const { machine } = fixture;
    const { seen, worker } = recorder();
    const job = { argv: ["make"], environment: {}, timeoutMs: 1000, captureStdout: false };
    const outputs = [{ path: "/made", parent: machine.at("/").id, name: "made" }];
    const record = { kind: "recordLineage", inputs: [], outputs, job, uid: 0, gid: 0 } as const;
    const lineage = machine.done(record).lineage!;
    const { id: inode, mountId } = machine.at("/made");
    const make = (on: WorkerId) => {
      const epoch = machine.done({ kind: "startAttempt", lineage, worker: on }).writeId!;
      const made = [{ inode, size: 100, hash: "h", extents: extentsOver(epoch, 0, 100) }];
      const attempt = { lineage, epoch, worker: on, outputs: made, durationMs: 5 };
      machine.done({ kind: "commitAttempt", ...attempt });
    };
    let jobs = 0;
    let end = () => undefined as unknown;
    remake = async () => {
      jobs++;
      await new Promise<void>((resolve) => (end = resolve));
      make(worker);
    };
    const holder = machine.worker("holder");
    make(holder);
    machine.done({ kind: "workerLost", worker: holder });
    machine.done({ kind: "persist", inode });
    const queue = startQueue();
    const pass = async (ms: number) => {
      fixture.clock.advance(ms);
      await turn();
    };
    for (let i = 0; i < 4; i++) await pass(1000);
    assert.equal(jobs, 0, "another worker may come back with it");
    await eventually("the job to run", async () => {
      await pass(1000);
      return jobs === 1;
    });
    await pass(60_000);
    assert.deepEqual([jobs, seen, queue.lostJobs(mountId)], [1, [], 1]);
    end();
    await drained();
    assert.deepEqual([jobs, seen, queue.lostJobs(mountId)], [1, ["persist made"], 0]);
    assert.equal(persistenceOf[machine.at("/made").writeback.kind], "persisted");
  });

  it("retries as soon as the UFS is reachable", async () => {
    const { machine, clock } = fixture;
    let isAway = true;
    const { seen, worker } = recorder((task) =>
      isAway
        ? { kind: "failed", taskId: task.taskId, code: "Unavailable", message: "it is away" }
        : obey(task),
    );
    const queue = startQueue();
    machine.write("/f", 10, { holders: [worker], session: machine.openSession() });
    for (let count = 1; count <= 7; count++) {
      await eventually(`attempt ${String(count)}`, () => seen.length === count);
      await turn();
      if (count < 7) clock.advance(60_000);
    }
    isAway = false;
    queue.retryNow(machine.pending()[0]!.mountId);
    await drained();
  });

  it("retries an upload that did not fit as soon as a delete has freed space", async () => {
    const { machine, clock } = fixture;
    let isFull = true;
    const { seen, worker } = recorder((task) =>
      isFull && shown(task) === "persist f"
        ? { kind: "failed", taskId: task.taskId, code: "NoSpace", message: "it is full" }
        : obey(task),
    );
    const queue = startQueue();
    machine.mkdir("/old");
    await drained();
    assert.deepEqual(queue.fullMounts(), []);
    machine.write("/f", 10, { holders: [worker], session: machine.openSession() });
    for (let count = 1; count <= 7; count++) {
      await eventually(`attempt ${String(count)}`, () => seen.length === count + 1);
      await turn();
      if (count < 7) clock.advance(60_000);
    }
    assert.deepEqual(queue.fullMounts(), [machine.at("/").mountId]);
    machine.done({ kind: "rmdir", parent: machine.at("/").id, name: "old" });
    await eventually("the delete", () => machine.pending().length === 1);
    isFull = false;
    clock.advance(1000);
    await drained();
    clock.advance(120_000);
    machine.mkdir("/later");
    await drained();
    assert.deepEqual(queue.fullMounts(), []);
  });

  it("cancels the running uploads of a mount that is unmounted", async () => {
    const { machine, dispatcher } = fixture;
    const { seen, worker } = recorder(() => new Promise(() => undefined));
    const run = dispatcher.run.bind(dispatcher);
    let cancel: AbortSignal | undefined;
    dispatcher.run = (task, placement, signal) => {
      cancel = placement.cancel;
      return run(task, placement, signal);
    };
    const queue = startQueue();
    machine.write("/f", 10, { holders: [worker], session: machine.openSession() });
    await eventually("the upload", () => seen.length === 1);
    queue.applied([{ kind: "unmounted", mount: machine.at("/").mountId }]);
    assert.equal(cancel?.aborted, true);
  });

  it("retries a failed queue read without new operations", async () => {
    const { machine, clock } = fixture;
    const { state } = machine;
    const { worker } = recorder();
    machine.write("/f", 10, { holders: [worker], session: machine.openSession() });
    const iterate = state.iterate.bind(state);
    let reads = 0;
    state.iterate = (range, limit) =>
      ++reads === 1 ? Promise.reject(new Error("cannot read")) : iterate(range, limit);
    startQueue();
    await eventually("the first read", () => reads === 1);
    await turn();
    assert.equal(reads, 1, "it is not asked without a pause");
    clock.advance(1000);
    await drained();
  });

  it("goes on behind 6,000 operations that wait for a failing one, and runs them after it [slow]", async () => {
    const { machine, clock } = fixture;
    machine.isChecked = false;
    let refuses = true;
    const { seen } = recorder((task) =>
      refuses && shown(task) === "mkdir bad"
        ? { kind: "failed", taskId: task.taskId, code: "NoSpace", message: "no" }
        : obey(task),
    );
    machine.mkdir("/bad");
    for (let i = 0; i < 6000; i++) machine.mkdir(`/bad/${String(i)}`);
    machine.mkdir("/good");
    const queue = startQueue();
    await eventually("the independent operation", () => seen.includes("mkdir good"), 60_000);
    await eventually("background work to be let through", () => {
      clock.advance(60_000);
      return queue.isBacklogStuck(machine.at("/").mountId);
    });
    assert.deepEqual(new Set(seen), new Set(["mkdir bad", "mkdir good"]));
    refuses = false;
    await eventually(
      "the dependent operations",
      () => {
        if (!seen.includes("mkdir bad/0")) clock.advance(60_000);
        return new Set(seen).size === 6002;
      },
      60_000,
    );
  }).timeout(120_000);

  it("drops a failing upload of a removed file without waiting for its next retry", async () => {
    const { machine, clock } = fixture;
    const { seen, worker } = recorder((task) =>
      task.action.kind === "persist"
        ? { kind: "failed", taskId: task.taskId, code: "NoSpace", message: "no" }
        : obey(task),
    );
    const queue = startQueue();
    machine.write("/f", 10, { holders: [worker], session: machine.openSession() });
    const { id, mountId } = machine.pending()[0]!;
    for (let attempts = 1; attempts <= 5; attempts++) {
      clock.advance(60_000);
      await eventually("an attempt", () => queue.progressOf(mountId, id)?.attempts === attempts);
    }
    machine.done({ kind: "unlink", parent: machine.at("/").id, name: "f", held: false });
    clock.advance(3000);
    await drained();
    assert.equal(seen.filter((each) => each === "persist f").length, 5);
  });

  it("reports a denial at once, and keeps trying slowly", async () => {
    const { machine, clock } = fixture;
    const { worker } = recorder(({ taskId }) => {
      return { kind: "failed", taskId, code: "PermissionDenied", message: "no" };
    });
    const queue = startQueue();
    machine.write("/f", 10, { holders: [worker], session: machine.openSession() });
    const { id, mountId } = machine.pending()[0]!;
    await eventually("the refusal", () => queue.progressOf(mountId, id)?.attempts === 1);
    assert.equal(queue.progressOf(mountId, id)?.refusal, "PermissionDenied");
    await eventually("further attempts", () => {
      clock.advance(60_000);
      return queue.progressOf(mountId, id)!.attempts > 6;
    });
    assert.equal(machine.pending()[0]!.failed, undefined);
  });

  it("renames no outdated object over a file while its upload is refused", async () => {
    const { machine, clock } = fixture;
    let refuses = false;
    const { seen, worker } = recorder((task) =>
      refuses && task.action.kind === "persist"
        ? { kind: "failed", taskId: task.taskId, code: "TooLarge", message: "no" }
        : obey(task),
    );
    startQueue();
    const options = { holders: [worker], session: machine.openSession() };
    for (const path of ["/final", "/tmp"]) machine.write(path, 10, options);
    await drained();
    refuses = true;
    const { id: inode, version: baseVersion } = machine.at("/tmp");
    const writeId = machine.done({ kind: "lease", inode }, options.session).writeId!;
    const content = { size: 20, extents: extentsOver(writeId, 0, 20), holders: [worker] };
    const commit = commitCommand({ inode, writeId, baseVersion, ...content, release: true });
    machine.done(commit, options.session);
    const source = { sourceParent: machine.at("/").id, sourceName: "tmp" };
    const target = { targetParent: machine.at("/").id, targetName: "final" };
    machine.done({ kind: "rename", ...source, ...target, noReplace: false });
    await eventually("many attempts", () => {
      clock.advance(60_000);
      return seen.filter((each) => each === "persist tmp").length > 8;
    });
    assert.deepEqual(
      seen.filter((each) => each.startsWith("rename")),
      [],
    );
  });

  it("reports a permanent failure and retries it on request", async () => {
    const { machine, clock } = fixture;
    let refuses = true;
    const { seen, worker } = recorder((task) =>
      refuses
        ? {
            kind: "failed",
            taskId: task.taskId,
            code: "NameTooLong",
            message: "a key may have 1,024 bytes",
          }
        : obey(task),
    );
    startQueue();
    machine.write("/f", 10, { holders: [worker], session: machine.openSession() });
    const failed = () => machine.pending()[0]?.failed;
    await eventually("it to be given up", async () => {
      clock.advance(60_000);
      await turn();
      return failed() !== undefined;
    });
    assert(failed()?.error.includes("1,024 bytes") === true);
    assert.equal(failed()?.attempts, 5);
    assert.equal(persistenceOf[machine.at("/f").writeback.kind], "none");
    clock.advance(600_000);
    await turn();
    assert.equal(seen.length, 5, "what was given up was tried again by itself");
    refuses = false;
    machine.done({ kind: "retryWriteback", op: machine.pending()[0]!.id });
    await drained();
    assert.equal(persistenceOf[machine.at("/f").writeback.kind], "persisted");
  });

  it("drops a persist whose file is gone or was written again, without asking a worker", async () => {
    const { machine } = fixture;
    const session = machine.openSession();
    const holders = [machine.worker("silent")];
    const { inode } = machine.write("/f", 10, { holders, session });
    machine.done({ kind: "unlink", parent: machine.at("/").id, name: "f", held: false }, session);
    assert.equal(machine.pending()[0]?.action.kind, "persist");
    startQueue();
    await eventually("the persist to be gone", () =>
      machine.pending().every(({ action }) => action.kind !== "persist"),
    );
    assert(fixture.proposed.some((command) => command.kind === "ufsDone"));
    assert.equal(machine.inode(inode).persistedVersion, 0);
  });

  it("tells for how long the oldest persist has been in flight", async () => {
    const { machine, clock } = fixture;
    let end = (): void => undefined;
    const { seen, worker } = recorder(
      (task) => new Promise((resolve) => (end = () => resolve(obey(task)))),
    );
    const queue = startQueue();
    machine.write("/f", 10, { holders: [worker], session: machine.openSession() });
    await eventually("it to begin", () => seen.length === 1);
    clock.advance(700);
    assert.equal(queue.persistingMs(), 700);
    end();
    await drained();
    assert.equal(queue.persistingMs(), 0);
  });

  it("backs off if it cannot commit a completion", async () => {
    const { machine, clock } = fixture;
    const session = machine.openSession();
    machine.write("/f", 10, { holders: [machine.worker("silent")], session });
    machine.done({ kind: "unlink", parent: machine.at("/").id, name: "f", held: false }, session);
    const [{ id }] = machine.pending() as [WritebackOp];
    fixture.refusal = new WeirError("DiskFull", "the journal has no room");
    startQueue();
    for (let i = 0; i < 20; i++) await turn();
    assert.equal(fixture.proposed.length, 1);
    fixture.refusal = undefined;
    clock.advance(1000);
    await eventually("the persist to be gone", () => machine.pending()[0]?.id !== id);
  });

  it("waits for an earlier term's running operations before starting dependents", async () => {
    const { machine, clock } = fixture;
    const { seen, worker } = recorder();
    const session = machine.openSession();
    machine.write("/f", 10, { holders: [worker], session });
    machine.done({ kind: "unlink", parent: machine.at("/").id, name: "f", held: false }, session);
    machine.write("/f", 10, { holders: [worker], session });
    machine.write("/other", 10, { holders: [worker], session });
    const deletion = machine.pending().find(({ action }) => action.kind === "delete")!;
    ending = undefined;
    startQueue();
    await turn();
    assert.deepEqual(seen, [], "it is not known yet what goes on");
    ending = new Set([deletion.id]);
    clock.advance(50);
    await eventually("what is free", async () => {
      clock.advance(50);
      await turn();
      return seen.length > 0;
    });
    assert.deepEqual(seen, ["persist other"]);
    ending = new Set();
    await eventually("the rest", async () => {
      clock.advance(50);
      await turn();
      return machine.pending().length === 0;
    });
    assert.deepEqual(seen, ["persist other", "delete f", "persist f"]);
  });

  it("runs other paths when blocked operations exceed its lookahead [slow]", async () => {
    const { machine } = fixture;
    machine.isChecked = false;
    const { seen, worker } = recorder((task) =>
      task.action.kind === "persist" && task.action.path.startsWith("f")
        ? { kind: "failed", taskId: task.taskId, code: "PermissionDenied", message: "closed" }
        : obey(task),
    );
    const session = machine.openSession();
    for (let i = 0; i < 600; i++) {
      machine.write(`/f${String(i)}`, 1, { holders: [worker], session });
    }
    machine.write("/behind", 1, { holders: [worker], session });
    startQueue();
    await eventually("the one behind them", () => seen.includes("persist behind"));
    assert.equal(persistenceOf[machine.at("/behind").writeback.kind], "persisted");
  });

  it("cancels the persist of a version that was overwritten meanwhile", async () => {
    const { machine, dispatcher } = fixture;
    const release: (() => void)[] = [];
    const { seen, worker } = recorder(
      (task) => new Promise((resolve) => release.push(() => resolve(obey(task)))),
    );
    const session = machine.openSession();
    startQueue();
    const { inode } = machine.write("/f", 10, { holders: [worker], session });
    await eventually("the persist", () => seen.length === 1);
    assert.deepEqual(dispatcher.cancelledOf(worker), []);
    machine.done({ kind: "truncate", inode, size: 5 });
    assert.equal(dispatcher.cancelledOf(worker).length, 1);
    release.shift()!();
    await eventually("the next version", () => seen.length === 2);
    release.shift()!();
    await drained();
    assert.equal(persistenceOf[machine.at("/f").writeback.kind], "persisted");
  });

  it("ends the moves of a run that was cancelled", async () => {
    const { machine, dispatcher } = fixture;
    union(machine);
    const { seen, worker } = recorder(() => new Promise(() => undefined));
    startQueue();
    const inode = machine.at("/u").id;
    const migration = migrationOf();
    machine.done({ kind: "setDataPolicy", name: "p", inode, migration, everyMs: undefined });
    const treeOp = machine.done({ kind: "runDataPolicy", name: "p", isDryRun: false }).treeOp!;
    machine.done({
      kind: "stepTreeOp",
      treeOp,
      directory: inode,
      after: undefined,
      names: ["new", "old"],
      upTo: "old",
      scanned: 2,
      last: false,
      error: undefined,
    });
    await eventually("both to go", () => seen.length === 2);
    machine.done({ kind: "cancelTreeOp", treeOp });
    assert.equal(dispatcher.cancelledOf(worker).length, 2);
  });

  it("A7: cancels one persist of a constantly written file and completes the next", async () => {
    const { machine, dispatcher } = fixture;
    const release: (() => void)[] = [];
    const { seen, worker } = recorder((task) => {
      const { taskId } = task;
      const isFirst = release.length === 0 && seen.length === 1;
      const ended = { kind: "failed", taskId, code: "Cancelled", message: "it was ended" } as const;
      return new Promise((resolve) => release.push(() => resolve(isFirst ? ended : obey(task))));
    });
    const session = machine.openSession();
    startQueue();
    const { inode } = machine.write("/log", 10, { holders: [worker], session });
    let size = 10;
    const writeOn = () => {
      for (let i = 0; i < 9; i++) machine.done({ kind: "truncate", inode, size: ++size });
      return dispatcher.cancelledOf(worker).length;
    };
    await eventually("the persist", () => seen.length === 1);
    assert.equal(writeOn(), 1);
    for (const turns of [2, 3]) {
      release.shift()!();
      await eventually("that of the latest version", () => seen.length === turns);
      if (turns === 2) assert.equal(writeOn(), 0);
    }
    release.shift()!();
    await drained();
    assert.deepEqual(
      [persistenceOf[machine.at("/log").writeback.kind], seen.length],
      ["persisted", 3],
    );
  });

  it("gets through many more operations than it looks ahead [slow]", async () => {
    const { machine } = fixture;
    machine.isChecked = false;
    const { seen, worker } = recorder();
    const session = machine.openSession();
    for (let i = 0; i < 400; i++) {
      machine.write(`/f${String(i)}`, 1, { holders: [worker], session });
    }
    startQueue();
    for (let i = 400; i < 600; i++) {
      machine.write(`/f${String(i)}`, 1, { holders: [worker], session });
    }
    await drained();
    assert.equal(new Set(seen).size, 600);
    assert.equal(seen.length, 600);
  });
});

function withoutSlash(text: string): string {
  return text.replace(" /", " ");
}
