import assert from "node:assert/strict";
import { silentLogger } from "../../../src/lib/logger.ts";
import { type InodeId, rootInodeId, type SessionId, type WriteId } from "../../../src/lib/ids.ts";
import { startHousekeeping } from "../../../src/master/leader/housekeeping.ts";
import { graceMs, Reaper } from "../../../src/master/gc/reaper.ts";
import { inodeOf, sessionOf, workerOf } from "../../../src/master/state/core/queries.ts";
import { eventually } from "../../support/eventually.ts";
import { cacheOnly, createCommand } from "../state/machine-fixture.ts";
import { LeaderFixture, obey } from "../support/leader-fixture.ts";
import { turn } from "../../support/manual-clock.ts";
import { sourceOf } from "../../../src/master/state/core/file-states.ts";

describe("garbage collection", () => {
  it("shortens the grace period under space pressure but waits for persists", () => {
    const config = { retiredGraceMs: 600_000, sessionTimeoutMs: 30_000 };
    const crowded = (persistingMs: number) => graceMs(config, { isCrowded: true, persistingMs });
    assert.equal(graceMs(config, { isCrowded: false, persistingMs: 0 }), 600_000);
    assert.deepEqual([0, 100_000, 900_000].map(crowded), [60_000, 160_000, 600_000]);
  });

  it("uses a quarter of the time under load and half when idle", async () => {
    for (const [asked, restMs] of [
      [0, 10],
      [1, 30],
    ] as const) {
      const fixture = new LeaderFixture();
      const { machine, clock, leaderTerm } = fixture;
      machine.isChecked = false;
      const { inode } = machine.mkdir("/many", cacheOnly);
      const names = Array.from({ length: 200 }, (_, i) => `f${String(i)}`);
      for (const name of names) machine.done(createCommand(inode, name, cacheOnly));
      machine.done({ kind: "deleteTree", parent: rootInodeId, name: "many" });
      let [busyMs, taken] = [0, 0];
      new Reaper({
        history: { historyRuns: 0, historyAgeMs: 0, historyBytes: 0 },
        reader: machine.state,
        leaderTerm,
        clock,
        logger: silentLogger,
        graceMs: () => 60_000,
        leadership: { clusterTimeMs: () => machine.clusterTimeMs },
        isRetained: () => false,
        propose: (commands) => {
          busyMs += 10;
          taken += asked;
          return fixture.propose(commands);
        },
        busyMs: () => busyMs,
        requestsTaken: () => taken,
      });
      clock.advance(500);
      await turn();
      for (let proposals = 1; proposals < 4; proposals++) {
        assert.equal(fixture.proposed.length, proposals);
        clock.advance(restMs - 1);
        await turn();
        assert.equal(fixture.proposed.length, proposals);
        clock.advance(1);
        await turn();
      }
      fixture.end();
    }
  });
});

describe("Housekeeping", () => {
  let fixture: LeaderFixture;
  let retained: Set<InodeId>;

  beforeEach(() => {
    retained = new Set();
    fixture = new LeaderFixture();
    const { machine, locations, registry, dispatcher, propose, leaderTerm, clock } = fixture;
    const leadership = { clusterTimeMs: () => machine.clusterTimeMs };
    const { state: reader } = machine;
    new Reaper({
      history: { historyRuns: 0, historyAgeMs: 0, historyBytes: 0 },
      reader,
      propose,
      leadership,
      leaderTerm,
      clock,
      logger: silentLogger,
      graceMs: () => 60_000,
      isRetained: (inode) => retained.has(inode),
      busyMs: () => 0,
      requestsTaken: () => 0,
    });
    startHousekeeping({
      isShortOfSpace: () => false,
      repair: () => false,
      changeCount: () => machine.index + locations.changeCount,
      reader,
      appliedIndex: () => machine.index,
      locations,
      registry,
      dispatcher,
      propose,
      leadership,
      leaderTerm,
      clock,
      logger: silentLogger,
      isAbsent: () => Promise.resolve(false),
      workerSuspectMs: 10_000,
      workerRestartMs: 10_000,
      workerTimeoutMs: 10_000,
    });
  });

  afterEach(() => fixture.end());

  /** Runs housekeeping steps until `probe` returns true. */
  const steps = (what: string, probe: () => boolean) =>
    eventually(what, async () => {
      fixture.clock.advance(500);
      await turn();
      return probe();
    });

  it("closes a session only after it expires in cluster time", async () => {
    const { machine } = fixture;
    const [early, late] = [machine.openSession(1000), machine.openSession(5000)];
    machine.clusterTimeMs += 999;
    for (let i = 0; i < 5; i++) await steps("a step", () => true);
    assert(sessionOf(machine.state, early) !== undefined);
    machine.clusterTimeMs += 1;
    await steps("the session to be closed", () => sessionOf(machine.state, early) === undefined);
    assert(sessionOf(machine.state, late) !== undefined);
  });

  it("pauses between scans that find no orphans", async () => {
    const { machine, locations } = fixture;
    const worker = machine.worker("w");
    const unapplied = Number.MAX_SAFE_INTEGER as WriteId;
    for (let id = 1; id < 1000; id++) locations.put(worker, id as InodeId, unapplied, [0]);
    let scans = 0;
    const inodes = locations.inodes.bind(locations);
    locations.inodes = () => {
      scans++;
      return inodes();
    };
    for (let i = 0; i < 15; i++) await steps("a step", () => true);
    assert.equal(scans, 3);
  });

  it("closes few sessions with one entry", async () => {
    const { machine } = fixture;
    const sessions = Array.from({ length: 40 }, () => machine.openSession(1000));
    machine.clusterTimeMs += 1000;
    const isOpen = (id: SessionId) => sessionOf(machine.state, id) !== undefined;
    await steps("all to be closed", () => !sessions.some(isOpen));
    const closed = machine.entries.map(({ requests }) => {
      const commands = requests.flatMap((each) => each.commands);
      return commands.filter(({ kind }) => kind === "closeSession").length;
    });
    assert.deepEqual(
      closed.filter((count) => count > 0),
      [16, 16, 8],
    );
  });

  it("gives a newly registered worker the full timeout", async () => {
    const { machine, clock } = fixture;
    const state = () => workerOf(machine.state, late)?.state;
    clock.advance(60_000);
    await turn();
    const late = machine.worker("late");
    for (const registered of ["new", "again"]) {
      for (let ms = 0; ms < 10_000; ms += 500) {
        await steps("a step", () => true);
        assert.equal(state(), "live", `${registered}, after ${String(ms)} ms`);
      }
      await steps("it to be lost", () => state() === "lost");
      machine.worker("late");
    }
  });

  it("declares a worker lost after its silence during this leader term, not before", async () => {
    const { machine, clock, registry } = fixture;
    const [silent, heard] = [machine.worker("silent"), machine.worker("heard")];
    const beat = {
      worker: heard,
      incarnation: "x",
      sequence: 0,
      full: true,
      changed: [],
      removed: [],
      usedBytes: [],
      freeSlots: 0,
      waitMs: 0,
      complete: undefined,
      jobs: undefined,
    };
    const state = (worker: typeof silent) => workerOf(machine.state, worker)?.state;
    for (let i = 0; i < 20; i++) {
      assert.equal(state(silent), "live");
      registry.report(beat);
      clock.advance(500);
      await turn();
    }
    for (let i = 0; i < 2; i++) {
      registry.report(beat);
      clock.advance(500);
      await turn();
    }
    assert.equal(state(silent), "lost");
    assert.equal(state(heard), "live");
  });

  it("empties the removed trees at any depth", async () => {
    const { machine } = fixture;
    machine.mkdir("/a", cacheOnly);
    machine.mkdir("/a/b", cacheOnly);
    machine.mkdir("/a/b/c", cacheOnly);
    for (const path of ["/a/1", "/a/b/2", "/a/b/c/3"]) machine.create(path, cacheOnly);
    const inodes = machine.state.entries("inode/").length;
    machine.done({ kind: "deleteTree", parent: rootInodeId, name: "a" });
    await steps("the removed trees to be empty", () => machine.state.entries("edge/").length === 0);
    machine.clusterTimeMs += 60_001;
    await steps(
      "the inodes to be gone",
      () => machine.state.entries("inode/").length === inodes - 6,
    );
  });

  it("empties the removed trees in small log entries [slow]", async () => {
    const { machine, proposed, clock } = fixture;
    machine.isChecked = false;
    const { inode } = machine.mkdir("/many", cacheOnly);
    const names = Array.from({ length: 1800 }, (_, i) => `f${String(i)}`);
    for (const name of names) machine.done(createCommand(inode, name, cacheOnly));
    machine.done({ kind: "deleteTree", parent: rootInodeId, name: "many" });
    clock.advance(500);
    await eventually(
      "the removed trees to be empty",
      () => machine.state.entries("edge/").length === 0,
    );
    const reaped = proposed.flatMap((each) =>
      each.kind === "reapRemoved" ? [each.names.length] : [],
    );
    assert.ok(Math.max(...reaped) <= 64, reaped.join());
  });

  it("reclaims replaced content after its grace, and has its holders drop it", async () => {
    const { machine, locations } = fixture;
    const dropped: string[] = [];
    const worker = fixture.worker("w", (task) => {
      assert(task.kind === "dropBlockFiles" && task.includesDirty);
      dropped.push(...task.blockFiles.map(({ inode, writeId }) => `${inode}.${writeId}`));
      for (const { inode, writeId } of task.blockFiles) locations.remove(worker, inode, writeId);
      return obey(task);
    });
    const session = machine.openSession(10_000_000);
    const { inode, writeId } = machine.write("/f", 100, {
      holders: [worker],
      session,
      writeType: "MUST_CACHE",
    });
    const kept = machine.write("/g", 100, {
      holders: [worker],
      session,
      writeType: "MUST_CACHE",
    });
    locations.put(worker, inode, writeId, [0]);
    locations.put(worker, kept.inode, kept.writeId, [0]);
    machine.done({ kind: "unlink", parent: rootInodeId, name: "f", held: false }, session);
    machine.clusterTimeMs += 59_000;
    for (let i = 0; i < 5; i++) await steps("a step", () => true);
    assert.deepEqual(dropped, []);
    machine.clusterTimeMs += 1001;
    await steps("the block file to be dropped", () => dropped.length > 0);
    for (let i = 0; i < 5; i++) await steps("a step", () => true);
    assert.deepEqual(dropped, [`${String(inode)}.${String(writeId)}`]);
    assert.equal(machine.inode(kept.inode).size, 100);
  });

  it("skips open writes and data newer than the applied state", async () => {
    const { machine, locations } = fixture;
    const dropped: unknown[] = [];
    const worker = fixture.worker("w", (task) => {
      dropped.push(task);
      return obey(task);
    });
    const session = machine.openSession(10_000_000);
    const made = machine.create("/f", { lease: true }, session);
    const { writeId } = machine.inode(made.inode).lease!;
    locations.put(worker, made.inode, writeId, [0]);
    locations.put(worker, 12_345 as never, ((machine.index + 1000) * 1024) as never, [0]);
    for (let i = 0; i < 10; i++) {
      fixture.registry.report({
        worker,
        incarnation: "w",
        sequence: 0,
        full: false,
        changed: [],
        removed: [],
        usedBytes: [],
        freeSlots: 0,
        waitMs: 0,
        complete: undefined,
        jobs: undefined,
      });
      await steps("a step", () => true);
    }
    assert.deepEqual(dropped, []);
  });

  it("keeps the bytes of a removed file as long as they are needed, however long that is", async () => {
    const { machine } = fixture;
    const worker = machine.worker("w");
    const session = machine.openSession(10_000_000);
    const options = { holders: [worker], session, writeType: "MUST_CACHE" } as const;
    const { inode } = machine.write("/f", 100, options);
    retained.add(inode);
    machine.done({ kind: "unlink", parent: rootInodeId, name: "f", held: false }, session);
    for (let graces = 0; graces < 3; graces++) {
      machine.clusterTimeMs += 61_000;
      const before = fixture.proposed.length;
      await steps("it is looked at", () => fixture.proposed.length > before);
      assert.equal(inodeOf(machine.state, inode)?.size, 100);
    }
    retained.clear();
    machine.clusterTimeMs += 61_000;
    await steps("it is gone", () => inodeOf(machine.state, inode) === undefined);
  });

  it("keeps a removed inode until its UFS object is deleted", async () => {
    const { machine } = fixture;
    const session = machine.openSession();
    const { inode } = machine.write("/f", 100, { holders: [machine.worker("w")], session });
    machine.settle();
    machine.done({ kind: "unlink", parent: rootInodeId, name: "f", held: false }, session);
    machine.clusterTimeMs += 61_000;
    await steps("it is looked at", () =>
      fixture.proposed.some(({ kind }) => kind === "reapGarbage"),
    );
    assert.equal(sourceOf(inodeOf(machine.state, inode))?.fingerprint, "print");
    machine.settle();
    machine.clusterTimeMs += 61_000;
    await steps("it is gone", () => inodeOf(machine.state, inode) === undefined);
  });
});
