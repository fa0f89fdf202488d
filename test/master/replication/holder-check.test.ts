import assert from "node:assert/strict";
import type { InodeId, WorkerId, WriteId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { HolderCheck } from "../../../src/master/replication/holder-check.ts";
import { LayoutBuilder } from "../../../src/master/reads/layouts.ts";
import type { Heartbeat } from "../../../src/master/workers/registry.ts";
import { blockFileOf } from "../../../src/master/state/core/block-file-queries.ts";
import { MoveIndex } from "../../../src/master/reads/move-index.ts";
import { commitCommand, extentsOver } from "../state/machine-fixture.ts";
import { LeaderFixture } from "../support/leader-fixture.ts";
import { turn } from "../../support/manual-clock.ts";
import { isLost } from "../support/lost-files.ts";

interface Copy {
  readonly inode: InodeId;
  readonly writeId: WriteId;
}

/** Generates a worker's block reports. */
class Reports {
  readonly #fixture: LeaderFixture;
  readonly #worker: WorkerId;
  #incarnation = 0;
  #sequence = 0;

  constructor(fixture: LeaderFixture, worker: WorkerId) {
    this.#fixture = fixture;
    this.#worker = worker;
  }

  /** Simulates a worker restart. */
  restart(): void {
    this.#incarnation++;
    this.#sequence = 0;
  }

  tell(overrides: Partial<Heartbeat> = {}): void {
    const sequence = this.#sequence++;
    const taken = this.#fixture.registry.report({
      worker: this.#worker,
      incarnation: String(this.#incarnation),
      sequence,
      full: sequence === 0,
      changed: [],
      removed: [],
      usedBytes: [],
      freeSlots: 0,
      waitMs: 0,
      complete: true,
      jobs: undefined,
      ...overrides,
    });
    assert.ok(taken);
  }
}

const copy = (of: Copy, blocks: number[], length?: number) => ({
  inode: of.inode,
  writeId: of.writeId,
  blocks,
  dirty: true,
  length,
});

describe("HolderCheck", () => {
  let fixture: LeaderFixture;
  let check: HolderCheck;
  let worker: WorkerId;
  let reports: Reports;
  let isRepairable: boolean;
  /** Simulated time to check one replica. */
  let decisionMs: number;
  let repairs: (Copy & { readonly worker: WorkerId })[];
  let session: ReturnType<LeaderFixture["machine"]["openSession"]>;

  const newCheck = (of: LeaderFixture) => {
    const { machine, locations, registry, propose, clock, leaderTerm } = of;
    const reader = machine.state;
    return new HolderCheck({
      reader,
      locations,
      registry,
      propose,
      clock,
      leaderTerm,
      logger: silentLogger,
      changeCount: () => machine.index + locations.changeCount,
      repair: (of, { inode, writeId }) => {
        clock.advance(decisionMs);
        repairs.push({ worker: of, inode, writeId });
        return isRepairable;
      },
    });
  };
  const write = (path: string, size = 150, at = [worker]): Copy =>
    fixture.machine.write(path, size, { holders: at, session, writeType: "MUST_CACHE" });
  const layouts = () =>
    new LayoutBuilder({
      reader: fixture.machine.state,
      locations: fixture.locations,
      movesOf: () => new MoveIndex(),
      silentMs: () => 0,
    });
  const holders = ({ inode, writeId }: Copy) =>
    blockFileOf(fixture.machine.state, inode, writeId)!.holders;
  /** Sends several reports and runs the check after each. */
  const beats = async (count = 4) => {
    for (let i = 0; i < count; i++) {
      reports.tell();
      await check.step();
    }
  };

  beforeEach(() => {
    fixture = new LeaderFixture();
    isRepairable = false;
    decisionMs = 0;
    repairs = [];
    check = newCheck(fixture);
    worker = fixture.machine.worker("w");
    session = fixture.machine.openSession(10_000_000);
    reports = new Reports(fixture, worker);
  });

  afterEach(() => fixture.end());

  it("removes a holder only for replicas missing from its full report", async () => {
    const [there, gone] = [write("/there"), write("/gone")];
    reports.tell({ changed: [copy(there, [0, 1], 150), copy(gone, [0, 1], 150)] });
    await check.step();
    await beats();
    assert.deepEqual(fixture.proposed, []);
    reports.restart();
    reports.tell({ changed: [copy(there, [0, 1], 150)] });
    await check.step();
    await beats();
    assert.deepEqual(fixture.proposed, [{ kind: "holderGone", worker, blockFiles: [gone] }]);
    assert.deepEqual([holders(there), holders(gone)], [[worker], []]);
    assert.equal(await isLost(fixture.machine.state, gone.inode), true);
    assert.equal(await isLost(fixture.machine.state, there.inode), false);
  });

  it("waits for the last page of a full report", async () => {
    const [first, second] = [write("/1"), write("/2")];
    reports.tell({ changed: [copy(first, [0, 1])], complete: false });
    for (let i = 0; i < 5; i++) {
      reports.tell({ complete: false });
      await check.step();
    }
    assert.deepEqual(fixture.proposed, []);
    reports.tell({ changed: [copy(second, [0, 1])] });
    await check.step();
    await beats();
    assert.deepEqual(fixture.proposed, []);
  });

  it("never decides by a report that may be older than the commit", async () => {
    reports.tell();
    await check.step();
    // The next two reports were built before the worker received the data.
    const late = write("/late");
    fixture.clock.advance(60_000);
    await check.step();
    reports.tell();
    await check.step();
    assert.deepEqual(fixture.proposed, []);
    reports.tell({ changed: [copy(late, [0, 1])] });
    await check.step();
    await beats();
    assert.deepEqual(fixture.proposed, []);
    assert.deepEqual(holders(late), [worker]);
  });

  it("trusts a report of a missing or short replica", async () => {
    const other = fixture.machine.worker("other");
    const removed = write("/removed");
    const [cut, short] = ["/cut", "/short"].map((path) => write(path, 150, [worker, other]));
    const all = [removed, cut!, short!];
    const whole = [cut!, short!].map((each) => copy(each, [0, 1], 150));
    new Reports(fixture, other).tell({ changed: whole });
    reports.tell({ changed: all.map((each) => copy(each, [0, 1], 150)) });
    await check.step();
    await beats();
    assert.deepEqual(fixture.proposed, []);
    reports.tell({ removed: [removed], changed: [copy(cut!, [0]), copy(short!, [0, 1], 149)] });
    await beats();
    assert.deepEqual(all.map(holders), [[], [other], [other]]);
    assert.equal(await layouts().isMissing(removed.inode), true);
  });

  it("keeps the intact part of the only replica unless it can be recomputed", async () => {
    const { machine } = fixture;
    const damaged = write("/damaged");
    const [parent, job] = [
      machine.at("/").id,
      { argv: ["x"], environment: {}, timeoutMs: 1, captureStdout: false },
    ];
    const outputs = [{ path: "/made", parent, name: "made" }];
    const recorded = { kind: "recordLineage", inputs: [], outputs, job, uid: 0, gid: 0 } as const;
    const lineage = machine.done(recorded).lineage!;
    const epoch = machine.done({ kind: "startAttempt", lineage, worker }).writeId!;
    const { id: inode } = machine.at("/made");
    const output = { inode, size: 150, hash: "h", extents: extentsOver(epoch, 0, 150) };
    const end = { lineage, epoch, worker, outputs: [output], durationMs: 1 };
    machine.done({ kind: "commitAttempt", ...end });
    const made = { inode, writeId: epoch };
    reports.tell({ changed: [copy(damaged, [0, 1], 150), copy(made, [0, 1], 150)] });
    await check.step();
    reports.tell({ changed: [copy(damaged, [1]), copy(made, [1])] });
    await beats();
    assert.deepEqual([holders(damaged), holders(made)], [[worker], []]);
    assert.equal(await layouts().isMissing(damaged.inode), false);
    assert.equal(await layouts().isMissing(made.inode), true);
    reports.tell({ changed: [copy(damaged, [])] });
    await beats();
    assert.deepEqual(holders(damaged), [], "nothing of it is whole");
  });

  it("keeps a corrupt replica while the other is unreachable or corrupt", async () => {
    const other = fixture.machine.worker("other");
    const file = write("/file", 150, [worker, other]);
    const others = new Reports(fixture, other);
    others.tell({ changed: [copy(file, [0, 1], 150)] });
    reports.tell({ changed: [copy(file, [0, 1], 150)] });
    await check.step();
    fixture.clock.advance(5000);
    reports.tell({ changed: [copy(file, [1])] });
    await beats();
    assert.deepEqual(holders(file), [worker, other]);
    others.tell({ changed: [copy(file, [0])] });
    reports.tell({ changed: [copy(file, [1])] });
    await beats();
    assert.deepEqual(holders(file), [worker, other]);
    others.tell({ changed: [copy(file, [0, 1], 150)] });
    reports.tell({ changed: [copy(file, [1])] });
    await beats();
    assert.deepEqual(holders(file), [other]);
  });

  it("removes the holder of a corrupt replica only if repair fails", async () => {
    const damaged = write("/damaged");
    isRepairable = true;
    reports.tell({ changed: [copy(damaged, [0, 1], 150)] });
    await check.step();
    reports.tell({ changed: [copy(damaged, [1])] });
    await beats();
    assert.deepEqual(repairs, [{ worker, ...damaged }]);
    // The worker reports its dirty replicas repeatedly.
    reports.tell({ changed: [copy(damaged, [1])] });
    await beats();
    assert.equal(repairs.length, 2);
    assert.deepEqual(holders(damaged), [worker]);
    reports.tell({ changed: [copy(damaged, [0, 1], 150)] });
    await beats();
    assert.equal(repairs.length, 2);
    isRepairable = false;
    reports.tell({ changed: [copy(damaged, [])] });
    await beats();
    assert.deepEqual(holders(damaged), []);
  });

  it("skips block files that are being written", async () => {
    const { machine } = fixture;
    const { inode } = machine.create("/open", {}, session);
    const { writeId } = machine.done({ kind: "lease", inode }, session);
    const extents = extentsOver(writeId!, 0, 50);
    const open = { inode, writeId: writeId!, size: 50, extents, holders: [worker] };
    machine.done(commitCommand({ ...open, baseVersion: machine.inode(inode).version }), session);
    reports.tell();
    await check.step();
    await beats();
    assert.deepEqual(fixture.proposed, []);
    machine.done({ kind: "releaseLease", inode, writeId: writeId! }, session);
    fixture.clock.advance(60_000);
    await beats();
    assert.deepEqual(holders({ inode, writeId: writeId! }), []);
  });

  it("rechecks reports from before the leader term", async () => {
    const [there, gone] = [write("/there"), write("/gone")];
    reports.tell({ changed: [copy(there, [0, 1])] });
    check = newCheck(fixture);
    await check.step();
    await beats();
    assert.deepEqual([holders(there), holders(gone)], [[worker], []]);
  });

  it("checks many replicas in bounded commands [slow]", async () => {
    fixture.machine.isChecked = false;
    for (let i = 0; i < 1200; i++) write(`/${i}`, 10);
    const left = write("/left", 10);
    reports.tell({ changed: [copy(left, [0])] });
    await check.step();
    await beats();
    const sizes = fixture.proposed.map((each) =>
      each.kind === "holderGone" ? each.blockFiles.length : -1,
    );
    assert.deepEqual(sizes, [500, 500, 200]);
    assert.deepEqual(holders(left), [worker]);
  });

  it("works a few milliseconds per event loop iteration", async () => {
    isRepairable = true;
    decisionMs = 1;
    for (let i = 0; i < 12; i++) write(`/${i}`, 10);
    reports.tell();
    await check.step();
    reports.tell();
    reports.tell();
    const step = check.step();
    const decided = [repairs.length];
    while (repairs.length < 12) {
      await turn();
      fixture.clock.advance(10);
      await turn();
      decided.push(repairs.length);
    }
    await step;
    assert.deepEqual(decided, [5, 10, 12]);
  });
});
