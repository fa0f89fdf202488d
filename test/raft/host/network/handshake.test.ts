import assert from "node:assert/strict";
import {
  answerHello,
  type Hello,
  hello,
  type Identity,
  type Roster,
  versionRefusal,
} from "../../../../src/raft/host/network/handshake.ts";
import { thisBuild } from "../../../../src/lib/package.ts";
import { encode } from "../../../../src/lib/codec/schema.ts";

const self: Identity = {
  name: "master-1",
  clusterName: "test",
  stage: "member",
  nodeId: "node-1",
  clusterId: "cluster-1",
  members: [],
};
/** Knows node-2 as master-2, and that a configuration at 40 has neither node-3 nor node-4. */
const roster: Roster = {
  boundTo: (name) => (name === "master-2" ? "node-2" : undefined),
  wasRemoved: (id, knownAt) => id !== "node-2" && knownAt !== undefined && knownAt < 40,
  knownAt: 40,
};
const caller: Hello = {
  build: thisBuild,
  clusterVersion: undefined,
  purpose: "messages",
  clusterName: "test",
  clusterId: "cluster-1",
  nodeId: "node-2",
  name: "master-2",
  to: "master-1",
  knownAt: 40,
  place: undefined,
};

function answer(changed: Partial<Hello>, who: Partial<Identity> = {}) {
  const names = ["master-1", "master-2"];
  const identity = { ...self, ...who };
  return answerHello(identity, { names, roster }, { ...caller, ...changed });
}
function refusal(changed: Partial<Hello>, who: Partial<Identity> = {}) {
  const reply = answer(changed, who);
  assert.equal(reply.kind, "refused");
  return reply;
}

describe("raft handshake", () => {
  it("identifies itself to any node looking for a member, including itself", () => {
    const shown = answer({ purpose: "address", nodeId: "node-1", name: "master-1" });
    assert.equal(shown.kind === "accepted" && shown.nodeId, "node-1");
    assert.match(refusal({ purpose: "address", to: "master-3" }).reason, /but reached "master-1"/);
    assert.match(refusal({ nodeId: "node-1" }).reason, /its data directory is a copy/);
  });

  it("permanently rejects any request from another cluster", () => {
    for (const purpose of ["messages", "snapshot", "bootstrap", "admission"] as const) {
      const { reason, permanent } = refusal({ purpose, clusterId: "cluster-2" });
      assert.match(reason, /its data belongs to cluster cluster-2, expected cluster-1/);
      assert.equal(permanent, true);
    }
    assert.equal(refusal({ clusterName: "other" }).permanent, true);
  });

  it("refuses a copy of its own data", () => {
    assert.match(refusal({ nodeId: "node-1" }).reason, /a copy from "master-1"/);
  });

  it("accepts a node missing from its configuration, which may be outdated", () => {
    assert.equal(answer({ nodeId: "node-3", name: "master-3", knownAt: 41 }).kind, "accepted");
    assert.equal(
      answer({ nodeId: "node-3", name: "master-3", knownAt: undefined }).kind,
      "accepted",
    );
    // Even under a name that is bound to another node here.
    assert.equal(answer({ nodeId: "node-3", knownAt: 41 }).kind, "accepted");
  });

  it("calls a node removed only when a newer committed configuration leaves it out", () => {
    const { removed, permanent } = refusal({ nodeId: "node-3", name: "master-3", knownAt: 39 });
    assert.deepEqual({ removed, permanent }, { removed: true, permanent: true });
  });

  it("rejects messages from an empty node and reports the node bound to its name", () => {
    assert.equal(refusal({ clusterId: undefined, nodeId: undefined }).permanent, true);
    const reply = answer({ purpose: "bootstrap", clusterId: undefined, nodeId: undefined });
    assert.equal(reply.kind === "accepted" && reply.boundTo, "node-2");
  });

  it("makes masters wait until the cluster is bootstrapped", () => {
    assert.equal(refusal({}, { stage: "forming" }).permanent, false);
    const empty = { stage: "empty", nodeId: undefined, clusterId: undefined } as const;
    const early = {
      purpose: "bootstrap",
      name: "master-9",
      nodeId: undefined,
      clusterId: undefined,
    } as const;
    assert.equal(refusal(early, empty).permanent, false);
    assert.equal(refusal({ to: "master-7" }).permanent, false);
  });
});

describe("the versions in a handshake", () => {
  const own = thisBuild.newestFormat;
  /** The caller's range is relative to this build's format. */
  const answer = (range: [number, number], theirs?: number, ours?: number) => {
    const build = { oldestFormat: own + range[0], newestFormat: own + range[1], release: "9" };
    const greeting = encode(hello, { ...caller, build, clusterVersion: theirs });
    const reply = versionRefusal(greeting, self, ours)?.reply;
    return reply === undefined ? "accepted" : reply.permanent ? "exit" : "retry";
  };

  it("let two releases work together while both support the cluster version", () => {
    assert.equal(answer([0, 1], own, own), "accepted");
    assert.equal(answer([0, 1], undefined, own), "accepted");
    assert.equal(answer([-1, 0], own - 1, own), "accepted");
  });

  it("stop a caller that lacks the cluster version, even if it has not learned of it", () => {
    assert.equal(answer([-1, -1], own - 1, own), "exit");
    assert.equal(answer([1, 2], undefined, own), "exit");
  });

  it("do not stop a caller whose peer is the one that is too old", () => {
    assert.equal(answer([0, 1], own + 1, own), "retry");
  });

  it("keep a new cluster from forming with two formats", () => {
    assert.deepEqual([answer([-1, 0]), answer([0, 1])], ["accepted", "retry"]);
  });
});
