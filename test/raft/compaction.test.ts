import assert from "node:assert/strict";
import type { Index } from "../../src/raft/types.ts";
import { leadingCore, persistAll, receive } from "./support/core-cluster.ts";

describe("raft core, compacting its log", () => {
  it("R16: requests a snapshot when pipelined entries are lost and then compacted", () => {
    const voters = ["n1", "n2", "n3"];
    const core = leadingCore({ voters, maxInflight: 1 });
    const acknowledge = (from: string, index: number) => {
      const { term } = core;
      const hint = { hintIndex: index, hintTerm: term };
      receive(core, { kind: "appendReply", from, term, ok: true, index, ...hint });
    };
    acknowledge("n2", 1);
    acknowledge("n3", 1);
    // A lost append fills n3's window. The leader commits with n2 and compacts those entries.
    for (let index = 2; index <= 9; index++) {
      core.propose(Buffer.from("command"));
      persistAll(core, core.take());
      acknowledge("n2", index);
      core.take();
    }
    core.step({ kind: "applied", index: 9 as Index });
    core.step({ kind: "compact", index: 9 as Index });
    receive(core, { kind: "heartbeatReply", from: "n3", term: core.term, readToken: 0 });
    assert.deepEqual(core.take().snapshots, ["n3"]);
  });
});
