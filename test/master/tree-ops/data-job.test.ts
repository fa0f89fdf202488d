import assert from "node:assert/strict";
import type { InodeId, MountId, TreeOpId, WorkerId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { dropReplicas } from "../../../src/master/replication/cached-replicas.ts";
import { BlockFileCopier } from "../../../src/master/replication/block-file-copier.ts";
import { BulkLoader } from "../../../src/master/replication/bulk-loader.ts";
import { runDataJob } from "../../../src/master/tree-ops/data-job.ts";
import { fileReplicas } from "../../../src/master/replication/target-replicas.ts";
import { TreeOps } from "../../../src/master/tree-ops/runner.ts";
import { blockFileOf, treeOpOf } from "../../../src/master/state/core/queries.ts";
import type { DataJob } from "../../../src/rpc/protocol/namespace.ts";
import type { Task, TaskResult } from "../../../src/rpc/protocol/tasks.ts";
import { blocksInRange } from "../../../src/master/replication/under-replicated-ranges.ts";
import { noPolicy } from "../../../src/rpc/protocol/path-policy.ts";
import { eventually } from "../../support/eventually.ts";
import { recording } from "../state/lineage/jobs-fixture.ts";
import { blockSizeBytes } from "../state/machine-fixture.ts";
import { LeaderFixture, obey } from "../support/leader-fixture.ts";

type CopyTask = Extract<Task, { kind: "copyBlockFile" }>;

const perRange = blocksInRange(blockSizeBytes);
const rangeBytes = perRange * blockSizeBytes;

describe("data jobs", () => {
  let fixture: LeaderFixture;
  let workers: WorkerId[];
  let copied: CopyTask[];
  let refreshed: InodeId[];
  let answer: (task: CopyTask) => TaskResult | Promise<TaskResult>;
  let load: (directory: InodeId) => Promise<void>;
  let isInformed: boolean;
  let onPage: () => void;

  beforeEach(() => {
    fixture = new LeaderFixture();
    copied = [];
    refreshed = [];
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
  function leaderTerm(): void {
    const { machine, propose, locations, dispatcher, clock } = fixture;
    const common = { reader: machine.state, locations, propose, clock, logger: silentLogger };
    const copier = new BlockFileCopier({
      ...{ ...common, leaderTerm: fixture.leaderTerm },
      objectOf: (inode) => {
        const { source } = machine.inode(inode);
        return Promise.resolve(source && { mountId: 1 as MountId, path: "x", ...source });
      },
      run: (task, placement, signal) => dispatcher.run(task, placement, signal),
      targets: () =>
        workers.map((id) => ({
          id,
          host: "h",
          freeBytes: 1000,
          media: [],
          arriving: [],
        })),
    });
    const bulkLoader = new BulkLoader({
      ...{ ...common, dispatcher, layouts: { objectOf: () => undefined } },
      loadAttributes: () => Promise.resolve(),
      targets: () => workers.map((id) => ({ id, freeBytes: 1000 })),
    });
    const service = new TreeOps({
      loadAttributes: () => Promise.resolve(),
      ...{ ...common, leaderTerm: fixture.leaderTerm },
      load: (directory) => load(directory),
      runDataJob: (id, signal) =>
        runDataJob(id, signal, {
          loadAttributes: () => Promise.resolve(),
          ...common,
          drop: (some, ending) => dropReplicas(dispatcher, locations, some, ending),
          load: (directory) => load(directory),
          copier,
          bulkLoader: {
            refresh: (inodes, options) => bulkLoader.refresh(inodes, options),
            spread: async () => {
              onPage();
              return [];
            },
          },
          isInformed: () => isInformed,
          workers: () => workers.length,
        }),
    });
    machine.onApplied = ({ events }) => service.applied(events);
  }

  /** Creates persisted files, cached only on the workers in `at`. */
  function stored(paths: readonly string[], at: readonly WorkerId[] = [], size = 10): void {
    const { machine, locations } = fixture;
    const session = machine.openSession();
    machine.isChecked = false;
    for (const path of paths) {
      const { inode, writeId } = machine.write(path, size, { session, holders: [workers[0]!] });
      for (const worker of at) locations.put(worker, inode, writeId, [0], 10);
    }
    machine.settle();
    machine.isChecked = true;
  }

  const start = (path: string, overrides: Partial<DataJob>) => {
    const { machine } = fixture;
    const job = {
      ...{ what: "load", pattern: undefined, bytesPerSecond: undefined },
      ...overrides,
    };
    const command = { kind: "startDataJob", inode: machine.at(path).id, job } as const;
    return machine.done(command as Parameters<typeof machine.done>[0]).id as TreeOpId;
  };
  const stateOf = (id: TreeOpId) => treeOpOf(fixture.machine.state, id)!;
  const end = (id: TreeOpId) =>
    eventually("the end", () => (stateOf(id).state === "done" ? stateOf(id) : undefined));
  const holdersOf = (path: string) =>
    fixture.locations.blockFilesOf(fixture.machine.at(path).id).map(({ worker }) => worker);

  it("load each uncached file once, spread over workers", async () => {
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
    for (const path of paths) assert.equal(holdersOf(path).length, 1, path);
    const byFirst = paths.filter((path) => holdersOf(path)[0] === workers[0]);
    assert.equal(byFirst.length, 20);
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

  it("load a large file's missing ranges on all workers and count each", async () => {
    const size = 20 * rangeBytes + 5;
    stored(["/t/a/large"], [], size);
    const { id: inode, source } = fixture.machine.at("/t/a/large");
    const there = { from: 3 * perRange, to: 5 * perRange };
    fixture.locations.add(workers[1]!, inode, source!.writeId, there);
    let release: () => void = () => undefined;
    const released = new Promise<void>((resolve) => {
      release = resolve;
    });
    answer = async ({ taskId, blocks }) => {
      if (blocks!.from >= 10 * perRange) await released;
      return { kind: "copied", taskId };
    };
    leaderTerm();
    const id = start("/t", {});
    const { movedBytes, matched } = await eventually("what is there to count", () =>
      stateOf(id).matchedBytes === 10 * rangeBytes ? stateOf(id) : undefined,
    );
    assert.deepEqual([movedBytes, matched], [8 * rangeBytes, 0]);
    assert.ok(copied.length > 10, "others wait for the first ones");
    release();
    const ended = await end(id);
    assert.deepEqual(
      [ended.done, ended.matchedBytes, ended.movedBytes],
      [1, size, size - 2 * rangeBytes],
    );
    const asked = copied.map(({ blocks }) => blocks!.from / perRange).sort((a, b) => a - b);
    const wanted = [...Array(21).keys()].filter((range) => range !== 3 && range !== 4);
    assert.deepEqual(asked, wanted);
    assert.ok(copied.every(({ from }) => from.length === 0));
    assert.deepEqual(new Set(holdersOf("/t/a/large")), new Set(workers));
    const { state } = fixture.machine;
    const replicas = await fileReplicas(state, fixture.locations, fixture.machine.inode(inode));
    assert.equal(replicas?.present, 1);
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
    const begins = ofStore.map(({ blocks }) => blocks!.from);
    assert.deepEqual(new Set(begins), new Set([0, perRange]));
    assert.equal(begins.length, 2);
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
    const { machine, locations } = fixture;
    const options = {
      session: machine.openSession(),
      holders: workers,
      writeType: "MUST_CACHE",
    } as const;
    const kept = machine.write("/t/kept", 10, options);
    for (const worker of workers) locations.put(worker, kept.inode, kept.writeId, [0], 10);
    leaderTerm();
    const { done, movedBytes } = await end(start("/t", { what: "free" }));
    assert.deepEqual({ done, movedBytes }, { done: 3, movedBytes: 20 });
    assert.deepEqual([holdersOf("/t/a/1"), holdersOf("/t/a/2")], [[], []]);
    assert.equal(holdersOf("/t/kept").length, 2);
  });

  it("free no replica that a pinned file needs to stay fully cached", async () => {
    const { machine, locations } = fixture;
    const [first, second] = workers as [WorkerId, WorkerId];
    stored(["/t/whole", "/t/spread"], [], 2 * rangeBytes);
    const cache = (path: string, worker: WorkerId, from: number, to: number) => {
      const { id, source } = machine.at(path);
      locations.add(worker, id, source!.writeId, { from: from * perRange, to: to * perRange });
    };
    cache("/t/whole", first, 0, 1);
    cache("/t/whole", second, 0, 2);
    cache("/t/spread", first, 0, 1);
    cache("/t/spread", second, 1, 2);
    const policy = { ...noPolicy, pin: {} };
    machine.done({ kind: "setPathPolicy", inode: machine.at("/t").id, policy });
    leaderTerm();
    await end(start("/t", { what: "free" }));
    assert.deepEqual([holdersOf("/t/whole"), holdersOf("/t/spread")], [[second], workers]);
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
    eventually("the end", () => {
      fixture.machine.settle();
      return stateOf(id).state === "done" ? stateOf(id) : undefined;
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
    assert.deepEqual((await persisted(started.id as TreeOpId)).failures, []);
    assert.deepEqual(
      ["empty", "own", "file"].map((name) => machine.at(`/other/${name}`).persistence),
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
    await eventually("write-back to be queued", () => machine.inode(inode).persistOp);
    const paths = machine.pending().map(({ action }) => "path" in action && action.path);
    assert.deepEqual(paths, ["t/first", "t/second"]);
    await persisted(id);
  });

  it("do not persist the placeholder of a job that has not succeeded", async () => {
    fixture.machine.done(recording(["out"]));
    leaderTerm();
    assert.equal((await persisted(start("/", { what: "persist" }))).failed, 0);
    assert.equal(fixture.machine.at("/out").persistence, "none");
  });

  it("wait for all block reports", async () => {
    stored(["/t/a/1"], [workers[0]!]);
    isInformed = false;
    fixture.locations.remove(workers[0]!, fixture.machine.at("/t/a/1").id, writeIdOf("/t/a/1"));
    leaderTerm();
    const id = start("/t", {});
    await new Promise((resolve) => setImmediate(resolve));
    fixture.locations.put(workers[0]!, fixture.machine.at("/t/a/1").id, writeIdOf("/t/a/1"), [0]);
    isInformed = true;
    await end(id);
    assert.equal(copied.length, 0);
  });
  const writeIdOf = (path: string) => fixture.machine.at(path).source!.writeId;

  it("resume under the next leader and count each name once", async () => {
    const paths = Array.from({ length: 30 }, (_, i) => `/t/a/${String(i).padStart(2, "0")}`);
    stored(paths);
    const id = start("/t", {});
    const { machine } = fixture;
    const step = { kind: "stepTreeOp", treeOp: id, after: undefined, error: undefined } as const;
    machine.done({
      ...{ ...step, directory: machine.at("/t").id, names: ["a", "b"], scanned: 0 },
      ...{ upTo: undefined, last: true },
    });
    const two = { matched: 2, matchedBytes: 0, done: 2, movedBytes: 0, failed: 0, failures: [] };
    machine.done({
      ...{ ...step, directory: machine.at("/t/a").id, names: [], scanned: 2 },
      ...{ upTo: "01", last: false, files: two },
    });
    leaderTerm();
    assert.equal((await end(id)).done, 30);
    assert.equal(copied.length, 28);
  });

  it("do not fetch again what a suspect worker has cached", async () => {
    stored(["/t/a/large"], [], 3 * rangeBytes);
    const { id: inode, source } = fixture.machine.at("/t/a/large");
    const suspect = workers.pop()!;
    fixture.locations.add(suspect, inode, source!.writeId, { from: 0, to: 2 * perRange });
    fixture.machine.done({ kind: "workerSuspect", worker: suspect });
    leaderTerm();
    assert.equal((await end(start("/t", {}))).movedBytes, rangeBytes);
  });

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
