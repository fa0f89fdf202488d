import assert from "node:assert/strict";
import { encodeConfiguration } from "../../../src/raft/membership/configuration-codec.ts";
import { Members } from "../../../src/raft/host/members.ts";
import { type Configuration, type NodeId, zeroIndex } from "../../../src/raft/types.ts";
import { makeCore, receive } from "../support/core-cluster.ts";

const learning = (...learners: NodeId[]): Configuration => ({
  voters: ["n1"],
  outgoing: [],
  learners,
});

/** Returns n2's view of its membership after one batch of entries, committed up to `commit`. */
function known(commit: number, ...configurations: readonly Configuration[]) {
  const start = { index: zeroIndex, configuration: learning() };
  const core = makeCore({ id: "n2", voters: ["n1"], configuration: start.configuration });
  let isRemoved = false;
  const members = new Members({
    self: "n2",
    start,
    bindings: [],
    onActive: () => undefined,
    onCommitted: () => undefined,
    onRemoved: () => {
      isRemoved = true;
    },
  });
  const entries = configurations.map((configuration, place) => {
    const payload = encodeConfiguration(configuration);
    return { index: place + 1, term: 1, kind: "configuration", payload };
  });
  const append = { kind: "append", from: "n1", term: 1, prevIndex: 0, prevTerm: 0, commit };
  receive(core, { ...append, entries });
  members.observe(core);
  return { isRemoved, knownAt: members.knownAt, wasMember: members.wasMember };
}

describe("raft: a node that reads its configurations in one batch", () => {
  const added = learning("n2");
  const removed = learning();

  it("is a member only once another configuration follows the one that added it", () => {
    assert.deepEqual(known(0, added), { isRemoved: false, knownAt: undefined, wasMember: false });
    assert.deepEqual(known(0, added, learning("n2", "n3")), {
      isRemoved: false,
      knownAt: 1,
      wasMember: true,
    });
  });

  it("was a member until the configuration that removed it, despite other changes", () => {
    for (const later of [[], [learning("n3")], [learning("n3"), learning("n3", "n4")]]) {
      const told = known(0, added, removed, ...later);
      assert.deepEqual(told, { isRemoved: false, knownAt: 1, wasMember: true });
    }
  });

  it("is permanently removed by a committed configuration, however many follow", () => {
    for (const later of [[], [learning("n3")], [learning("n3"), learning("n3", "n4")]]) {
      const told = known(2 + later.length, added, removed, ...later);
      assert.deepEqual(told, { isRemoved: true, knownAt: undefined, wasMember: true });
    }
  });
});
