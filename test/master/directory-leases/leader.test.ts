import assert from "node:assert/strict";
import { setImmediate as turn } from "node:timers/promises";
import { positionOf, rootInodeId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import {
  RecallTimers,
  unresponsiveAfterMs,
} from "../../../src/master/directory-leases/recall-timers.ts";
import { LeaseRecalls } from "../../../src/master/directory-leases/recalls.ts";
import { userHoldingsKey } from "../../../src/master/state/core/keys.ts";
import {
  holdingsOfUser,
  leaseSummaryOf,
  leasesOn,
  openRecalls,
  recallOf,
  userHoldings,
} from "../../../src/master/state/directory-leases/table.ts";
import { revokeAfterMs } from "../../../src/rpc/protocol/directory-leases.ts";
import { createCommand, entryOf, Machine, pageOf, requestOf } from "../state/machine-fixture.ts";
import { ProposerFixture } from "../support/proposer-fixture.ts";

describe("a leader with recalled directory leases", () => {
  let machine: Machine;
  let stage: ProposerFixture;
  let timers: RecallTimers;

  beforeEach(() => {
    machine = Machine.make();
    stage = new ProposerFixture();
    timers = new RecallTimers(machine.state, stage.clock);
    machine.mkdir("/c");
    const inodes = [rootInodeId, machine.mkdir("/a").inode, machine.mkdir("/b").inode];
    machine.done({ kind: "acquireDirectories", inodes, mode: "shared" }, machine.openSession());
  });

  function startService() {
    const recalls: LeaseRecalls = new LeaseRecalls(
      {
        reader: machine.state,
        clock: stage.clock,
        logger: silentLogger,
        leaderTerm: stage.leadership.leaderTerm!,
        propose: async (commands) => {
          const { results, changes } = machine.apply(requestOf(commands));
          recalls.applied(changes.leaseRecalls);
          return [...results[0]!];
        },
      },
      timers,
    );
    return recalls;
  }

  async function leasesAfter(ms: number) {
    for (let left = ms; left > 0; left -= 100) {
      stage.clock.advance(100);
      await turn();
    }
    return leaseSummaryOf(machine.state).count;
  }

  it("counts the time since it saw a recall as a follower, across terms", async () => {
    stage.become("follower", 3);
    machine.refused("Busy", createCommand(rootInodeId, "f"));
    timers.seen(openRecalls(leasesOn(machine.state, rootInodeId)));
    await leasesAfter(1000);
    stage.lead(4);
    startService();
    await leasesAfter(1000);
    stage.become("follower", 5);
    stage.lead(6);
    startService();
    assert.equal(await leasesAfter(revokeAfterMs - 2100), 3);
    assert.equal(await leasesAfter(400), 2);
  });

  it("forgets answered recalls while it is a follower", () => {
    const session = machine.openSession();
    for (let i = 0; i < 20; i++) {
      const { inode } = machine.mkdir(`/c/${i}`);
      machine.done({ kind: "acquireDirectories", inodes: [inode], mode: "shared" }, session);
      machine.refused("Busy", createCommand(inode, "f"));
      const recalls = openRecalls(leasesOn(machine.state, inode));
      timers.seen(recalls);
      assert.ok(timers.size === 1 || timers.size === 2);
      machine.apply(requestOf([{ kind: "revokeDirectories", recalls }]));
    }
  });

  it("waits in full for a recall from a snapshot, and once for a dead holder's other leases", async () => {
    machine.refused("Busy", createCommand(rootInodeId, "f"));
    startService();
    assert.equal(await leasesAfter(revokeAfterMs - 100), 3);
    assert.equal(await leasesAfter(400), 2);
    assert.equal(await leasesAfter(unresponsiveAfterMs - 400), 2);
    assert.equal(await leasesAfter(400), 0);
  });

  it("ends a user recall after the timeout, also one that it found in a snapshot", async () => {
    const session = machine.openSession();
    const command = { kind: "acquireDirectories", inodes: [rootInodeId], mode: "shared" } as const;
    const caller = { uid: 5, gid: 5, groups: [] };
    machine.apply(requestOf([command], { session, sequence: 1, caller, isUntrusted: true }));
    const held = () => holdingsOfUser(machine.state, 5);
    const recalledAt = positionOf(machine.index, 1);
    machine.state.write(userHoldings, userHoldingsKey(5), { ...held(), recalledAt });
    startService();
    await leasesAfter(revokeAfterMs - 100);
    assert.equal(held().endedAt, 0);
    assert.deepEqual([await leasesAfter(400), held().endedAt, timers.size], [4, recalledAt, 0]);
  });

  it("times a recall that a request waits for, even if the takeover has missed it", async () => {
    const service = startService();
    await leasesAfter(200);
    machine.refused("Busy", createCommand(rootInodeId, "f"));
    void service.untilAnswered(openRecalls(leasesOn(machine.state, rootInodeId)));
    assert.equal(await leasesAfter(revokeAfterMs - 100), 3);
    assert.equal(await leasesAfter(400), 2);
  });

  it("wakes the requests that wait for a lease in arrival order, without an entry for each", async () => {
    const service = startService();
    await leasesAfter(200);
    const woken: number[] = [];
    for (const i of [0, 1, 2]) {
      machine.refused("Busy", createCommand(rootInodeId, `f${i}`));
      const recalls = machine.applied.at(-1)!.blockedBy![0]!;
      void service.untilAnswered(recalls).then(() => woken.push(i));
    }
    const { index } = machine;
    await leasesAfter(revokeAfterMs + 300);
    assert.deepEqual(woken, [0, 1, 2]);
    // The holder's other leases are recalled, and this one is revoked.
    assert.equal(machine.index - index, 2);
  });

  describe("and a silent holder of an exclusive one", () => {
    function hold() {
      const [session, inode] = [machine.openSession(), machine.at("/c").id];
      machine.done({ kind: "acquireDirectories", inodes: [inode], mode: "exclusive" }, session);
      return { session, inode, create: createCommand(inode, "lock") };
    }

    for (const first of ["read", "create"]) {
      it(`lets a ${first} take no name from it until its session ends`, async () => {
        const { session, inode, create } = hold();
        const service = startService();
        const recall = recallOf(leasesOn(machine.state, inode)[0]!, first === "read");
        void service.recall([recall], true);
        await leasesAfter(revokeAfterMs + 300);
        assert.equal(leasesOn(machine.state, inode)[0]?.isExclusive, false);
        machine.refused("Busy", create);
        service.applied(machine.applied.at(-1)!.changes.leaseRecalls);
        // Cluster time stands still, as it does without a leader.
        await leasesAfter(40_000);
        machine.refused("Busy", create);
        assert.equal(service.awaitsSession, true);
        machine.done({ kind: "closeSession", session });
        await leasesAfter(300);
        machine.done(create);
      });
    }

    it("revokes the lease once the holder has ignored the recall for a session's timeout", async () => {
      const { create } = hold();
      machine.refused("Busy", create);
      startService();
      await leasesAfter(revokeAfterMs + 300);
      for (const ms of [29_000, 1000]) {
        machine.refused("Busy", create);
        machine.clusterTimeMs += ms;
        machine.openSession();
        await leasesAfter(300);
      }
      machine.done(create);
    });

    it("treats the lease as any shared one after the holder has responded", async () => {
      const { session, inode, create } = hold();
      const leases = [recallOf(leasesOn(machine.state, inode)[0]!, true)];
      const service = startService();
      void service.recall(leases, true);
      await leasesAfter(revokeAfterMs + 300);
      machine.done({ kind: "releaseDirectories", leases }, session);
      machine.refused("Busy", create);
      service.applied(machine.applied.at(-1)!.changes.leaseRecalls);
      await leasesAfter(revokeAfterMs + 300);
      machine.done(create);
    });
  });

  async function blockListing() {
    const page = pageOf(rootInodeId, [entryOf("f")], { omitsChanged: true });
    const outcome = stage.proposer.enqueue(requestOf([page]), { aborted: false });
    await turn();
    const entry = stage.log[0]!;
    stage.proposer.applied({ ...entry, applied: machine.applyEntry(entry.payload) });
    return { outcome };
  }

  it("repeats a blocked UFS listing with the full check for staleness", async () => {
    await blockListing();
    await turn();
    assert.equal(stage.log.length, 1);
    stage.blocked[0]!();
    await turn();
    await turn();
    const [command] = stage.log[1]!.payload.requests[0]!.commands;
    assert.ok(command?.kind === "loadPage" && command.omitsChanged === undefined);
  });

  it("does not carry a blocked request into a later term", async () => {
    const { outcome } = await blockListing();
    stage.become("follower", 3);
    stage.lead(4);
    stage.blocked[0]!();
    await assert.rejects(outcome, { code: "NotLeader" });
  });
});
