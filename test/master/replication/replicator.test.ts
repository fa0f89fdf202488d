import assert from "node:assert/strict";
import { silentLogger } from "../../../src/lib/logger.ts";
import type { InodeId, MountId, WorkerId } from "../../../src/lib/ids.ts";
import { dropReplicas } from "../../../src/master/replication/cached-replicas.ts";
import { storedObjectOf } from "../../../src/master/replication/cache-plan.ts";
import { stuckCopies } from "../../../src/master/problems/stuck-work.ts";
import { findFullCache } from "../../../src/master/problems/full-cache.ts";
import { Replicator } from "../../../src/master/replication/replicator.ts";
import { LayoutBuilder } from "../../../src/master/reads/layouts.ts";
import { pinOf } from "../../../src/master/replication/target-replicas.ts";
import {
  blockFileOf,
  acceptsNewReplicas,
} from "../../../src/master/state/core/block-file-queries.ts";
import type { Medium } from "../../../src/rpc/protocol/types/workers.ts";
import { noPolicy, type PathPolicy } from "../../../src/rpc/protocol/path-policy.ts";
import type { Task } from "../../../src/rpc/protocol/tasks.ts";
import type { TaskResult } from "../../../src/rpc/protocol/worker/task-results.ts";
import { blockSizeBytes, createCommand, entryOf, pageOf } from "../state/machine-fixture.ts";
import { LeaderFixture, obey, renameCommand } from "../support/leader-fixture.ts";
import { turn } from "../../support/manual-clock.ts";
import { sourceOf } from "../../../src/master/state/core/file-states.ts";
import { MoveIndex } from "../../../src/master/reads/move-index.ts";

type CopyTask = Extract<Task, { kind: "copyBlockFile" }>;

describe("replication policies", () => {
  let fixture: LeaderFixture;
  beforeEach(() => {
    fixture = new LeaderFixture();
    fixture.machine.mkdir("/a");
    tasks = [];
    loaded = [];
    pinRoomOn = () => undefined;
    lookups = 0;
    answer = ({ taskId }) => ({ kind: "copied", taskId });
  });
  afterEach(() => fixture.end());

  function set(policy: Partial<PathPolicy>): void {
    const { machine } = fixture;
    const inode = machine.at("/a").id;
    machine.done({ kind: "setPathPolicy", inode, policy: { ...noPolicy, ...policy } });
  }

  /** Copy tasks sent to workers. */
  let tasks: CopyTask[];
  let answer: (task: CopyTask) => TaskResult;
  let loaded: InodeId[];
  let isInformed = true;
  let pinRoomOn: (worker: WorkerId) => number | undefined;
  let lookups: number;

  function workers(...names: string[]): WorkerId[] {
    return names.map((name) =>
      fixture.worker(name, (task) => {
        if (task.kind !== "copyBlockFile") return obey(task);
        tasks.push(task);
        return answer(task);
      }),
    );
  }

  function start(all: readonly WorkerId[], { dropTurns = 0 } = {}): Replicator {
    const { machine, locations, dispatcher, leaderTerm, clock, propose } = fixture;
    const replicas = new Replicator({
      ...fixture.caches,
      lookup: { find: (...args) => (lookups++, fixture.caches.lookup.find(...args)) },
      reader: machine.state,
      locations,
      propose,
      leaderTerm,
      clock,
      logger: silentLogger,
      objectOf: (inode) => {
        const source = sourceOf(machine.inode(inode));
        return Promise.resolve(source && { mountId: 1 as MountId, path: "x", ...source });
      },
      run: (task, placement, signal) => dispatcher.run(task, placement, signal),
      drop: async (some, signal) => {
        for (let i = 0; i < dropTurns; i++) await turn();
        return dropReplicas(dispatcher, some, signal);
      },
      load: (directory) => {
        loaded.push(directory);
        machine.done(pageOf(directory, [entryOf("below")], { listedAtIndex: machine.index }));
        return Promise.resolve();
      },
      isInformed: () => isInformed,
      changeCount: () => machine.index,
      wallTime: () => ({ sec: machine.wallSeconds, nsec: 0 }),
      targets: () =>
        all
          .filter((id) => acceptsNewReplicas(machine.state, id))
          .map((id) => ({
            id,
            host: `host ${String(id)}`,
            freeBytes: 1000 - id,
            pinRoomBytes: pinRoomOn(id),
            media: mediaOf(id),
          })),
    });
    machine.onApplied = ({ events, changes }) => replicas.applied(events, changes);
    return replicas;
  }

  /** The second worker has only HDDs. */
  const mediaOf = (id: WorkerId): Medium[] => (id === 2 ? ["HDD"] : ["MEM", "SSD"]);

  async function pass(rounds = 4): Promise<void> {
    for (let i = 0; i < rounds * 10; i++) {
      fixture.clock.advance(200);
      await turn();
    }
  }

  /** Creates a persisted file with cached replicas on the given workers. */
  function stored(path: string, at: readonly WorkerId[], size = 10) {
    const { machine, cached } = fixture;
    const session = machine.openSession();
    const written = machine.write(path, size, { session, holders: at });
    machine.settle();
    for (const worker of at) cached.put(worker, written, { from: 0, to: size });
    return written;
  }

  /** Creates an unpersisted file. */
  function unstored(path: string, holders: readonly WorkerId[], wanted?: number, size = 10) {
    const { machine, locations } = fixture;
    const session = machine.openSession();
    const options = { session, holders, writeType: "MUST_CACHE" } as const;
    const written = machine.write(
      path,
      size,
      wanted === undefined ? options : { ...options, wanted },
    );
    for (const worker of holders) locations.put(worker, written.inode, written.writeId, [0], size);
    return written;
  }

  const holdersOf = (inode: InodeId) => fixture.cached.workersOf(inode);
  const rankOf = (inode: InodeId, offset = 0) =>
    fixture.caches.plan().rank(storedObjectOf(fixture.machine.inode(inode))!, offset);
  const inOrder = (ids: readonly (WorkerId | undefined)[]) => ids.toSorted((a, b) => a! - b!);

  /** Creates a persisted file that its last holder has evicted. */
  function evicted(path: string, holder: WorkerId, size = 10) {
    const file = stored(path, [holder], size);
    fixture.cached.stripes = fixture.cached.stripes.filter(({ inode }) => inode !== file.inode);
    return file;
  }

  describe("for a waiting caller", () => {
    // This keeps the background scan from copying.
    beforeEach(() => (isInformed = false));
    afterEach(() => (isInformed = true));

    async function replicateNow(replicas: Replicator, inode: InodeId): Promise<boolean> {
      const [isDone] = await Promise.all([replicas.replicateNow([inode]), pass(1)]);
      return isDone;
    }

    for (const [full, holders] of [
      [1, 2],
      [2, 1],
    ] as const) {
      it(`try every other worker (${full} of 2 full)`, async () => {
        const all = workers("u", "v", "w");
        const { inode, writeId } = unstored("/a/x", [all[0]!], 2);
        answer = ({ taskId }) =>
          tasks.length > full
            ? { kind: "copied", taskId }
            : { kind: "failed", taskId, code: "NoSpace", message: "full" };
        assert.equal(await replicateNow(start(all), inode), true);
        assert.equal(tasks.length, 2);
        assert.equal(blockFileOf(fixture.machine.state, inode, writeId)!.holders.length, holders);
      });
    }

    it("do not settle for one replica before a live worker has been heard from", async () => {
      const [holder, silent] = workers("u", "v");
      const { inode } = unstored("/a/x", [holder!], 2);
      const replicas = start([holder!]);
      assert.equal(await replicateNow(replicas, inode), false);
      fixture.machine.done({ kind: "workerLost", worker: silent! });
      assert.equal(await replicateNow(replicas, inode), true);
    });
  });

  it("drop excess cached replicas but never dirty ones", async () => {
    const all = workers("u", "v", "w");
    const cached = stored("/a/stored", all);
    const kept = unstored("/a/kept", all);
    for (const worker of all) fixture.cached.put(worker, kept, { from: 0, to: 10 });
    start(all);
    await pass();
    assert.equal(holdersOf(cached.inode).length, 3);
    set({ replication: { min: 0, max: 1 } });
    await pass();
    assert.equal(holdersOf(cached.inode).length, 1);
    assert.equal(blockFileOf(fixture.machine.state, kept.inode, kept.writeId)!.holders.length, 3);
    assert.equal(holdersOf(kept.inode).length, 3);
    assert.equal(tasks.length, 0);
  });

  it("replicate persisted files exactly to the target", async () => {
    const all = workers("u", "v", "w");
    const { inode } = stored("/a/x", [all[2]!]);
    const nowhere = evicted("/a/y", all[0]!);
    start(all);
    await pass();
    assert.equal(tasks.length, 0);
    set({ replication: { min: 2, max: undefined } });
    await pass();
    assert.deepEqual(holdersOf(inode), [rankOf(inode).find((id) => id !== all[2]), all[2]]);
    assert.deepEqual(holdersOf(nowhere.inode), inOrder(rankOf(nowhere.inode).slice(0, 2)));
    assert.deepEqual(tasks.find((task) => task.inode === inode)!.from, [all[2]]);
    assert.equal(tasks.length, 3);
    set({ replication: { min: 3, max: undefined } });
    await pass();
    assert.deepEqual([holdersOf(inode).length, holdersOf(nowhere.inode).length], [3, 3]);
  });

  it("keep each stripe on its owner alone, and repair it once that is lost", async () => {
    const all = workers("u", "v", "w");
    const size = 40 * blockSizeBytes;
    const file = evicted("/a/x", all[0]!, size);
    const onOwners = () =>
      Array.from({ length: 40 }, (_, i) => `${i}: ${rankOf(file.inode, i * blockSizeBytes)[0]}`);
    const found = () =>
      fixture.cached.stripes
        .toSorted((a, b) => a.offset - b.offset)
        .map(({ offset, worker }) => `${offset / blockSizeBytes}: ${worker}`);
    fixture.cached.put(all[1]!, file, { from: 0, to: size / 2 });
    set({ replication: { min: 1, max: 1 } });
    start(all);
    await pass(6);
    assert.deepEqual(found(), onOwners());
    const { length } = tasks;
    fixture.responding.delete(all[1]!);
    await pass();
    assert.equal(tasks.length, length, "a stalled worker still has its stripes");
    fixture.cached.evictAll(all[1]!);
    fixture.machine.done({ kind: "workerLost", worker: all[1]! });
    await pass();
    assert.deepEqual(found(), onOwners());
  });

  for (const change of ["a restart", "a new worker"]) {
    it(`pin each stripe once after ${change}, and leave its other copies evictable`, async () => {
      const { machine, cached } = fixture;
      const all = workers("u", "v", "w");
      const files = [evicted("/a/large", all[0]!, 40 * blockSizeBytes)];
      for (let i = 0; i < 20; i++) files.push(evicted(`/a/${i}`, all[0]!));
      for (const { inode, writeId } of files)
        machine.done({ kind: "setLastHolders", inode, writeId, holders: [] });
      set({ pin: { medium: undefined } });
      start(all);
      await pass();
      if (change === "a restart") {
        machine.done({ kind: "workerLost", worker: all[1]!, mayReturn: true });
        await pass();
        assert.equal(machine.worker("v"), all[1]);
      } else all.push(...workers("x"));
      await pass(8);
      const pinned = cached.stripes.filter(({ isSecondCopy }) => isSecondCopy !== true);
      assert.equal(pinned.length, 60);
      for (const { worker, inode, offset } of pinned)
        assert.equal(worker, rankOf(inode, offset)[0]);
      assert.ok(cached.stripes.length > 60, "the other copies still serve reads");
    });
  }

  it("keep a stripe pinned that a stand-in for other stripes has just loaded", async () => {
    const all = workers("u", "v");
    const file = evicted("/a/x", all[0]!, 40 * blockSizeBytes);
    const { inode, writeId } = file;
    fixture.machine.done({ kind: "setLastHolders", inode, writeId, holders: [] });
    for (let from = 0; from < 40 * blockSizeBytes; from += blockSizeBytes) {
      if (rankOf(inode, from)[0] !== all[0]) continue;
      for (const worker of all)
        fixture.cached.put(worker, file, { from, to: from + blockSizeBytes });
    }
    set({ pin: { medium: undefined } });
    start(all, { dropTurns: 3 });
    await pass(1);
    const pinned = fixture.cached.stripes.filter(({ isSecondCopy }) => isSecondCopy !== true);
    assert.equal(pinned.length, 40);
  });

  it("keep a stand-in's copy pinned until the owner has its own", async () => {
    const all = workers("u", "v", "w");
    const file = evicted("/a/x", all[0]!);
    const { inode, writeId } = file;
    fixture.machine.done({ kind: "setLastHolders", inode, writeId, holders: [] });
    for (const worker of rankOf(inode).slice(1))
      fixture.cached.put(worker, file, { from: 0, to: 10 });
    answer = ({ taskId }) => ({ kind: "failed", taskId, code: "NoSpace", message: "full" });
    set({ pin: { medium: undefined } });
    start(all);
    await pass();
    assert.deepEqual(
      fixture.cached.stripes.map(({ isSecondCopy }) => isSecondCopy),
      [undefined, undefined],
    );
  });

  it("wait for all block reports", async () => {
    const all = workers("u", "v", "w");
    const { inode } = stored("/a/x", [all[0]!]);
    set({ replication: { min: 2, max: undefined } });
    isInformed = false;
    start(all);
    await pass();
    assert.equal(tasks.length, 0);
    isInformed = true;
    await pass();
    assert.equal(holdersOf(inode).length, 2);
  });

  it("replace a lost holder once the new replica exists", async () => {
    const all = workers("u", "v", "w");
    const { inode, writeId } = unstored("/a/x", all.slice(0, 2));
    const elsewhere = fixture.machine.mkdir("/b").inode;
    const free = unstored("/b/x", all.slice(0, 2));
    set({ writeReplicas: 2 });
    const replicas = start(all);
    const holders = (inodeId = inode, at = writeId) =>
      blockFileOf(fixture.machine.state, inodeId, at)!.holders;
    answer = ({ taskId }) => {
      assert.deepEqual(holders(), all.slice(0, 2));
      assert.equal(replicas.copier.isBeingCopied(all[2]!, inode, writeId), true);
      return { kind: "copied", taskId };
    };
    await pass();
    fixture.machine.done({ kind: "workerLost", worker: all[0]! });
    await pass(1);
    assert.deepEqual(holders(), [all[1], all[2]]);
    assert.equal(replicas.copier.isBeingCopied(all[2]!, inode, writeId), false);
    assert.deepEqual(
      holders(free.inode, free.writeId),
      all.slice(0, 2),
      `no policy in ${elsewhere}`,
    );
    assert.deepEqual(tasks[0]!.ufs, undefined);
  });

  it("keep a suspect worker's replica until another worker has a copy", async () => {
    const { machine } = fixture;
    const all = workers("u", "v");
    const { inode, writeId } = unstored("/a/two", all, 2);
    const holders = () => blockFileOf(machine.state, inode, writeId)!.holders;
    const [u, v] = all as [WorkerId, WorkerId];
    start(all);
    machine.done({ kind: "workerSuspect", worker: u });
    await pass();
    assert.deepEqual(holders(), [u, v]);
    all.push(...workers("w"));
    await pass();
    assert.deepEqual(holders(), [v, all[2]]);
  });

  it("default to restoring the write replica count", async () => {
    const { machine, locations } = fixture;
    const all = workers("u", "v", "w", "x");
    const [u, v, w, x] = all as [WorkerId, WorkerId, WorkerId, WorkerId];
    const file = unstored("/a/two", [u, v], 2);
    const plain = unstored("/a/plain", [u, v]);
    const holders = ({ inode, writeId } = file) =>
      blockFileOf(machine.state, inode, writeId)!.holders;
    const told = () => {
      for (const holder of holders()) locations.put(holder, file.inode, file.writeId, [0], 10);
    };
    // The worker is lost before this leader's term.
    machine.done({ kind: "workerLost", worker: u });
    start(all);
    await pass();
    assert.deepEqual(holders(), [v, w]);
    told();
    machine.done({ kind: "workerLost", worker: v });
    await pass(1);
    assert.deepEqual(holders(), [w, x]);
    told();
    locations.remove(w, file.inode, file.writeId);
    machine.done({ kind: "holderGone", worker: w, blockFiles: [file] });
    assert.deepEqual(holders(), [x]);
    await pass();
    assert.deepEqual(holders(), [x, w]);
    assert.deepEqual(holders(plain), [u, v], "nobody wanted more");
  });

  it("repair under-replicated writes when a worker joins", async () => {
    const all = workers("u");
    const file = unstored("/a/x", all, 2);
    const replicas = start(all);
    await pass();
    assert.deepEqual([tasks.length, replicas.underReplicated], [0, []]);
    all.push(...workers("v"));
    await pass(1);
    const { inode, writeId } = file;
    assert.deepEqual(blockFileOf(fixture.machine.state, inode, writeId)!.holders, all);
  });

  it("A23: release a draining holder only after others have its data", async () => {
    const { machine, locations } = fixture;
    const all = workers("u", "v", "w");
    const [u, v, w] = all as [WorkerId, WorkerId, WorkerId];
    const [one, two, three] = [
      unstored("/a/one", [u]),
      unstored("/a/two", [u, v], 2),
      unstored("/a/three", all, 3),
    ];
    const holders = ({ inode, writeId }: typeof one) =>
      blockFileOf(machine.state, inode, writeId)!.holders;
    start(all);
    locations.remove(w, three.inode, three.writeId);
    machine.done({ kind: "drainWorker", worker: u, end: false });
    await pass();
    assert.equal(holders(one).includes(u), false);
    assert.deepEqual(holders(two), [v, w]);
    assert.deepEqual(holders(three), all, "one of the others has not told of its copy");
    locations.put(w, three.inode, three.writeId, [0], 10);
    await pass();
    assert.deepEqual(holders(three), [v, w], "there is no third one");
    machine.done({ kind: "drainWorker", worker: u, end: true });
    await pass();
    assert.deepEqual(holders(three), [v, w, u]);
  });

  it("copy replicas off a failing disk before releasing them", async () => {
    const { machine, locations } = fixture;
    const all = workers("u", "v");
    const [u, v] = all as [WorkerId, WorkerId];
    const files = [unstored("/a/alone", [u]), unstored("/a/both", [u, v], 2)];
    const holders = () =>
      files.map(({ inode, writeId }) => blockFileOf(machine.state, inode, writeId)!.holders);
    for (const file of files) locations.atRisk.note(u, file, true);
    const replicas = start(all);
    await pass();
    assert.deepEqual(holders(), [
      [u, v],
      [u, v],
    ]);
    assert.deepEqual(
      replicas.underReplicated.map(({ inode }) => inode),
      [files[1]!.inode],
      "there is no third worker",
    );
    const [w] = workers("w") as [WorkerId];
    all.push(w);
    for (const file of files) locations.put(v, file.inode, file.writeId, [0], 10);
    await pass();
    assert.deepEqual(holders(), [[v], [u, v, w]], "the last one has not told of its copy");
    locations.put(w, files[1]!.inode, files[1]!.writeId, [0], 10);
    await pass();
    assert.deepEqual(holders(), [[v], [v, w]]);
    assert.ok(tasks.every(({ kind }) => kind === "copyBlockFile") && tasks.length === 2);
  });

  it("replace a holder whose disk has hung since startup", async () => {
    const { machine, locations } = fixture;
    const all = workers("u", "v", "w");
    const [u, v, w] = all as [WorkerId, WorkerId, WorkerId];
    const told = unstored("/a/told", [u, v], 2);
    const untold = unstored("/a/untold", [u, v], 2);
    locations.remove(u, untold.inode, untold.writeId);
    locations.atRisk.incompleteWorkers.add(u);
    start(all);
    await pass();
    const holders = ({ inode, writeId }: typeof told) =>
      blockFileOf(machine.state, inode, writeId)!.holders;
    assert.deepEqual(holders(told), [u, v]);
    assert.ok(holders(untold).includes(w));
  });

  it("ignore the drain rate limit for a failing disk", async () => {
    const { machine, locations } = fixture;
    const all = workers("u", "v");
    const [u, v] = all as [WorkerId, WorkerId];
    unstored("/a/before", [u]);
    const file = unstored("/a/only", [u]);
    locations.atRisk.note(u, file, true);
    // 10 bytes take 10 s, so the rate limit would delay this file behind the first.
    machine.done({ kind: "drainWorker", worker: u, end: false, bytesPerSecond: 1 });
    start(all);
    await pass();
    assert.ok(blockFileOf(machine.state, file.inode, file.writeId)!.holders.includes(v));
  });

  it("rate-limit drains but not recovery from worker loss", async () => {
    const { machine, clock } = fixture;
    const all = workers("u", "v", "w");
    const [u, v, w] = all as [WorkerId, WorkerId, WorkerId];
    const slow = ["/a/1", "/a/2", "/a/3"].map((path) => unstored(path, [u]));
    const urgent = unstored("/a/urgent", [u, v], 2);
    start(all);
    const holders = ({ inode, writeId }: typeof urgent) =>
      blockFileOf(machine.state, inode, writeId)!.holders;
    const left = () => slow.filter((each) => holders(each).includes(u)).length;
    const seconds = async (count: number) => {
      for (let i = 0; i < count * 10; i++) {
        clock.advance(100);
        await turn();
      }
    };
    // 10 bytes take 10 s.
    machine.done({ kind: "drainWorker", worker: u, end: false, bytesPerSecond: 1 });
    await seconds(8);
    assert.equal(left(), 2);
    machine.done({ kind: "workerLost", worker: v });
    await seconds(2);
    assert.deepEqual([holders(urgent).includes(w), left()], [true, 2]);
    machine.done({ kind: "drainWorker", worker: u, end: false, bytesPerSecond: 1000 });
    await seconds(5);
    assert.equal(left(), 0);
  });

  it("report under-replicated files with the cause, and retry", async () => {
    const all = workers("u", "v");
    const { inode } = stored("/a/x", [all[0]!]);
    set({ replication: { min: 2, max: undefined } });
    const replicas = start(all);
    const succeed = answer;
    answer = ({ taskId }) => ({ kind: "failed", taskId, code: "NoSpace", message: "it is full" });
    await pass();
    assert.equal(replicas.underReplicated.length, 1);
    assert.equal(replicas.underReplicated[0]!.inode, inode);
    assert.match(replicas.underReplicated[0]!.reason, /to worker 2: it is full/);
    const { length } = tasks;
    assert.ok(length >= 2 && length < 5, `${String(length)} attempts`);
    const stuck = () =>
      stuckCopies(fixture.machine.state, replicas.copier.failing(), replicas.underReplicated);
    assert.deepEqual(stuck(), []);
    await pass(4);
    assert.equal(stuck()[0]?.examples[0]?.path, "/a/x");
    assert.match(stuck()[0]!.examples[0]!.detail, /it is full \(\d failed attempts in \d+ s\)$/);
    answer = succeed;
    await pass(10);
    assert.deepEqual(stuck(), []);
    assert.equal(holdersOf(inode).length, 2);
    assert.deepEqual(replicas.underReplicated, []);
    set({ replication: { min: 3, max: undefined } });
    await pass();
    assert.deepEqual(replicas.underReplicated, [{ inode, reason: "no other worker is reachable" }]);
  });

  it("repair from other replicas, and stop if none exist or failures repeat", async () => {
    const all = workers("u", "v", "w");
    const [damaged, other, without] = all as [WorkerId, WorkerId, WorkerId];
    const { inode, writeId } = unstored("/a/x", all.slice(0, 2));
    const of = { inode, writeId, size: 10 };
    const replicas = start(all);
    const { machine, locations } = fixture;
    locations.put(damaged, inode, writeId, []);
    assert.equal(replicas.copier.repair(damaged, of), true);
    assert.equal(replicas.copier.isBeingCopied(damaged, inode, writeId), true);
    assert.equal(replicas.copier.repair(damaged, of), true);
    assert.equal(replicas.copier.repair(without, of), false, "there is nothing to be repaired");
    await pass(1);
    assert.deepEqual(
      tasks.map(({ from, ufs }) => ({ from, ufs })),
      [{ from: [other], ufs: undefined }],
    );
    assert.deepEqual(blockFileOf(machine.state, inode, writeId)!.holders, [damaged, other]);

    answer = ({ taskId }) => ({ kind: "failed", taskId, code: "Unavailable", message: "no" });
    for (let round = 0; round < 150; round++) {
      assert.ok(replicas.copier.repair(damaged, of), "the unreachable replica may be damaged too");
      await pass(1);
    }
    answer = ({ taskId }) => ({ kind: "failed", taskId, code: "NoSpace", message: "no" });
    let asked = 0;
    for (; replicas.copier.repair(damaged, of) && asked < 100; asked++) await pass(1);
    assert.ok(tasks.length > 6 && asked < 100, `${String(tasks.length)} attempts`);
    locations.remove(other, inode, writeId);
    assert.equal(replicas.copier.repair(damaged, of), false, "nobody else has it");
  });

  it("reassign stuck copies after a timeout that grows with size [slow]", async () => {
    const hung = fixture.worker("h", () => new Promise(() => undefined));
    const all = [hung, ...workers("u", "v")];
    // Dirty replicas go to the worker with the most space, which is the first.
    const large = unstored("/a/large", [all[1]!], undefined, 10_000);
    const small = [...Array(20).keys()].map((each) => unstored(`/a/x${each}`, [all[1]!]));
    set({ replication: { min: 2, max: undefined } });
    const replicas = start(all);
    const waitedFor = () =>
      [large, ...small].filter(({ inode, writeId }) =>
        replicas.copier.isBeingCopied(hung, inode, writeId),
      );
    // All tasks start at the same time.
    for (let i = 0; i < 100 && waitedFor().length < 8; i++) {
      if (waitedFor().length === 0) fixture.clock.advance(100);
      await turn();
    }
    assert.equal(waitedFor().length, 8);
    fixture.clock.advance(120_005);
    await turn();
    assert.deepEqual(waitedFor(), [large]);
    fixture.clock.advance(5);
    await turn();
    assert.deepEqual(waitedFor(), []);
    // Skip the pause that follows a long round.
    fixture.clock.advance(60_000);
    await pass();
    for (const { inode, writeId } of [large, ...small]) {
      assert.deepEqual(blockFileOf(fixture.machine.state, inode, writeId)!.holders, all.slice(1));
    }
  });

  it("cache a pinned file even if only the UFS had it", async () => {
    const all = workers("u", "v");
    const { machine } = fixture;
    const { inode: below } = machine.mkdir("/a/below");
    machine.unload(below);
    const replicas = start(all);
    set({ replication: { min: 1, max: undefined } });
    await pass();
    assert.deepEqual(loaded, []);
    set({ pin: {} });
    await pass();
    assert.deepEqual(loaded, [below]);
    const { id } = machine.at("/a/below/below");
    assert.equal(holdersOf(id).length, 1);
    fixture.cached.evictAll(holdersOf(id)[0]!);
    replicas.recheck(id);
    await pass();
    assert.equal(holdersOf(id).length, 1);
  });

  for (const [name, policy] of [
    ["pin", { pin: {} }],
    ["replication", { replication: { min: 1, max: undefined } }],
  ] as const) {
    it(`rest while the files of a ${name} policy do not fit, and resume when space appears`, async () => {
      const all = workers("u");
      for (let i = 0; i < 20; i++) evicted(`/a/${i}`, all[0]!);
      let capacity = 125;
      pinRoomOn = () => capacity - 10 * tasks.length;
      set(policy);
      const replicas = start(all);
      const problems = () => findFullCache({ reader: fixture.machine.state, replicas });
      await pass();
      const [loads, looked] = [tasks.length, lookups];
      assert.ok(loads >= 12 && loads < 20 && tasks.every(({ isPinned }) => isPinned));
      assert.match(problems()[0]!.hint, new RegExp(`clear PATH ${name}`));
      const detail = `${10 * (20 - loads)} B not loaded`;
      assert.deepEqual(problems()[0]!.examples, [{ path: "/a", detail }]);
      await pass(40);
      assert.deepEqual([tasks.length, lookups], [loads, looked]);
      capacity = 1000;
      await pass();
      assert.deepEqual([tasks.length, problems()], [20, []]);
    });
  }

  it("place what a full owner cannot pin on a worker with room, and tell readers", async () => {
    const all = workers("u", "v", "w");
    const files = Array.from({ length: 20 }, (_, i) => evicted(`/a/${i}`, all[0]!));
    const room = new Map<WorkerId, number>();
    pinRoomOn = (worker) => room.get(worker) ?? 0;
    set({ pin: {} });
    const replicas = start(all);
    await pass();
    assert.deepEqual([replicas.underReplicated.length, tasks.length], [20, 0]);
    room.set(all[2]!, 1000);
    await pass();
    assert.deepEqual([replicas.underReplicated, tasks.length], [[], 20]);
    for (let i = 0; i < files.length; i++) {
      const object = storedObjectOf(fixture.machine.at(`/a/${i}`))!;
      const asked = [fixture.caches.plan().rank(object, 0)[0], ...object.lastHolders];
      assert.deepEqual(holdersOf(object.inode), [all[2]]);
      assert.ok(asked.includes(all[2]));
    }
    for (const worker of all) room.set(worker, 1000);
    const looked = lookups;
    await pass(40);
    assert.deepEqual([tasks.length, lookups], [20, looked]);
  });

  it("resume a pin when a worker other than the owner gets room", async () => {
    const all = workers("u", "v");
    evicted("/a/x", all[0]!);
    const [, other] = fixture.caches.plan().rank(storedObjectOf(fixture.machine.at("/a/x"))!, 0);
    pinRoomOn = () => 0;
    set({ pin: {} });
    const replicas = start(all);
    await pass();
    pinRoomOn = (worker) => (worker === other ? 10 : 0);
    await pass();
    assert.deepEqual([replicas.underReplicated, tasks.length], [[], 1]);
  });

  it("do not report a copy as stuck once its file waits for space", async () => {
    const all = workers("u");
    evicted("/a/x", all[0]!);
    answer = ({ taskId }) => ({ kind: "failed", taskId, code: "NoSpace", message: "it is full" });
    set({ pin: {} });
    const replicas = start(all);
    const stuck = () =>
      stuckCopies(fixture.machine.state, replicas.copier.failing(), replicas.underReplicated);
    await pass(10);
    assert.equal(stuck().length, 1);
    pinRoomOn = () => 0;
    await pass(2);
    assert.deepEqual(stuck(), []);
    assert.equal(findFullCache({ reader: fixture.machine.state, replicas }).length, 1);
  });

  it("forget the files that waited for space once they leave the pin", async () => {
    const { machine } = fixture;
    const all = workers("u");
    machine.mkdir("/a/moved");
    for (const path of ["/a/moved/x", "/a/deleted", "/a/kept"]) evicted(path, all[0]!);
    pinRoomOn = () => 0;
    set({ pin: {} });
    const replicas = start(all);
    await pass();
    assert.equal(replicas.underReplicated.length, 3);
    machine.done(renameCommand(machine, "/a/moved", "/moved"));
    machine.done({ kind: "unlink", parent: machine.at("/a").id, name: "deleted", held: false });
    await pass();
    assert.equal(replicas.underReplicated.length, 1);
    machine.done({ kind: "clearPathPolicy", inode: machine.at("/a").id, keys: ["pin"] });
    await pass();
    assert.deepEqual([replicas.underReplicated, tasks], [[], []]);
  });

  it("load what is renamed into a pin, without looking at its other files again", async () => {
    const { machine } = fixture;
    const all = workers("u");
    for (let i = 0; i < 50; i++) stored(`/a/${i}`, all);
    machine.mkdir("/b");
    const files = ["/b/x", "/y"].map((path) => evicted(path, all[0]!));
    set({ pin: {} });
    start(all);
    await pass();
    lookups = 0;
    await pass(40);
    assert.equal(lookups, 0);
    machine.done(renameCommand(machine, "/b", "/a/b"));
    machine.done(renameCommand(machine, "/y", "/a/y"));
    await pass();
    assert.deepEqual(
      files.map(({ inode }) => holdersOf(inode)),
      [all, all],
    );
    assert.ok(lookups <= 6, `${lookups} lookups`);
  });

  it("do not count a second copy, which no pin protects", async () => {
    const all = workers("u");
    const { inode } = stored("/a/x", all);
    fixture.cached.stripes[0]!.isSecondCopy = true;
    set({ pin: {} });
    start(all);
    await pass();
    assert.deepEqual(
      tasks.map((task) => [task.inode, task.from]),
      [[inode, []]],
    );
  });

  it("place replicas on the pinned medium", async () => {
    const all = workers("u", "v", "w");
    const { inode } = evicted("/a/x", all[0]!);
    set({ pin: { medium: "HDD" } });
    start(all);
    await pass();
    assert.deepEqual(holdersOf(inode), [all[1]]);
    assert.equal(tasks[0]!.medium, "HDD");
  });

  it("protect pinned and required replicas from eviction", () => {
    const all = workers("u", "v", "w", "x");
    const { inode } = stored("/a/x", all.slice(0, 1));
    const pinnedOn = () => all.filter((worker) => pinOf(fixture.caches, inode, worker));
    assert.deepEqual(pinnedOn(), []);
    set({ replication: { min: 2, max: undefined } });
    assert.deepEqual(pinnedOn(), inOrder([...new Set([all[0], ...rankOf(inode).slice(0, 2)])]));
    set({ pin: { medium: "SSD" } });
    for (const worker of all) assert.equal(pinOf(fixture.caches, inode, worker)?.medium, "SSD");
  });

  it("do not reload files freed by TTL unless pinned", async () => {
    const all = workers("u", "v");
    const { inode } = evicted("/a/x", all[0]!);
    set({ replication: { min: 2, max: undefined }, ttl: { seconds: 1, action: "free" } });
    fixture.machine.wallSeconds += 10;
    start(all);
    await pass();
    assert.deepEqual(holdersOf(inode), []);
    set({ pin: {} });
    await pass();
    assert.equal(holdersOf(inode).length, 1);
  });

  it("set the write replica count in leases", () => {
    const { machine } = fixture;
    const session = machine.openSession();
    const make = (name: string) =>
      machine.done(createCommand(machine.at("/a").id, name, { lease: true }), session).status!;
    assert.equal(make("x").writeReplicas, undefined);
    set({ writeReplicas: 2, replication: { min: 3, max: undefined } });
    const { writeReplicas, inode } = make("y");
    assert.equal(writeReplicas, 3);
    assert.equal(machine.done({ kind: "lease", inode }, session).status!.writeReplicas, 3);
    machine.done({ kind: "clearPathPolicy", inode: machine.at("/a").id, keys: ["replication"] });
    assert.equal(make("z").writeReplicas, 2);
  });

  it("tell readers in the layout whether to cache", async () => {
    const { machine, locations, registry } = fixture;
    const layouts = new LayoutBuilder({
      reader: machine.state,
      locations,
      movesOf: () => new MoveIndex(),
      silentMs: (worker) => registry.silentMs(worker),
    });
    const { inode } = machine.create("/a/x");
    assert.equal((await layouts.layoutOf(inode)).cache, undefined);
    set({ readType: "NO_CACHE" });
    assert.equal((await layouts.layoutOf(inode)).cache, false);
    set({ readType: "CACHE" });
    assert.equal((await layouts.layoutOf(inode)).cache, true);
  });
});
