import assert from "node:assert/strict";
import { WeirError } from "../../../src/lib/errors.ts";
import { type MasterParts, withLateBarrier } from "../../../src/master/handlers/context.ts";
import type { RaftNode } from "../../../src/raft/host/node.ts";
import type { CallContext } from "../../../src/rpc/tcp/calls.ts";
import { LoopbackCluster } from "../../raft/support/loopback-cluster.ts";

describe("a read that confirms the leader afterwards", () => {
  let cluster: LoopbackCluster;
  let leader: number;
  let raft: RaftNode;
  let parts: MasterParts;
  const read = (run: () => unknown) => withLateBarrier(parts, {} as CallContext, run);

  beforeEach(async () => {
    cluster = await LoopbackCluster.make(3);
    await cluster.startAll();
    await cluster.write("a");
    leader = await cluster.leader();
    raft = cluster.members[leader]!.node!;
    // The master's services are slow to notice that their term has ended.
    const leaderTerm = { term: raft.status.term };
    const leadership = { leaderTerm, error: () => new WeirError("NotLeader", "no") };
    parts = { raft, leadership, machine: { appliedIndex: Infinity } } as unknown as MasterParts;
  });
  afterEach(() => cluster.stop());

  it("returns neither a value nor a missing name without a quorum", async () => {
    await Promise.all([1, 2].map((step) => cluster.crash((leader + step) % 3)));
    const reads = [
      read(() => "outdated"),
      read(() => Promise.reject(new WeirError("NotFound", "outdated"))),
      read(() => raft.propose(Buffer.from("never committed"))),
    ];
    await Promise.all(reads.map((each) => assert.rejects(each, { code: "NotLeader" })));
  });

  it("does not take another leader's entries for a confirmation", async () => {
    const reading = read(async () => {
      await raft.transferLeadership();
      await cluster.write("b");
      await cluster.converged();
    });
    await assert.rejects(reading, { code: "NotLeader" });
  });
});
