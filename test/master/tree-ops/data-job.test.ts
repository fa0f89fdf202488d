import assert from "node:assert/strict";
import type { InodeId, MountId, TreeOpId, WorkerId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { dropReplicas } from "../../../src/master/replication/cached-replicas.ts";
import { BlockFileCopier } from "../../../src/master/replication/block-file-copier.ts";
import { BulkLoader } from "../../../src/master/replication/bulk-loader.ts";
import { runDataJob } from "../../../src/master/tree-ops/data-job.ts";
import { fileReplicas } from "../../../src/master/replication/target-replicas.ts";
import { resolvePath } from "../../../src/master/state/namespace/path-walk.ts";
import { TreeOps } from "../../../src/master/tree-ops/runner.ts";
import { treeOpOf } from "../../../src/master/state/core/queries.ts";
import { blockFileOf } from "../../../src/master/state/core/block-file-queries.ts";
import type { DataJob } from "../../../src/rpc/protocol/types/tree-ops.ts";
import type { Task } from "../../../src/rpc/protocol/tasks.ts";
import type { TaskResult } from "../../../src/rpc/protocol/worker/task-results.ts";
import { storedObjectOf } from "../../../src/master/replication/cache-plan.ts";
import { pendingChangesAt } from "../../../src/master/writeback/pending-changes.ts";
import { eventually } from "../../support/eventually.ts";
import { turn } from "../../support/manual-clock.ts";
import { recording } from "../state/lineage/jobs-fixture.ts";
import { blockSizeBytes } from "../state/machine-fixture.ts";
import { LeaderFixture, obey } from "../support/leader-fixture.ts";
import { noPolicy } from "../../../src/rpc/protocol/path-policy.ts";
import { persistenceOf, sourceOf, uploadOpOf } from "../../../src/master/state/core/file-states.ts";

type CopyTask = Extract<Task, { kind: "copyBlockFile" }>;

/** The most that one task copies. */
const rangeBytes = 16 * blockSizeBytes;

describe("data jobs", () => {
  let fixture: LeaderFixture;
  let workers: WorkerId[];
  let copied: CopyTask[];
  let refreshed: InodeId[];
  let answer: (task: CopyTask) => TaskResult | Promise<TaskResult>;
  let load: (directory: InodeId) => Promise<void>;
  let isInformed: boolean;
  let onPage: () => void;
  let polls: number;
  let roomBytes: number;

  beforeEach(() => {
    fixture = new LeaderFixture();
    copied = [];
    refreshed = [];
    polls = 0;
    roomBytes = Infinity;
    isInformed = true;
    onPage = () => undefined;
    answer = ({ taskId }) => ({ kind: "copied", taskId });
    load = () => assert.fail("all names are known");
    workers = ["u", "v"].map((name) =>
      fixture.worker(name, (task) => {
        if (task.kind === "refreshBlockFiles")
          refreshed.push(...task.blockFiles.map(({ inode }) => inode));
        if (task.kind !== "copyBlockFile") return obey(task);
        copied.push(task);
        return answer(task);
      }),
    );
    for (const path of ["/t", "/t/a", "/t/b", "/t/b/c"]) fixture.machine.mkdir(path);
  });
  afterEach(() => fixture.end());

  /** Starts a leader term that shares only the clock, state and workers with the previous one. */
  function leaderTerm(term = fixture.leaderTerm): void {
    const { machine, propose, locations, dispatcher, clock } = fixture;
    const common = {
      ...fixture.caches,
      reader: machine.state,
      locations,
      propose,
      clock,
      logger: silentLogger,
    };
    const copier = new BlockFileCopier({
      ...common,
      leaderTerm: fixture.leaderTerm,
      objectOf: (inode) => {
        const source = sourceOf(machine.inode(inode));
        return Promise.resolve(source && { mountId: 1 as MountId, path: "x", ...source });
      },
      run: (task, placement, signal) => dispatcher.run(task, placement, signal),
      targets: () =>
        workers.map((id) => ({
          id,
          host: "h",
          freeBytes: 1000,
          media: [],
        })),
    });
    const bulkLoader = new BulkLoader({
      shareLoad: (_, { load }) => load(),
      ...common,
      dispatcher,
      layouts: { objectOf: () => undefined },
      loadAttributes: () => Promise.resolve(),
      targets: () => workers.map((id) => ({ id })),
    });
    const service = new TreeOps({
      loadAttributes: () => Promise.resolve(),
      ...common,
      leaderTerm: term,
      load: (directory) => load(directory),
      runDataJob: (id, signal) =>
        runDataJob(id, signal, {
          loadAttributes: () => Promise.resolve(),
          ...common,
          drop: (some, ending) => dropReplicas(dispatcher, some, ending),
          load: (directory) => load(directory),
          resolve: async (path, options) => resolvePath(machine.state, path, options),
          copier,
          roomOn: () => roomBytes,
          run: () => assert.fail("no job is in a data set"),
          bulkLoader: {
            refresh: (inodes, options) => bulkLoader.refresh(inodes, options),
            spread: async () => {
              onPage();
              return [];
            },
          },
          isInformed: () => isInformed,
          workers: () => workers.length,
          pendingChanges: (inode, lastOp) => {
            polls++;
            return pendingChangesAt(machine.state, { progressOf: () => undefined }, inode, lastOp);
          },
        }),
    });
    machine.onApplied = ({ events }) => service.applied(events);
  }

  /** Creates persisted files, cached only on the workers in `at`. */
  function stored(paths: readonly string[], at: readonly WorkerId[] = [], size = 10): void {
    const { machine, cached } = fixture;
    const session = machine.openSession();
    const holders = at.length > 0 ? at : [workers[0]!];
    machine.isChecked = false;
    for (const path of paths) {
      const file = machine.write(path, size, { session, holders });
      for (const worker of at) cached.put(worker, file, { from: 0, to: size });
    }
    machine.settle();
    machine.isChecked = true;
  }

  const start = (path: string, overrides: Partial<DataJob>) => {
    const { machine } = fixture;
    const job = {
      what: "load",
      pattern: undefined,
      bytesPerSecond: undefined,
      ...overrides,
    };
    const command = { kind: "startDataJob", inode: machine.at(path).id, job } as const;
    return machine.done(command as Parameters<typeof machine.done>[0]).treeOp!;
  };
  const stateOf = (id: TreeOpId) => treeOpOf(fixture.machine.state, id)!;
  const end = (id: TreeOpId) =>
    fixture.clock.until(
      eventually("the end", () => (stateOf(id).state === "done" ? stateOf(id) : undefined)),
    );
  const holdersOf = (path: string) => fixture.cached.workersOf(fixture.machine.at(path).id);
  const objectAt = (path: string) => storedObjectOf(fixture.machine.at(path))!;
  const ownerOf = (path: string, offset = 0) =>
    fixture.caches.plan().rank(objectAt(path), offset)[0]!;
  /** Caches bytes [from, to) of a file on their owners. */
  function cacheOnOwners(path: string, from: number, to: number): void {
    for (let at = from; at < to; at += blockSizeBytes) {
      fixture.cached.put(ownerOf(path, at), objectAt(path), { from: at, to: at + blockSizeBytes });
    }
  }

  it("load each uncached file once, on its owner", async () => {
    const paths = Array.from({ length: 40 }, (_, i) => `/t/${["a", "b", "b/c"][i % 3]!}/${i}`);
    stored(paths);
    stored(["/t/there"], [workers[1]!]);
    leaderTerm();
    const { done, failed, matched, matchedBytes, movedBytes } = await end(start("/t", {}));
    assert.deepEqual(
      { done, failed, matched, matchedBytes, movedBytes },
      { done: 41, failed: 0, matched: 41, matchedBytes: 410, movedBytes: 400 },
    );
    assert.equal(copied.length, 40);
    for (const path of paths) assert.deepEqual(holdersOf(path), [ownerOf(path)], path);
  });

  it("fail the files of a load that exceed a worker, instead of evicting the others", async () => {
    stored(Array.from({ length: 40 }, (_, i) => `/t/a/${i}`));
    roomBytes = 55;
    leaderTerm();
    const { done, failed, failures } = await end(start("/t", {}));
    assert.deepEqual([done, failed, copied.length, failures[0]!.code], [10, 30, 10, "NoSpace"]);
  });

  it("load a tree that fits the cluster although one owner's share does not", async () => {
    const paths = Array.from({ length: 41 }, (_, i) => `/t/a/${i}`);
    stored(paths);
    const own = paths.filter((path) => ownerOf(path) === workers[1]).slice(0, 10);
    const { machine } = fixture;
    for (const path of paths.filter((each) => !own.includes(each)))
      machine.done({
        kind: "unlink",
        parent: machine.at("/t/a").id,
        name: path.slice(5),
        held: false,
      });
    roomBytes = 55;
    leaderTerm();
    const { done, failed } = await end(start("/t", {}));
    assert.deepEqual([done, failed, copied.length], [10, 0, 10]);
    const moved = own.filter((path) => holdersOf(path)[0] === workers[0]);
    assert.equal(moved.length, 5);
    for (const path of moved) assert.ok(objectAt(path).lastHolders.includes(workers[0]!));
  });

  it("count the space of a load's finished files under a new leader too", async () => {
    stored(Array.from({ length: 40 }, (_, i) => `/t/${i < 10 ? "a" : "b/c"}/${i}`));
    roomBytes = 105;
    const { machine, leaderTerm: term } = fixture;
    const ending = new AbortController();
    machine.unload(machine.at("/t/b").id);
    load = () => new Promise(() => undefined);
    leaderTerm({ ...term, signal: ending.signal });
    const id = start("/t", {});
    await fixture.clock.until(eventually("the first files", () => stateOf(id).done === 10));
    ending.abort();
    load = () => Promise.resolve();
    leaderTerm();
    const { done, failed } = await end(id);
    assert.deepEqual([done, failed], [20, 20]);
  });

  it("end with a failure if their tree is removed, although no step follows", async () => {
    const { machine, clock } = fixture;
    isInformed = false;
    leaderTerm();
    const id = start("/t/a", {});
    machine.done({ kind: "rmdir", parent: machine.at("/t").id, name: "a" });
    await eventually("the end", () => {
      clock.advance(1000);
      return stateOf(id).openDirectories === 0;
    });
    const { state, failures } = stateOf(id);
    assert.deepEqual([state, failures.map(({ code }) => code)], ["cancelled", ["NotFound"]]);
  });

  it("refresh the rank of what is already cached, in a directory or a single file", async () => {
    stored(["/t/a/cold"]);
    stored(["/t/a/there"], [workers[1]!]);
    leaderTerm();
    for (const path of ["/t", "/t/a/there"]) await end(start(path, {}));
    assert.deepEqual(refreshed, Array(2).fill(fixture.machine.at("/t/a/there").id));
  });

  it("examine one page of files in each event loop iteration", async () => {
    const directories = Array.from({ length: 20 }, (_, i) => `/t/${i}`);
    for (const path of directories) fixture.machine.mkdir(path);
    stored(directories.map((path) => `${path}/file`));
    let [pages, most] = [0, 0];
    onPage = () => {
      most = Math.max(most, ++pages);
      setImmediate(() => pages--);
    };
    leaderTerm();
    await end(start("/t", {}));
    // The next page's turn can come just before the callback above.
    assert.ok(most <= 2, `${most} pages`);
  });

  it("load a large file's missing stripes on their owners and count each", async () => {
    const size = 20 * rangeBytes + 5;
    stored(["/t/a/large"], [], size);
    cacheOnOwners("/t/a/large", 3 * rangeBytes, 5 * rangeBytes);
    let release: () => void = () => undefined;
    const released = new Promise<void>((resolve) => {
      release = resolve;
    });
    let doneBytes = 0;
    answer = async ({ taskId, stripes }) => {
      if (copied.length > 8) await released;
      else for (const { from, to } of stripes!) doneBytes += to - from;
      return { kind: "copied", taskId };
    };
    leaderTerm();
    const id = start("/t", {});
    const { movedBytes, matched } = await eventually("what is there to count", () =>
      copied.length > 10 && stateOf(id).matchedBytes === 2 * rangeBytes + doneBytes
        ? stateOf(id)
        : undefined,
    );
    assert.deepEqual([movedBytes, matched], [doneBytes, 0]);
    release();
    const ended = await end(id);
    assert.deepEqual(
      [ended.done, ended.matchedBytes, ended.movedBytes],
      [1, size, size - 2 * rangeBytes],
    );
    assert.equal(copied.flatMap(({ stripes }) => stripes!).length, 18 * 16 + 1);
    for (const { worker, offset } of fixture.cached.stripes) {
      assert.equal(worker, ownerOf("/t/a/large", offset));
    }
    assert.ok(copied.every(({ from }) => from.length === 0));
    assert.deepEqual(new Set(holdersOf("/t/a/large")), new Set(workers));
    const { machine, caches, locations } = fixture;
    const sources = { ...caches, reader: machine.state, locations };
    const replicas = await fileReplicas(sources, machine.at("/t/a/large"));
    assert.equal(replicas?.present, 1);
  });

  it("load a file of a few stripes whole if the workers share a host, and say where", async () => {
    const paths = Array.from({ length: 8 }, (_, i) => `/t/a/${i}`);
    stored(paths, [], rangeBytes);
    leaderTerm();
    await end(start("/t", {}));
    for (const path of paths) {
      assert.deepEqual(holdersOf(path), [ownerOf(path)]);
      assert.equal(objectAt(path).lastHolders[0], ownerOf(path));
    }
    assert.equal((await end(start("/t", {}))).movedBytes, 0);
  });

  it("reach the replica count, copying between workers where possible", async () => {
    const { machine, locations } = fixture;
    stored(["/t/a/stored"], [], 2 * rangeBytes);
    stored(["/t/b/there"], workers);
    const of = { session: machine.openSession(), holders: [workers[1]!] };
    const kept = machine.write("/t/kept", 10, { ...of, writeType: "MUST_CACHE" });
    locations.put(workers[1]!, kept.inode, kept.writeId, [0], 10);
    leaderTerm();
    const { done, failed, movedBytes } = await end(start("/t", { what: "replicate", replicas: 2 }));
    assert.deepEqual([done, failed, movedBytes], [3, 0, 4 * rangeBytes + 10]);
    assert.deepEqual(blockFileOf(machine.state, kept.inode, kept.writeId)?.holders, [
      workers[1],
      workers[0],
    ]);
    const ofStore = copied.filter(({ ufs, from }) => ufs !== undefined && from.length === 0);
    const begins = ofStore.flatMap(({ stripes }) => stripes!.map(({ from }) => from));
    assert.deepEqual([begins.length, new Set(begins).size], [32, 32]);
  });

  it("apply to matching paths or a single file", async () => {
    stored(["/t/a/x.log", "/t/a/y", "/t/b/c/z.log", "/t/top.log"]);
    leaderTerm();
    const { matched, scanned } = await end(start("/t", { pattern: "b/**/*.log" }));
    // Three names in the first directory, and one in each of "b" and "b/c": none is looked at in
    // "a".
    assert.deepEqual({ matched, scanned }, { matched: 1, scanned: 5 });
    assert.equal(holdersOf("/t/b/c/z.log").length, 1);
    assert.equal((await end(start("/t/a/y", {}))).done, 1);
    assert.deepEqual(
      copied.map(({ inode }) => inode),
      [fixture.machine.at("/t/b/c/z.log").id, fixture.machine.at("/t/a/y").id],
    );
  });

  it("free cached replicas but not dirty ones", async () => {
    stored(["/t/a/1", "/t/a/2"], workers);
    const { machine, cached } = fixture;
    const options = {
      session: machine.openSession(),
      holders: workers,
      writeType: "MUST_CACHE",
    } as const;
    const kept = machine.write("/t/kept", 10, options);
    for (const worker of workers) cached.put(worker, kept, { from: 0, to: 10 });
    leaderTerm();
    const { done, movedBytes } = await end(start("/t", { what: "free" }));
    assert.deepEqual({ done, movedBytes }, { done: 3, movedBytes: 20 });
    assert.deepEqual([holdersOf("/t/a/1"), holdersOf("/t/a/2")], [[], []]);
    assert.equal(holdersOf("/t/kept").length, 2);
  });

  it("free no replica that a pinned file needs to stay fully cached", async () => {
    const { machine, cached } = fixture;
    stored(["/t/twice", "/t/spread"], [], 2 * rangeBytes);
    for (const worker of workers)
      cached.put(worker, objectAt("/t/twice"), { from: 0, to: 2 * rangeBytes });
    for (const [i, worker] of workers.entries()) {
      cached.put(worker, objectAt("/t/spread"), { from: i * rangeBytes, to: (i + 1) * rangeBytes });
    }
    const policy = { ...noPolicy, pin: {} };
    machine.done({ kind: "setPathPolicy", inode: machine.at("/t").id, policy });
    leaderTerm();
    await end(start("/t", { what: "free" }));
    for (const path of ["/t/twice", "/t/spread"]) {
      const left = cached.stripes.filter(({ inode }) => inode === machine.at(path).id);
      assert.deepEqual([left.length, new Set(left.map(({ offset }) => offset)).size], [32, 32]);
    }
  });

  it("persist dirty files and wait for completion", async () => {
    const { machine } = fixture;
    const session = machine.openSession();
    const options = { session, holders: workers, writeType: "MUST_CACHE" } as const;
    machine.write("/t/a/1", 10, options);
    machine.write("/t/2", 10, options);
    stored(["/t/stored"]);
    leaderTerm();
    const id = start("/t", { what: "persist" });
    await eventually("both to be queued", () => machine.pending().length === 2);
    assert.equal(stateOf(id).state, "running");
    const [first, second] = machine.pending();
    machine.ufsDone(first!.id, { fingerprint: "print" });
    machine.run({ kind: "ufsFailed", op: second!.id, error: "no", attempts: 5 });
    const { done, failed, movedBytes } = await end(id);
    assert.deepEqual({ done, failed, movedBytes }, { done: 2, failed: 1, movedBytes: 10 });
  });

  /** Completes write-back operations until the job ends. */
  const persisted = (id: TreeOpId) =>
    fixture.clock.until(
      eventually("the end", () => {
        fixture.machine.settle();
        return stateOf(id).state === "done" ? stateOf(id) : undefined;
      }),
    );
  const polled = (count: number) =>
    fixture.clock.until(eventually("the job to wait", () => polls > count));

  /** Renames /t/a to /t/e. */
  function renameDirectory(): void {
    const { machine } = fixture;
    const parent = machine.at("/t").id;
    const names = { sourceName: "a", targetName: "e", noReplace: false };
    machine.done({ kind: "rename", sourceParent: parent, targetParent: parent, ...names });
  }

  for (const [path, pattern] of [["/t/e"], ["/t/e/1"], ["/t", "e/*"]] as const) {
    it(`persist ${path} ${pattern ?? "as a whole"} only with the queued rename`, async () => {
      stored(["/t/a/1"]);
      renameDirectory();
      leaderTerm();
      const id = start(path, { what: "persist", pattern });
      await polled(2);
      assert.equal(stateOf(id).state, "running");
      assert.deepEqual((await persisted(id)).failures, []);
    });
  }

  it("report a rename that waits for a failed upload", async () => {
    const { machine, clock } = fixture;
    stored(["/t/a/1"]);
    machine.write("/t/a/2", 10, { session: machine.openSession(), holders: workers });
    const [upload] = machine.pending();
    renameDirectory();
    machine.run({ kind: "ufsFailed", op: upload!.id, error: "no", attempts: 5 });
    leaderTerm();
    const id = start("/t/e/1", { what: "persist" });
    await polled(1);
    clock.advance(30_000);
    assert.match((await end(id)).failures[0]!.detail, /does not reach the UFS/);
  });

  it("persist the caller's read-only entries below another user's directory", async () => {
    const { machine } = fixture;
    const writeType = "MUST_CACHE";
    const { inode } = machine.mkdir("/other", { writeType, uid: 1, mode: 0o755 });
    machine.mkdir("/other/empty", { writeType, uid: 1, mode: 0o755 });
    machine.mkdir("/other/own", { writeType, uid: 7, mode: 0o555 });
    machine.create("/other/file", { writeType, uid: 7, mode: 0o444 });
    leaderTerm();
    const job = { what: "persist", pattern: undefined, bytesPerSecond: undefined } as const;
    const caller = { uid: 7, gid: 7, groups: [] };
    const started = machine.runAs(caller, { kind: "startDataJob", inode, job });
    assert.ok(started.ok);
    assert.deepEqual((await persisted(started.treeOp!)).failures, []);
    assert.deepEqual(
      ["empty", "own", "file"].map(
        (name) => persistenceOf[machine.at(`/other/${name}`).writeback.kind],
      ),
      ["none", "persisted", "persisted"],
    );
  });

  it("persist every name of a symbolic link", async () => {
    const { machine } = fixture;
    machine.settle();
    const link = { fileKind: "symlink", target: "x", writeType: "MUST_CACHE" } as const;
    const { inode } = machine.create("/t/first", link);
    machine.done({ kind: "link", inode, parent: machine.at("/t").id, name: "second" });
    leaderTerm();
    const id = start("/t", { what: "persist" });
    await eventually("write-back to be queued", () => uploadOpOf(machine.inode(inode)));
    const paths = machine.pending().map(({ action }) => "path" in action && action.path);
    assert.deepEqual(paths, ["t/first", "t/second"]);
    await persisted(id);
  });

  it("do not persist the placeholder of a job that has not succeeded", async () => {
    fixture.machine.done(recording(["out"]));
    leaderTerm();
    assert.equal((await persisted(start("/", { what: "persist" }))).failed, 0);
    assert.equal(persistenceOf[fixture.machine.at("/out").writeback.kind], "none");
  });

  it("wait for all block reports", async () => {
    stored(["/t/a/1"], [workers[0]!]);
    isInformed = false;
    const scanned = fixture.cached.stripes.splice(0);
    leaderTerm();
    const id = start("/t", {});
    await new Promise((resolve) => setImmediate(resolve));
    fixture.cached.stripes.push(...scanned);
    isInformed = true;
    await end(id);
    assert.equal(copied.length, 0);
  });

  it("resume under the next leader and count each name once", async () => {
    const paths = Array.from({ length: 30 }, (_, i) => `/t/a/${String(i).padStart(2, "0")}`);
    stored(paths);
    const id = start("/t", {});
    const { machine } = fixture;
    const step = { kind: "stepTreeOp", treeOp: id, after: undefined, error: undefined } as const;
    machine.done({
      ...step,
      directory: machine.at("/t").id,
      names: ["a", "b"],
      scanned: 0,
      upTo: undefined,
      last: true,
    });
    const two = { matched: 2, matchedBytes: 0, done: 2, movedBytes: 0, failed: 0, failures: [] };
    machine.done({
      ...step,
      directory: machine.at("/t/a").id,
      names: [],
      scanned: 2,
      upTo: "01",
      last: false,
      files: two,
    });
    leaderTerm();
    assert.equal((await end(id)).done, 30);
    assert.equal(copied.length, 28);
  });

  for (const returns of [true, false]) {
    it(`wait for a stalled owner until it ${returns ? "returns" : "is suspect"}`, async () => {
      stored(["/t/a/large"], [], 3 * rangeBytes);
      cacheOnOwners("/t/a/large", 0, 3 * rangeBytes);
      const stalled = workers.pop()!;
      fixture.responding.delete(stalled);
      leaderTerm();
      const id = start("/t", {});
      for (let i = 0; i < 50; i++) {
        fixture.clock.advance(100);
        await turn();
      }
      assert.deepEqual([stateOf(id).state, copied.length], ["running", 0]);
      const own = fixture.cached.stripes.filter(({ worker }) => worker === stalled);
      if (returns) workers.push(stalled);
      if (returns) fixture.responding.add(stalled);
      else fixture.machine.done({ kind: "workerSuspect", worker: stalled });
      await eventually("the load to end", () => {
        fixture.clock.advance(500);
        return stateOf(id).state === "done";
      });
      assert.equal(stateOf(id).movedBytes, returns ? 0 : own.length * blockSizeBytes);
    });
  }

  it("wait while all workers are silent", async () => {
    stored(["/t/a/1"]);
    const silent = workers.splice(0);
    leaderTerm();
    const timers = fixture.clock.waiting;
    const id = start("/t", {});
    await eventually("the load to wait", () => fixture.clock.waiting > timers);
    fixture.clock.advance(60_000);
    workers.push(...silent);
    await eventually("the load to go on", () => {
      fixture.clock.advance(1000);
      return stateOf(id).state === "done";
    });
    assert.deepEqual([stateOf(id).done, stateOf(id).failed, copied.length], [1, 0, 1]);
  });

  it("abort running tasks when cancelled", async () => {
    stored(Array.from({ length: 40 }, (_, i) => `/t/a/${i}`));
    answer = () => new Promise<TaskResult>(() => undefined);
    leaderTerm();
    const id = start("/t", {});
    await eventually("loads to be in flight", () => copied.length > 0);
    fixture.machine.done({ kind: "cancelTreeOp", treeOp: id });
    await eventually("nothing to be left of it", () => stateOf(id).openDirectories === 0);
    const cancelled = workers.flatMap((worker) => fixture.dispatcher.cancelledOf(worker));
    assert.deepEqual(
      cancelled.sort((a, b) => a - b),
      copied.map(({ taskId }) => taskId).sort((a, b) => a - b),
    );
    assert.ok(copied.length < 40);
  });

  it("count unreadable files and directories, and continue", async () => {
    stored(["/t/a/1", "/t/a/large", "/t/b/2"]);
    const { machine } = fixture;
    const large = machine.at("/t/a/large").id;
    answer = ({ taskId, inode }) =>
      inode === large
        ? { kind: "failed", taskId, code: "NoSpace", message: "no tier has room" }
        : { kind: "copied", taskId };
    machine.unload(machine.at("/t/b/c").id);
    load = () => Promise.reject(new Error("the store is away"));
    leaderTerm();
    const { done, failed, failures } = await end(start("/t", {}));
    assert.deepEqual({ done, failed }, { done: 2, failed: 2 });
    assert.match(failures.map(({ detail }) => detail).join(), /no tier has room/);
    assert.match(failures.map(({ detail }) => detail).join(), /the store is away/);
  });

  it("respect the rate limit", async () => {
    stored(["/t/a/1", "/t/a/2", "/t/a/3"]);
    leaderTerm();
    const beganMs = performance.now();
    await end(start("/t", { bytesPerSecond: 100 }));
    // 10 bytes take 100 ms.
    assert.ok(performance.now() - beganMs >= 190);
    assert.ok(copied.every(({ bytesPerSecond }) => bytesPerSecond === 100));
  });
});
