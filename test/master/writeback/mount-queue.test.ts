import assert from "node:assert/strict";
import type { InodeId, WritebackOpId } from "../../../src/lib/ids.ts";
import { type Decide, MountQueue } from "../../../src/master/writeback/mount-queue.ts";
import type { WritebackOp } from "../../../src/master/state/core/records/writeback.ts";
import { decideStart, type StartFacts } from "../../../src/master/writeback/start-decision.ts";
import { idleMount, mergeable, opOf } from "../support/start-facts.ts";

const inode = 7 as InodeId;
const failed = { error: "no", attempts: 5, sinceMs: 0, code: undefined };

function make(id: number, path: string): WritebackOp {
  return opOf(id, { kind: "mkdir", path, inode, rights: { mode: 0o755, uid: 0, gid: 0 } });
}

function remove(id: number, path: string): WritebackOp {
  return opOf(id, { kind: "delete", path, of: "emptyDirectory", inode: undefined });
}

describe("MountQueue", () => {
  let writeback: MountQueue;
  const decideBy =
    (facts: Partial<StartFacts>): Decide =>
    (pending, lane) =>
      decideStart(pending, lane, {
        ...idleMount,
        blockerOf: (id) => writeback.blockerOf(id),
        inFlight: (each) => writeback.inFlight(each),
        ...facts,
      });
  const start = (nowMs: number, facts: Partial<StartFacts> = {}) =>
    writeback.startReady(nowMs, decideBy({ nowMs, ...facts })).map(({ op }) => op.id as number);
  /** Leaves only `count` of the 64 slots to this queue. */
  const slots = (count: number) => ({ inFlight: () => 64 - count + writeback.inFlight("single") });
  const backoff = (untilMs: number) => ({ reason: "backoff", untilMs }) as const;
  const end = (id: number) => writeback.delete(id as WritebackOpId);

  beforeEach(() => {
    writeback = new MountQueue();
  });

  it("starts the oldest runnable operation first", () => {
    for (const op of [make(1, "a"), make(2, "a/b"), make(3, "c"), make(4, "d")]) writeback.put(op);
    assert.deepEqual(start(0, slots(1)), [1]);
    end(1);
    assert.deepEqual(start(0, slots(2)), [2, 3]);
    assert.deepEqual(start(0, slots(2)), []);
  });

  it("takes a mkdir that follows an rmdir out of its batch for an upload with an early place", () => {
    const upload = (id: number, path: string) => ({
      ...opOf(id, {
        kind: "persist",
        path,
        inode: id as InodeId,
        version: 1,
        size: 1,
        primary: true,
      }),
      formerId: 1 as WritebackOpId,
    });
    for (const op of [make(100, "new"), remove(101, "ck"), make(102, "ck")])
      writeback.put(op, undefined, true);
    for (const op of [upload(103, "new/w"), upload(104, "ck/w")]) writeback.put(op);
    const isBatchable = (id: number) => writeback.get(id as WritebackOpId)!.isBatchable;
    assert.deepEqual([100, 102].map(isBatchable), [true, false]);
  });

  it("skips fenced operations and their dependents", () => {
    for (const op of [make(1, "a"), make(2, "a/b"), make(3, "c")]) writeback.put(op);
    assert.deepEqual(start(0, { fenced: new Set([1 as WritebackOpId]) }), [3]);
    assert.deepEqual(start(0), [1]);
  });

  it("honors backoff and reports when it ends", () => {
    writeback.put(make(1, "a"), backoff(50));
    writeback.put(make(2, "b"), backoff(30));
    assert.deepEqual(start(29), []);
    assert.equal(writeback.pausedUntilMs, 30);
    assert.deepEqual(start(30), [2]);
    assert.equal(writeback.pausedUntilMs, 50);
    const pending = writeback.get(2 as WritebackOpId)!;
    pending.error = "no answer";
    pending.pause = backoff(1000);
    writeback.stop(pending);
    assert.deepEqual(start(50), [1]);
    writeback.resetBackoff();
    assert.deepEqual(start(51), [2]);
  });

  it("retries one refused operation at a time, until a success releases the others", () => {
    for (const id of [1, 2, 3, 4, 5]) writeback.put(make(id, `d${id}`));
    for (const id of start(0)) {
      const pending = writeback.get(id as WritebackOpId)!;
      const next = backoff(id === 5 ? 9000 : 10);
      pending.pause = { reason: "storeRefuses", untilMs: Infinity, next };
      writeback.stop(pending);
    }
    assert.deepEqual([start(100), start(2000), start(2100)], [[1], [], [2]]);
    assert.equal(writeback.pausedUntilMs, 4100);
    writeback.releaseRefused();
    assert.deepEqual([start(2200), start(9000)], [[3, 4], [5]]);
  });

  it("counts an operation as refused after one throttled attempt, which lasts long", () => {
    for (const op of [make(1, "a"), make(2, "b")]) writeback.put(op);
    start(0);
    const [denied, throttled] = [...writeback.all()];
    writeback.stop(Object.assign(denied!, { attempts: 1, errorCode: "PermissionDenied" }));
    assert.equal(writeback.firstRefused(), undefined);
    writeback.stop(Object.assign(throttled!, { attempts: 1, errorCode: "Busy" }));
    assert.equal(writeback.firstRefused(), throttled);
  });

  it("lets a failed operation block others only if it removes something", () => {
    for (const op of [make(1, "a"), make(2, "a/b"), remove(3, "c"), make(4, "c")]) {
      writeback.put(op);
    }
    assert.deepEqual(start(0), [1, 3]);
    writeback.put({ ...make(1, "a"), failed });
    writeback.put({ ...remove(3, "c"), failed });
    assert.deepEqual(start(0), [2]);
    assert.deepEqual(
      writeback.nextStuck(9).map(({ op }) => op.id),
      [1],
    );
    writeback.put(remove(3, "c"));
    assert.deepEqual(start(0), [3], "it is tried again at its old place");
    end(3);
    assert.deepEqual(start(0), [4]);
  });

  it("accepts new operations behind any number of failed ones [slow]", () => {
    for (let id = 1; id <= 110_000; id++) writeback.put({ ...make(id, String(id)), failed });
    assert.ok(writeback.isLow && !writeback.isFull);
    assert.equal(writeback.stuck().count, 110_000);
  });

  it("starts an independent operation behind 110,000 that wait, and these after the failure [slow]", () => {
    writeback.put({ ...remove(1, "d"), failed });
    for (let id = 2; id <= 110_001; id++) writeback.put(make(id, `d/${String(id)}`));
    assert.ok(writeback.isLow && !writeback.isFull);
    writeback.put(make(200_000, "other"));
    assert.deepEqual(start(0), [200_000]);
    end(1);
    let count = 0;
    for (let ids = start(0); ids.length > 0; ids = start(0)) count += ids.map(end).length;
    assert.equal(count, 110_000);
  }).timeout(60_000);

  it("leaves half of the slots to new operations, however many are retried", () => {
    for (let id = 1; id <= 1000; id++) writeback.put(make(id, String(id)));
    for (const pending of writeback.startReady(0, () => "now")) {
      pending.attempts++;
      writeback.stop(pending);
    }
    assert.deepEqual(start(10, { isUfsUnreachable: true }), [1, 2]);
    assert.ok(writeback.isLow);
    writeback.put(make(1001, "new"));
    assert.deepEqual(start(10, { isUfsUnreachable: true }), [1001]);
  });

  for (const path of ["", "d"]) {
    const change = { path, inode, rights: { mode: 0o750 } };
    const chmod = (id: number, access: Partial<WritebackOp>) => ({
      ...opOf(id, { kind: "setAttributes", ...change }),
      ...access,
    });

    it(`does not chain other files to a stuck one by a chmod of directory "${path}"`, () => {
      writeback.put(remove(1, "d/bad"));
      writeback.put(chmod(2, { revokes: true }));
      writeback.put(make(3, "d/good"));
      writeback.put(remove(4, "d"));
      assert.deepEqual(start(0), [1]);
      writeback.put({ ...remove(1, "d/bad"), failed });
      assert.deepEqual(start(0), [2]);
      end(2);
      assert.deepEqual(start(0), [3]);
    });

    it(`opens directory "${path}" only after a stuck removal, and lets other files pass`, () => {
      const stuck = { ...remove(1, "d/secret"), failed };
      for (const op of [stuck, chmod(2, { grants: true }), make(3, "d/e")]) writeback.put(op);
      assert.deepEqual(start(0), [3]);
      end(1);
      assert.deepEqual(start(0), [2]);
    });
  }

  it("returns failed operations in rotation", () => {
    for (const id of [1, 2, 3]) writeback.put({ ...make(id, String(id)), failed });
    const next = (max: number) => writeback.nextStuck(max).map(({ op }) => op.id);
    assert.deepEqual(
      [next(2), next(2), next(5)],
      [
        [1, 2],
        [3, 1],
        [2, 3, 1],
      ],
    );
  });

  it("blocks a runnable operation again if an earlier one takes its path", () => {
    for (const op of [make(1, "a"), remove(2, "b"), make(3, "c")]) writeback.put(op);
    assert.deepEqual(start(0, slots(1)), [1]);
    writeback.put(remove(2, "c"));
    assert.deepEqual(start(0), [2]);
    end(2);
    assert.deepEqual(start(0), [3]);
  });

  it("asserts that an operation starts once, and after the earlier ones above it", () => {
    for (const op of [make(1, "a"), make(2, "a/b/c"), make(3, "ab")]) writeback.put(op);
    assert.deepEqual(start(0), [1, 3]);
    const force = (id: number) => () =>
      writeback.offer(writeback.get(id as WritebackOpId)!, "single", () => "now");
    assert.throws(force(1), /from inFlight to inFlight/);
    assert.throws(force(2), /overtakes an earlier one/);
    end(1);
    assert.deepEqual(start(0), [2]);
  });

  it("takes a delayed upload out of its batch, and goes on with the others", () => {
    for (const id of [1, 2, 3]) writeback.put(make(id, String(id)), undefined, true);
    const decide = decideBy({ isCoalescing: ({ id }) => id === 2 });
    assert.deepEqual(
      writeback.startLane("small", 0, decide).map(({ op }) => op.id),
      [1, 3],
    );
    assert.deepEqual(start(499), []);
    assert.deepEqual(start(500), [2]);
  });

  it("starts other operations while a mergeable one is held", () => {
    writeback.put({ ...make(1, "a"), mergeable });
    writeback.put(make(2, "b"));
    assert.deepEqual(start(0, { moreChanges: { from: 1 as WritebackOpId, untilMs: 9 } }), [2]);
    assert.deepEqual(start(9), [1]);
  });

  it("counts only runnable operations toward its limit", () => {
    writeback.put(make(1, "d"));
    for (let id = 2; id <= 1000; id++) writeback.put(make(id, `d/${String(id)}`));
    assert.ok(!writeback.isFull && writeback.isLow);
    for (let id = 1001; id < 1256; id++) writeback.put(make(id, String(id)));
    assert.ok(writeback.isFull && !writeback.isLow);
    for (let id = 1001; id < 1256; id++) end(id);
    assert.ok(!writeback.isFull && writeback.isLow);
  });
});
