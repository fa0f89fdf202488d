import assert from "node:assert/strict";
import { setImmediate as turn } from "node:timers/promises";
import { rootInodeId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { unresponsiveAfterMs } from "../../../src/master/leases/recall-timers.ts";
import { LeaseRecalls } from "../../../src/master/leases/recalls.ts";
import { leaseSummaryOf } from "../../../src/master/state/directory-leases/table.ts";
import { revokeAfterMs } from "../../../src/rpc/protocol/directory-leases.ts";
import { createCommand, entryOf, Machine, pageOf, requestOf } from "../state/machine-fixture.ts";
import { ProposerFixture } from "../support/proposer-fixture.ts";

describe("a leader with recalled directory leases", () => {
  let machine: Machine;
  let stage: ProposerFixture;

  beforeEach(() => {
    machine = Machine.make();
    stage = new ProposerFixture();
    const inodes = [rootInodeId, machine.mkdir("/a").inode, machine.mkdir("/b").inode];
    machine.done({ kind: "acquireDirectories", inodes, mode: "shared" }, machine.openSession());
  });

  it("waits in full for its predecessor's recall, and once for a dead holder's other leases", async () => {
    machine.refused("Busy", createCommand(rootInodeId, "f"));
    const recalls: LeaseRecalls = new LeaseRecalls({
      reader: machine.state,
      clock: stage.clock,
      logger: silentLogger,
      leaderTerm: stage.leadership.leaderTerm!,
      propose: async (commands) => {
        const { results, changes } = machine.apply(requestOf(commands));
        recalls.applied(changes.leaseRecalls);
        return [...results[0]!];
      },
    });
    const leasesAfter = async (ms: number) => {
      for (let left = ms; left > 0; left -= 100) {
        stage.clock.advance(100);
        await turn();
      }
      return leaseSummaryOf(machine.state).count;
    };
    assert.equal(await leasesAfter(revokeAfterMs - 100), 3);
    assert.equal(await leasesAfter(400), 2);
    assert.equal(await leasesAfter(unresponsiveAfterMs - 400), 2);
    assert.equal(await leasesAfter(400), 0);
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
