import assert from "node:assert/strict";
import {
  checkClusterVersion,
  planFinalization,
} from "../../../src/kubernetes/operator/cluster/finalization.ts";
import { checkRootClaim } from "../../../src/kubernetes/operator/cluster/objects.ts";
import {
  checkMasterCount,
  type ClusterState,
  planRollout,
  planScaling,
  type PodState,
  stuckMs,
  type WorkerState,
} from "../../../src/kubernetes/operator/cluster/plan.ts";
import { valuesOf } from "../../../src/kubernetes/operator/cluster/render.ts";
import type { WorkerId } from "../../../src/lib/ids.ts";
import type { UpgradeStatus } from "../../../src/rpc/protocol/upgrade.ts";

type Pods = Record<string, Partial<PodState> | "absent">;

interface Changes {
  pods?: Pods;
  leader?: string;
  learner?: string;
  lastWorker?: Partial<WorkerState>;
  versions?: Partial<UpgradeStatus>;
}

/** Returns a healthy cluster whose pods are all outdated. */
function cluster(changes: Changes): ClusterState {
  const { pods = {}, leader = "master-1", learner, lastWorker, versions } = changes;
  const running = {
    isTerminating: false,
    hasStarted: true,
    hasRestarted: false,
    isRunning: true,
    unreadyMs: undefined,
  };
  const sizes = Object.entries({ master: 3, worker: 2 });
  const workloads = sizes.map(([component, replicas]) => ({
    component,
    replicas,
    availableCount: replicas,
    isObserved: true,
    pods: Array.from({ length: replicas }, (_, i) => `${component}-${i}`).flatMap((name) => {
      const own = pods[name];
      return own === "absent" ? [] : { name, uid: name, isCurrent: false, ...running, ...own };
    }),
  }));
  const members = ["master-0", "master-1", "master-2"].map((name) => ({
    name,
    nodeId: name,
    isLeader: name === leader,
    isActive: true,
    role: name === learner ? ("learner" as const) : ("voter" as const),
  }));
  const workers = [{}, lastWorker].map((own, ordinal) => ({
    id: (ordinal + 1) as WorkerId,
    pod: `worker-${ordinal}`,
    ordinal,
    isLive: true,
    isDraining: false,
    ...own,
  }));
  const upgrade = {
    clusterVersion: 1,
    targetVersion: 1,
    servers: [],
    clients: [],
    blockers: [],
    ...versions,
  };
  return { workloads, weir: { clusterId: "id", members, workers, upgrade }, hasFormed: true };
}

const allCurrent: Pods = Object.fromEntries(
  ["master-0", "master-1", "master-2", "worker-0", "worker-1"].map((name) => [
    name,
    { isCurrent: true },
  ]),
);

function holding(blockFiles: number, soleReplicas: number, more = false) {
  return { unpersisted: { blockFiles, soleReplicas, more, bytes: blockFiles } };
}

function stepOf(state: ClusterState): string {
  const step = planRollout(state);
  return "pod" in step ? `${step.kind} ${step.pod.name}` : step.kind;
}

describe("The operator's rollout", () => {
  const pending = { hasStarted: false, isRunning: false, unreadyMs: 1 };
  const crashed = { isRunning: false, unreadyMs: stuckMs + 1 };

  it("replaces the leader last, after a transfer", () => {
    const pods: Pods = {};
    for (const name of ["worker-0", "worker-1", "master-0", "master-2"]) {
      assert.equal(stepOf(cluster({ pods })), `replace ${name}`);
      pods[name] = { isCurrent: true };
    }
    assert.equal(stepOf(cluster({ pods })), "transferLeadership master-1");
    assert.equal(stepOf(cluster({ pods, leader: "master-0" })), "replace master-1");
    pods["master-1"] = { isCurrent: true };
    assert.equal(stepOf(cluster({ pods })), "done");
  });

  it("stops no healthy pod while redundancy is reduced or unknown", () => {
    const healthy = cluster({});
    const states = [
      cluster({ pods: { "master-2": "absent" } }),
      cluster({ pods: { "worker-1": { unreadyMs: 0 } } }),
      cluster({ learner: "master-2" }),
      cluster({ lastWorker: { isLive: false } }),
      { ...healthy, weir: undefined },
      ...[{ availableCount: 1 }, { isObserved: false }].map((change) => ({
        ...healthy,
        workloads: healthy.workloads.map((each) => ({ ...each, ...change })),
      })),
    ];
    for (const state of states) assert.equal(stepOf(state), "wait");
  });

  it("repairs a failed upgrade even without a leader, but does not spread a broken template", () => {
    const broken = cluster({ pods: { "master-2": crashed } });
    assert.equal(stepOf({ ...broken, weir: undefined }), "replace master-2");
    const pods = { "master-0": { ...pending, isCurrent: true }, "master-2": crashed };
    assert.equal(stepOf(cluster({ pods })), "wait");
  });

  it("stops at the first worker that the cluster refuses, and replaces it once the image is corrected", () => {
    const refused = { ...crashed, hasRestarted: true, problem: "this worker runs release 0.1.0" };
    const lastWorker = { isLive: false, ...holding(1, 0) };
    // A pod in a crash loop is running now and then.
    for (const isRunning of [false, true]) {
      const pod = { ...refused, isRunning };
      const pods = { "worker-1": { ...pod, isCurrent: true } };
      assert.deepEqual(planRollout(cluster({ pods, lastWorker })), {
        kind: "wait",
        reason: `Pod worker-1 is not ready: ${refused.problem}`,
      });
      const corrected = cluster({ pods: { ...allCurrent, "worker-1": pod }, lastWorker });
      assert.equal(stepOf(corrected), "replace worker-1");
    }
  });

  it("keeps the pod of a crashed worker whose memory tier may have the only replica", () => {
    const state = (pod: Partial<PodState>, soleReplicas: number) =>
      cluster({
        pods: { "worker-1": pod },
        lastWorker: { isLive: false, ...holding(1, soleReplicas) },
      });
    assert.equal(stepOf(state(crashed, 1)), "wait");
    assert.equal(stepOf(state({ ...crashed, isRunning: true, hasRestarted: true }, 1)), "wait");
    assert.equal(stepOf({ ...state(crashed, 0), weir: undefined }), "wait");
    assert.equal(stepOf(state(crashed, 0)), "replace worker-1");
    assert.equal(stepOf(state(pending, 1)), "replace worker-1");
  });
});

describe("The operator's finalization", () => {
  const upgraded = { pods: allCurrent, versions: { targetVersion: 2 } };

  function outcome(changes: Changes, wanted: number | undefined, operatorFormat = 2): string {
    const operator = { release: "0.2.0", oldestFormat: 1, newestFormat: operatorFormat };
    const step = planFinalization(cluster(changes), wanted, operator);
    return step.kind === "wait" ? step.reason : step.kind;
  }

  it("happens only if the spec names the new version", () => {
    assert.equal(outcome(upgraded, undefined), "ReadyToFinalize");
    assert.equal(outcome(upgraded, 1), "ReadyToFinalize");
    assert.equal(outcome(upgraded, 2), "finalize");
    assert.equal(outcome(upgraded, 3), "UnsupportedVersion");
    assert.equal(outcome({ pods: allCurrent }, 2), "UnsupportedVersion");
    for (const wanted of [undefined, 1]) assert.equal(outcome({}, wanted), "done");
  });

  it("waits for the rollout, even one that goes back, and for healthy pods", () => {
    const unready = { ...allCurrent, "worker-1": { isCurrent: true, unreadyMs: 0 } };
    assert.equal(outcome({}, 2), "Upgrading");
    for (const pods of [{}, unready]) assert.equal(outcome({ ...upgraded, pods }, 2), "Upgrading");
  });

  it("locks out neither a client nor the operator", () => {
    const versions = { targetVersion: 2, blockers: ["a client would stop working"] };
    assert.equal(outcome({ pods: allCurrent, versions }, 2), "Blocked");
    assert.equal(outcome(upgraded, 2, 1), "finalize");
    assert.equal(outcome(upgraded, 2, 0), "OperatorTooOld");
  });

  it("cannot be undone by the spec", () => {
    assert.throws(() => checkClusterVersion({ wanted: 1, current: 2 }), { code: "ConfigInvalid" });
    for (const wanted of [undefined, 2, 3]) checkClusterVersion({ wanted, current: 2 });
    checkClusterVersion({ wanted: 1, current: undefined });
  });

  it("is hidden from the chart, which would reject the field", () => {
    assert.deepEqual(valuesOf({ clusterVersion: 2 }, {}), valuesOf({}, {}));
  });
});

describe("The operator's scaling", () => {
  const lost = { isLive: false, isDraining: true };

  it("keeps a worker until it is draining and its data is elsewhere", () => {
    const replicas = (lastWorker: Partial<WorkerState>) =>
      planScaling(cluster({ lastWorker }), 1).replicas;
    assert.equal(replicas(holding(0, 0)), 2);
    assert.equal(replicas({ isDraining: true, ...holding(1, 0) }), 2);
    assert.equal(replicas({ ...lost, ...holding(1, 1) }), 2);
    assert.equal(replicas({ ...lost, ...holding(1, 0, true) }), 2);
    assert.equal(replicas({ ...lost, ...holding(1, 0) }), 1);
    assert.equal(replicas({ isDraining: true, ...holding(0, 0) }), 1);
  });

  it("only grows while there is no leader", () => {
    const state = { ...cluster({}), weir: undefined };
    assert.equal(planScaling(state, 1).replicas, 2);
    assert.equal(planScaling(state, 5).replicas, 5);
  });

  it("forgets a worker only when its pod is gone and it has no sole replica", () => {
    const gone = (pods: Pods, soleReplicas: number) =>
      planScaling(cluster({ pods, lastWorker: { ...lost, ...holding(1, soleReplicas) } }), 1).gone;
    assert.equal(gone({}, 0).length, 0);
    assert.equal(gone({ "worker-1": "absent" }, 1).length, 0);
    assert.equal(gone({ "worker-1": "absent" }, 0).length, 1);
  });
});

describe("A change of a WeirCluster", () => {
  it("stops only masters that are no longer members", () => {
    const state = cluster({});
    checkMasterCount(state, 5);
    assert.throws(() => checkMasterCount(state, 1), /weir cluster remove master-1/);
    assert.throws(() => checkMasterCount({ ...state, weir: undefined }, 1), /reach a leader/);
    const members = state.weir!.members.slice(0, 1);
    checkMasterCount({ ...state, weir: { ...state.weir!, members } }, 1);
  });

  it("keeps the volume of the root UFS", () => {
    const workers = (claimName: string) => {
      const volumes = [{ name: "root", persistentVolumeClaim: { claimName } }];
      const template = { spec: { containers: [], volumes } };
      return { kind: "StatefulSet", metadata: { name: "weir-worker" }, spec: { template } };
    };
    checkRootClaim({ from: workers("a"), to: workers("a") });
    assert.throws(() => checkRootClaim({ from: workers("a"), to: workers("b") }), /claim "a"/);
  });
});
