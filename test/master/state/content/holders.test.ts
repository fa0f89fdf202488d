/** Tests the holders of unpersisted data as workers join, leave and lose replicas. */
import assert from "node:assert/strict";
import * as fc from "fast-check";
import type { InodeId, WorkerId, WriteId } from "../../../../src/lib/ids.ts";
import { firstIdOf } from "../../../../src/master/state/core/keys.ts";
import { workerOf } from "../../../../src/master/state/core/queries.ts";
import {
  blockFileOf,
  isBlockFileLost,
  acceptsNewReplicas,
  liveHoldersOf,
} from "../../../../src/master/state/core/block-file-queries.ts";
import { commitCommand, extentsOver, Machine } from "../machine-fixture.ts";

const size = 50;

describe("new holders", () => {
  function prepared() {
    const machine = Machine.make();
    const [a, b, c] = ["a", "b", "c"].map((uuid) => machine.worker(uuid)) as [
      ...[WorkerId, WorkerId, WorkerId],
    ];
    const session = machine.openSession();
    const written = machine.write("/x", size, { holders: [a, b], session });
    const add = (worker: WorkerId, of: { writeId?: WriteId; size?: number } = {}) =>
      machine.done({
        kind: "addHolder",
        worker,
        blockFiles: [{ ...written, size, ...of }],
      }).count;
    const holders = () => blockFileOf(machine.state, written.inode, written.writeId)!.holders;
    return { machine, session, a, b, c, add, holders, ...written };
  }

  it("replace a lost holder, whose replica is released on return", () => {
    const { machine, a, b, c, add, holders } = prepared();
    assert.equal(add(c), 1);
    assert.deepEqual(holders(), [a, b, c]);
    const d = machine.worker("d");
    machine.done({ kind: "workerLost", worker: a });
    machine.done({ kind: "workerLost", worker: c });
    assert.equal(add(d), 1);
    assert.deepEqual(holders(), [b, c, d], "one for one");
    assert.equal(add(d), 1, "asked twice");
    assert.deepEqual(holders(), [b, c, d]);
    machine.worker("a");
    assert.deepEqual(holders(), [b, c, d]);
  });

  it("are not added if lost, or if the data changed or was persisted", () => {
    const { machine, session, b, c, add, holders, inode, writeId } = prepared();
    assert.equal(add(c, { size: size - 1 }), 0);
    assert.equal(add(c, { writeId: (writeId + 1) as WriteId }), 0);
    machine.done({ kind: "workerLost", worker: c });
    const blockFiles = [{ inode, writeId, size }];
    machine.refused("Stale", { kind: "addHolder", worker: c, blockFiles });
    machine.refused("NotFound", { kind: "addHolder", worker: 99 as WorkerId, blockFiles });
    machine.refused("NotPermitted", { kind: "addHolder", worker: c, blockFiles }, session);
    machine.worker("c");
    const many = Array.from({ length: 501 }, () => blockFiles[0]!);
    machine.refused("InvalidArgument", { kind: "addHolder", worker: c, blockFiles: many });
    const next = machine.done({ kind: "lease", inode }, session).writeId!;
    const extents = extentsOver(next, 0, size);
    const commit = { inode, writeId: next, baseVersion: 2, size, extents, holders: [b] };
    machine.done(commitCommand(commit), session);
    assert.equal(add(c), 0, "nothing names it any more");
    assert.equal(add(c, { writeId: next }), 0, "it is being written");
    machine.done({ kind: "releaseLease", inode, writeId: next }, session);
    assert.equal(add(c, { writeId: next }), 1);
    assert.equal(holders().includes(c), false);
  });

  it("are sought until the write replica count is met", () => {
    const { machine, session, a, b, c } = prepared();
    const short = () => machine.state.entries("short/").map(([key]) => firstIdOf(key));
    const written = machine.write("/y", size, { holders: [a], wanted: 2, session });
    const blockFiles = [written];
    assert.deepEqual(short(), [1]);
    const add = (worker: WorkerId) =>
      machine.done({ kind: "addHolder", worker, blockFiles: [{ ...written, size }] });
    add(b);
    assert.deepEqual(short(), []);
    machine.done({ kind: "holderGone", worker: a, blockFiles });
    machine.done({ kind: "holderGone", worker: b, blockFiles });
    assert.deepEqual(short(), [0]);
    add(c);
    assert.deepEqual(short(), [1]);
    machine.settle();
    assert.deepEqual(short(), [], "a store has it");
  });

  it("replace a draining holder, which keeps draining on return", () => {
    const { machine, a, b, c, add, holders } = prepared();
    machine.done({ kind: "drainWorker", worker: a, end: false });
    machine.done({ kind: "workerLost", worker: a });
    machine.worker("a");
    assert.deepEqual(
      [acceptsNewReplicas(machine.state, a), acceptsNewReplicas(machine.state, b)],
      [false, true],
    );
    assert.equal(add(c), 1);
    assert.deepEqual(holders(), [b, c]);
    machine.done({ kind: "drainWorker", worker: a, end: true });
    assert.equal(acceptsNewReplicas(machine.state, a), true);
    machine.refused("NotFound", { kind: "drainWorker", worker: 99 as WorkerId, end: false });
  });

  it("cannot all be drained", () => {
    const { machine, a, b, c } = prepared();
    machine.done({ kind: "drainWorker", worker: a, end: false });
    machine.done({ kind: "workerLost", worker: b });
    machine.refused("Busy", { kind: "drainWorker", worker: c, end: false });
    machine.done({ kind: "drainWorker", worker: a, end: false });
    machine.done({ kind: "drainWorker", worker: a, end: true });
    machine.done({ kind: "drainWorker", worker: c, end: false });
  });

  it("cannot be leaving or all lost, so the writer retries elsewhere", () => {
    const { machine, session, a, b, c } = prepared();
    const write = (path: string, holders: readonly WorkerId[]) => () =>
      machine.write(path, size, { holders, session });
    machine.done({ kind: "workerLost", worker: b });
    write("/one-lost", [b, c])();
    assert.throws(write("/all-lost", [b]), /Stale.*is lost/s);
    machine.done({ kind: "drainWorker", worker: a, end: false });
    assert.throws(write("/drained", [a, c]), /Stale.*no longer accepts new data/s);
  });

  it("exclude forgotten workers, which return with a new identity", () => {
    const { machine, session, a, b } = prepared();
    machine.refused("Busy", { kind: "forgetWorker", worker: a });
    machine.done({ kind: "workerLost", worker: a });
    machine.done({ kind: "forgetWorker", worker: a });
    machine.refused("NotFound", { kind: "forgetWorker", worker: a });
    machine.refused("NotFound", { kind: "workerLost", worker: a });
    assert.throws(
      () => machine.write("/y", size, { holders: [a, b], session }),
      /no longer accepts new data/,
    );
    const again = machine.worker("a");
    assert.notEqual(again, a);
    assert.deepEqual(
      [a, again].map((id) => workerOf(machine.state, id)!.state),
      ["gone", "live"],
    );
  });

  it("never cause the last replica to be dropped [slow]", async () => {
    const worker = fc.nat(3);
    const step = fc.oneof(
      fc.record({ kind: fc.constantFrom("lose", "return", "wipe"), worker }),
      fc.record({ kind: fc.constantFrom("copy", "keep"), worker }),
      fc.record({ kind: fc.constant("report"), worker }),
    );
    await fc.assert(
      fc.property(fc.array(step, { maxLength: 60 }), (steps) => {
        const world = new World();
        for (const { kind, worker: of } of steps) world[kind](of);
      }),
      { numRuns: 300 },
    );
  });
});

/** Simulates a leader and four workers, one of which may lose its data. */
class World {
  readonly machine = Machine.make();
  readonly workers: readonly WorkerId[];
  readonly inode: InodeId;
  readonly writeId: WriteId;
  /** Workers that have the data, reachable or not. */
  readonly holders: Set<WorkerId>;
  /** Workers with a new replica that the state does not record yet. */
  readonly copied = new Set<WorkerId>();

  constructor() {
    this.machine.isChecked = false;
    this.workers = ["a", "b", "c", "d"].map((uuid) => this.machine.worker(uuid));
    const session = this.machine.openSession();
    const holders = this.workers.slice(0, 2);
    const { inode, writeId } = this.machine.write("/x", size, { holders, session });
    this.inode = inode;
    this.writeId = writeId;
    this.holders = new Set(holders);
  }

  get #blockFile() {
    return blockFileOf(this.machine.state, this.inode, this.writeId)!;
  }

  #isLive(worker: WorkerId): boolean {
    const { state } = this.machine;
    return liveHoldersOf(state, { ...this.#blockFile, holders: [worker] }).length > 0;
  }

  lose(of: number): void {
    this.machine.done({ kind: "workerLost", worker: this.workers[of]! });
  }

  return(of: number): void {
    this.machine.worker("abcd"[of]!);
  }

  /** Destroys a replica, but never the last. The leader notices before it drops another. */
  wipe(of: number): void {
    const worker = this.workers[of]!;
    if (!this.#isLive(worker) || !this.holders.has(worker) || this.holders.size === 1) return;
    this.holders.delete(worker);
    this.copied.delete(worker);
    const blockFiles = [{ inode: this.inode, writeId: this.writeId }];
    this.machine.done({ kind: "holderGone", worker, blockFiles });
  }

  /** Copies the data to the worker from another replica. */
  copy(of: number): void {
    const worker = this.workers[of]!;
    const isPresent = [...this.holders].some((holder) => this.#isLive(holder));
    if (!this.#isLive(worker) || !isPresent) return;
    this.holders.add(worker);
    this.copied.add(worker);
  }

  /** Records the worker as a holder. */
  keep(of: number): void {
    const worker = this.workers[of]!;
    if (!this.copied.delete(worker)) return;
    const { inode, writeId } = this;
    const before = liveHoldersOf(this.machine.state, this.#blockFile).length;
    this.machine.run({ kind: "addHolder", worker, blockFiles: [{ inode, writeId, size }] });
    assert.ok(liveHoldersOf(this.machine.state, this.#blockFile).length >= before);
  }

  /** Reports the worker's replica and drops it if the leader releases it. */
  report(of: number): void {
    const worker = this.workers[of]!;
    const { holders } = this.#blockFile;
    if (!this.#isLive(worker) || this.copied.has(worker) || holders.includes(worker)) return;
    if (isBlockFileLost(this.machine.state, this.#blockFile)) return;
    this.holders.delete(worker);
    const left = liveHoldersOf(this.machine.state, this.#blockFile);
    assert.ok(
      left.some((holder) => this.holders.has(holder)),
      "the last copy is gone",
    );
  }
}
