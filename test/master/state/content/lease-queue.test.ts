import assert from "node:assert/strict";
import { type InodeId, rootInodeId, type SessionId } from "../../../../src/lib/ids.ts";
import { silentLogger } from "../../../../src/lib/logger.ts";
import {
  type ExpiryContext,
  newMissedTurns,
  revokeOverdueLeases,
} from "../../../../src/master/sessions/expiry.ts";
import type { Command } from "../../../../src/rpc/protocol/commands.ts";
import { Machine, requestOf } from "../machine-fixture.ts";

describe("the queue for a write lease", () => {
  let machine: Machine;
  let inode: InodeId;
  let holder: SessionId;
  let first: SessionId;
  let second: SessionId;
  let missedTurns: ReturnType<typeof newMissedTurns>;

  beforeEach(() => {
    machine = Machine.make();
    missedTurns = newMissedTurns();
    inode = machine.create("/file").inode;
    holder = machine.openSession();
    first = machine.openSession();
    second = machine.openSession();
    take(holder);
    ask(first);
    ask(second);
  });

  const take = (session: SessionId) => machine.done({ kind: "lease", inode }, session);
  const ask = (session: SessionId) =>
    machine.refused("LeaseConflict", { kind: "lease", inode }, session);
  const notified = () => machine.applied.at(-1)!.changes.waiters;
  const queue = () => machine.inode(inode).leaseQueue?.waiters.map(({ session }) => session);

  function release(): void {
    const { session, writeId } = machine.inode(inode).lease!;
    machine.done({ kind: "releaseLease", inode, writeId }, session);
  }

  async function leaderStepAfter(ms: number): Promise<void> {
    machine.clusterTimeMs += ms;
    const context = {
      reader: machine.state,
      leadership: { clusterTimeMs: () => machine.clusterTimeMs },
      leaderTerm: {},
      logger: silentLogger,
      propose: async (commands: Command[]) => machine.apply(requestOf(commands)).results[0],
    };
    await revokeOverdueLeases(context as unknown as ExpiryContext, missedTurns);
  }

  it("notifies only the first waiter, and puts the previous holder last", () => {
    release();
    assert.deepEqual(notified(), [first]);
    ask(holder);
    ask(second);
    take(first);
    assert.deepEqual(machine.applied.at(-1)!.changes.recalled, [inode]);
    assert.deepEqual(queue(), [second, holder]);
  });

  it("passes the turn on after a change that needs no lease", () => {
    release();
    machine.done({ kind: "truncate", inode, size: 1 }, first);
    assert.deepEqual(notified(), [second]);
  });

  it("lets the holder change its write id, and recalls the new lease", () => {
    const { writeId } = take(holder);
    const commands = [
      { kind: "releaseLease", inode, writeId: writeId!, continues: true },
      { kind: "lease", inode },
    ] as const;
    const sequence = machine.nextSequence(holder);
    const { results, changes } = machine.apply(
      requestOf(commands, { session: holder, sequence, atomic: true }),
    );
    assert.ok(results[0]!.every(({ ok }) => ok));
    assert.deepEqual([changes.recalled, queue()], [[inode], [first, second]]);
    assert.ok(!changes.waiters!.includes(first));
  });

  it("skips a waiter whose session has ended", async () => {
    machine.done({ kind: "closeSession", session: first });
    release();
    assert.deepEqual(notified(), [second]);
    ask(holder);
    machine.done({ kind: "closeSession", session: second });
    await leaderStepAfter(0);
    assert.deepEqual(queue(), [holder]);
  });

  it("ends an unused turn after 3 s, and gives that waiter longer the next time", async () => {
    release();
    await leaderStepAfter(2999);
    ask(second);
    await leaderStepAfter(1);
    assert.deepEqual(notified(), [first, second]);
    ask(first);
    take(second);
    release();
    await leaderStepAfter(5999);
    assert.deepEqual(queue(), [first]);
    await leaderStepAfter(1);
    assert.deepEqual([queue(), machine.state.entries("recall/")], [undefined, []]);
  });

  it("wakes its waiters when the file is deleted", () => {
    release();
    machine.done({ kind: "unlink", parent: rootInodeId, name: "file", held: false });
    const keys = machine.state.entries("garbage/").map(([key]) => key);
    machine.done({ kind: "reapGarbage", keys });
    assert.ok(notified()!.includes(second));
    assert.deepEqual(machine.state.entries("recall/"), []);
  });
});
