import assert from "node:assert/strict";
import type { RaftCore } from "../../../src/raft/core.ts";
import { CoreCluster } from "../support/core-cluster.ts";

const maxGraceTicks = 90;

/** Returns three nodes led by n1, with an election timeout of 10 ticks. */
function led(): CoreCluster {
  const cluster = new CoreCluster(3, { maxGraceTicks });
  cluster.elect("n1");
  cluster.tick(4);
  return cluster;
}

function gracesOf(cluster: CoreCluster): number[] {
  return cluster.ids.map((id) => cluster.core(id).graceTicks);
}

/** Loses all messages from and to `id` for some ticks, then lets it be heard again. */
function silence(cluster: CoreCluster, id: string, ticks: number): void {
  cluster.isolate(id);
  cluster.tick(ticks);
  cluster.isolate();
  cluster.tick(2);
}

function stall(core: RaftCore, ticks: number): void {
  core.step({ kind: "stalled", ticks });
}

describe("the grace period before the election timer", () => {
  it("is zero without delays", () => {
    const cluster = led();
    cluster.tick(100);
    assert.deepEqual(gracesOf(cluster), [0, 0, 0]);
  });

  it("lets leader and followers outlast a long silence after a short one", () => {
    const cluster = led();
    const { term } = cluster.core("n1");
    silence(cluster, "n1", 7);
    silence(cluster, "n1", 30);
    silence(cluster, "n1", 80);
    assert.deepEqual([cluster.core("n1").role, cluster.core("n1").term], ["leader", term]);
  });

  it("makes one stalled follower refuse to depose the leader", () => {
    const cluster = led();
    stall(cluster.core("n2"), 20);
    for (let i = 0; i < 60; i++) {
      for (const id of ["n2", "n3"]) cluster.core(id).step({ kind: "tick" });
      cluster.settle();
    }
    assert.deepEqual([cluster.core("n2").leader, cluster.core("n3").role], ["n1", "preCandidate"]);
  });

  it("is bounded, and decays to zero", () => {
    const cluster = led();
    stall(cluster.core("n2"), 1e9);
    assert.deepEqual(gracesOf(cluster), [0, maxGraceTicks, 0]);
    cluster.tick(100 * maxGraceTicks);
    assert.deepEqual(gracesOf(cluster), [0, 0, 0]);
  });

  it("ends even if every tick is late", () => {
    const follower = led().core("n2");
    for (let i = 0; i < maxGraceTicks / 3 + 20; i++) {
      stall(follower, 50);
      follower.step({ kind: "tick" });
    }
    assert.equal(follower.role, "preCandidate");
  });

  it("does not grow with an outage or an election", () => {
    const cluster = led();
    silence(cluster, "n3", 2 * maxGraceTicks);
    silence(cluster, "n1", 60);
    assert.notEqual(cluster.core("n1").role, "leader");
    assert.deepEqual(gracesOf(cluster), [0, 0, 0]);
  });
});

describe("a leader that was stalled", () => {
  it("sends heartbeats at its next tick", () => {
    const cluster = led();
    const leader = cluster.core("n1");
    for (let i = 0; i < 4; i++) {
      stall(leader, 3);
      leader.step({ kind: "tick" });
      assert.equal(leader.take().send.filter(({ kind }) => kind === "heartbeat").length, 2);
    }
  });
});
