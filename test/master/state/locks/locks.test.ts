/**
 * Tests advisory file locks. test/master/state/invariants.ts checks for conflicts after each entry.
 */
import assert from "node:assert/strict";
import type { InodeId, Position, SessionId } from "../../../../src/lib/ids.ts";
import { lockKey, sessionKey } from "../../../../src/master/state/core/keys.ts";
import { locksOf, maxHeld } from "../../../../src/master/state/content/locks.ts";
import { session } from "../../../../src/master/state/core/records/sessions.ts";
import {
  closeExpiredSessions,
  type ExpiryContext,
} from "../../../../src/master/sessions/expiry.ts";
import type { Command } from "../../../../src/rpc/protocol/commands.ts";
import { endless } from "../../../../src/rpc/inode-rules/locks.ts";
import { leader, Machine, requestOf } from "../machine-fixture.ts";

type Lock = Extract<Command, { kind: "lock" }>;

describe("Locks on files", () => {
  let machine: Machine;
  let ann: SessionId;
  let bob: SessionId;
  let file: InodeId;
  let other: InodeId;

  beforeEach(() => {
    machine = Machine.make();
    ann = machine.openSession();
    bob = machine.openSession();
    file = machine.create("/file").inode;
    other = machine.create("/other").inode;
  });

  const lock = (overrides: Partial<Lock> = {}): Lock => ({
    kind: "lock",
    inode: file,
    family: "fcntl",
    owner: "p",
    from: 0,
    to: endless,
    isExclusive: true,
    process: 1,
    waits: false,
    ...overrides,
  });
  const unlock = ({ inode, family, owner, from, to }: Lock): Command => {
    return { kind: "unlock", inode, family, owner, from, to };
  };
  /** Requests a lock and returns the wait if the request blocks. */
  const wait = (session: SessionId, overrides: Partial<Lock> = {}) =>
    machine.done(lock({ ...overrides, waits: true }), session).wait;
  /** Returns the waits that a command ends. */
  const endedBy = (command: Command, session: SessionId = leader) => {
    const sequence = 1000 + machine.index;
    const request = requestOf([command], { session, sequence });
    return machine.apply(request).changes.endedWaits;
  };
  const holders = () => locksOf(machine.state, file).held.map((each) => each.session);

  it("are granted to waiters in arrival order", () => {
    machine.done(lock(), ann);
    machine.refused("Locked", lock(), bob);
    const first = wait(bob, { owner: "first", from: 5, to: 10 });
    const second = wait(bob, { owner: "second", from: 0, to: 7 });
    const third = wait(ann, { owner: "third", from: 7, to: 20, isExclusive: false });
    assert.deepEqual(endedBy(unlock(lock({ to: 5 })), ann), []);
    assert.deepEqual(endedBy(unlock(lock()), ann), [first]);
    assert.deepEqual(endedBy(unlock(lock({ owner: "first" })), bob), [second, third]);
  });

  for (const family of ["fcntl", "flock"] as const) {
    describe(`of ${family} for which a writer waits`, () => {
      const reader = (owner: string) => ({ family, owner, isExclusive: false });
      let writer: Position;

      beforeEach(() => {
        [ann, bob] = [machine.openSession(1e9), machine.openSession(1e9)];
        machine.done(lock(reader("first")), ann);
        writer = wait(bob, { family, owner: "writer" })!;
      });

      const release = (owner: string) => {
        machine.done(unlock(lock(reader(owner))), ann);
        return machine.applied.at(-1)!.changes.endedWaits;
      };

      /** Runs the leader's periodic check, and returns the waits that it ends. */
      async function endedAfter(ms: number): Promise<Position[]> {
        machine.clusterTimeMs += ms;
        const ended: Position[] = [];
        const propose = async (commands: Command[]) => {
          ended.push(...machine.apply(requestOf(commands)).changes.endedWaits!);
        };
        const leadership = { clusterTimeMs: () => machine.clusterTimeMs };
        const context = { reader: machine.state, leadership, leaderTerm: {}, propose };
        await closeExpiredSessions(context as unknown as ExpiryContext);
        return ended;
      }

      it("go to it before later readers", () => {
        const readers = [wait(ann, reader("second")), wait(ann, reader("third"))];
        assert.deepEqual(release("first"), [writer]);
        assert.deepEqual(endedBy(unlock(lock({ family, owner: "writer" })), bob), readers);
      });

      it("go at once to a non-blocking reader and to a holder", () => {
        machine.done(lock(reader("second")), ann);
        assert.equal(wait(ann, reader("first")), undefined);
        release("second");
        assert.equal(wait(ann, { family, owner: "first" }), undefined);
      });

      it("go to later readers when it gives up", () => {
        const second = wait(ann, reader("second"));
        assert.deepEqual(endedBy({ kind: "endLockWait", inode: file, wait: writer }, bob), [
          second,
        ]);
      });

      it("go to the holder's children after 5 s, with one log entry", async () => {
        const child = wait(ann, reader("child"));
        assert.deepEqual(await endedAfter(4999), []);
        assert.deepEqual(await endedAfter(1), [child]);
        release("child");
        assert.equal(wait(ann, reader("next child")), undefined);
        await endedAfter(30_000);
        const { index } = machine;
        await endedAfter(3600_000);
        assert.equal(machine.index, index);
      });

      it("go to it in the end, even if each reader takes longer than that", async () => {
        wait(ann, reader("second"));
        await endedAfter(8000);
        release("first");
        assert.ok(wait(ann, reader("third")));
        assert.deepEqual(await endedAfter(8000), []);
        assert.deepEqual(release("second"), [writer]);
      });
    });
  }

  it("are released with their session, as are its waits", () => {
    machine.done(lock(), ann);
    machine.done(lock({ inode: other }), bob);
    const waits = [wait(bob), wait(ann, { owner: "q" })];
    assert.deepEqual(endedBy({ kind: "closeSession", session: ann }), [waits[0]]);
    assert.deepEqual(holders(), [bob]);
    endedBy({ kind: "closeSession", session: bob });
    assert.equal(machine.state.entries("lock").length, 0);
  });

  it("are rejected on deadlock across files and sessions", () => {
    const third = machine.create("/third").inode;
    machine.done(lock({ owner: "a" }), ann);
    machine.done(lock({ owner: "b", inode: other }), bob);
    machine.done(lock({ owner: "c", inode: third }), bob);
    wait(ann, { owner: "a", inode: other });
    wait(bob, { owner: "b", inode: third });
    machine.refused("Deadlock", lock({ owner: "c", waits: true }), bob);
    // A different owner can wait for the first lock without a deadlock.
    assert.ok(wait(bob, { owner: "d" }));
  });

  it("are checked for deadlock with one read per file and session", () => {
    machine.isChecked = false;
    for (let i = 0; i < 60; i++) machine.done(lock({ owner: `o${i}`, from: i, to: i + 1 }), ann);
    for (let i = 1; i < 60; i++) wait(ann, { owner: `o${i}`, from: 0, to: i });
    const { state } = machine;
    const read = state.read.bind(state);
    let reads = 0;
    state.read = (schema, key) => {
      if (key === lockKey(file) || key === sessionKey(ann)) reads++;
      return read(schema, key);
    };
    assert.ok(wait(bob, { owner: "late" }));
    assert.ok(reads < 10, `${reads} reads`);
  });

  it("that split a range wait until the lock limit allows it [slow]", () => {
    machine.isChecked = false;
    for (let i = 0; i < 1022; i++) machine.done(lock({ owner: `o${i}`, from: i, to: i + 1 }), ann);
    const shared = { isExclusive: false } as const;
    machine.done(lock({ ...shared, owner: "own", from: 5000, to: 6000 }), ann);
    machine.done(lock({ ...shared, owner: "other", from: 5100, to: 5101 }), bob);
    const inside = wait(ann, { owner: "own", from: 5100, to: 5101 });
    assert.deepEqual(endedBy(unlock(lock({ owner: "other", from: 5100, to: 5101 })), bob), []);
    assert.deepEqual(endedBy(unlock(lock({ owner: "o7", from: 7, to: 8 })), ann), [inside]);
  });

  it("from flock(2) are released before conversion", () => {
    const shared = { family: "flock", isExclusive: false } as const;
    const exclusive = { family: "flock", isExclusive: true } as const;
    machine.done(lock({ ...shared, owner: "x" }), ann);
    machine.done(lock({ ...shared, owner: "y" }), bob);
    const first = wait(ann, { ...exclusive, owner: "x" });
    assert.deepEqual(holders(), [bob]);
    machine.done(lock({ ...exclusive, owner: "y" }), bob);
    assert.deepEqual(endedBy(unlock(lock({ ...exclusive, owner: "y" })), bob), [first]);
    assert.deepEqual(holders(), [ann]);
    machine.done(lock({ ...shared, owner: "x" }), ann);
    machine.done(lock({ ...shared, owner: "y" }), bob);
    machine.refused("Locked", lock({ ...exclusive, owner: "x" }), ann);
    assert.deepEqual(holders(), [bob], "who wanted more has lost what he had");
    // fcntl(2) locks are independent of flock(2) locks.
    machine.done(lock({ owner: "p" }), bob);
  });

  it("are not granted after a cancelled wait, but stay if already granted", () => {
    machine.done(lock(), ann);
    const late = wait(bob, { owner: "late" })!;
    const gone = wait(bob, { owner: "gone" })!;
    const endWait = (of: Position) => ({ kind: "endLockWait", inode: file, wait: of }) as const;
    assert.equal(machine.done(endWait(gone), ann).hasEnded, true, "it is another's");
    assert.equal(machine.done(endWait(gone), bob).hasEnded, false);
    assert.deepEqual(endedBy(unlock(lock()), ann), [late]);
    assert.equal(machine.done(endWait(late), bob).hasEnded, true);
    assert.deepEqual(holders(), [bob]);
  });

  it("are granted when a later waiter downgrades", () => {
    machine.done(lock({ owner: "a", from: 0, to: 10 }), ann);
    machine.done(lock({ owner: "b", from: 10, to: 20 }), ann);
    machine.done(lock({ owner: "c", from: 20, to: 30 }), bob);
    const shared = { isExclusive: false } as const;
    const first = wait(ann, { ...shared, owner: "a", from: 0, to: 20 });
    const second = wait(ann, { ...shared, owner: "b", from: 10, to: 30 });
    assert.deepEqual(endedBy(unlock(lock({ owner: "c" })), bob), [second, first]);
    assert.equal(machine.state.read(session, sessionKey(ann))?.waits, undefined);
  });

  it("are limited per file, including waits and splits [slow]", () => {
    machine.isChecked = false;
    const all = Array.from({ length: maxHeld - 1 }, (_, i) => {
      return lock({ owner: "p", from: 2 * i, to: 2 * i + 1 });
    });
    machine.allDone(all, ann);
    const end = { from: 10_000, to: 10_010 };
    machine.done(lock({ owner: "q", ...end }), bob);
    machine.refused("TooManyLocks", lock({ owner: "r", from: 9000, to: 9001 }), bob);
    machine.refused("TooManyLocks", unlock(lock({ owner: "q", from: 10_003, to: 10_005 })), bob);
    const shared = { ...end, isExclusive: false } as const;
    const waits = [wait(ann, { ...shared, owner: "s" }), wait(ann, { ...shared, owner: "t" })];
    assert.deepEqual(endedBy(unlock(lock({ owner: "q" })), bob), [waits[0]]);
    assert.equal(holders().length, maxHeld);
    assert.deepEqual(endedBy(unlock(all[0]!), ann), [waits[1]]);
  });

  it("require read or write permission", () => {
    const private_ = machine.create("/private", { mode: 0o600 }).inode;
    const stranger = { uid: 7, gid: 7, groups: [] };
    const refused = machine.runAs(stranger, lock({ inode: private_ }), ann);
    assert.ok(!refused.ok && refused.code === "PermissionDenied");
    assert.ok(machine.runAs(stranger, lock(), ann).ok);
  });
});
