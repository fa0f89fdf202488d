/** The changes that the operator makes to a running cluster. Each is safe to repeat. */
import { hasCode } from "../../../lib/errors.ts";
import { thisBuild } from "../../../lib/package.ts";
import { masterApi } from "../../../rpc/protocol/master-api.ts";
import { hasStatus } from "../../client.ts";
import { type Admin, withAdmin } from "../admin.ts";
import { planFinalization } from "./finalization.ts";
import { type ClusterState, planRollout, type Scaling, workloadOf } from "./plan.ts";
import type { Activity, ClusterPass } from "./status.ts";

const changeLimits = { deadlineMs: 20_000, idempotent: false };

export function asAdmin<T>(pass: ClusterPass, use: (admin: Admin) => Promise<T>): Promise<T> {
  return withAdmin(pass.context, pass.resource.metadata, use);
}

/**
 * Adds running masters that the leader does not hear from to the Raft cluster, such as new ones and
 * those that lost their volume. This is safe for a master that still has its data: the leader
 * checks its identity and changes nothing. Failures are returned, not thrown, so that the pass can
 * still apply a spec that corrects them.
 */
export async function admitMasters(
  pass: ClusterPass,
  state: ClusterState,
): Promise<Activity | undefined> {
  if (state.weir === undefined) return undefined;
  let failure: Activity | undefined;
  for (const { name, isRunning, isTerminating } of workloadOf(state, "master")?.pods ?? []) {
    const member = state.weir.members.find((each) => each.name === name);
    if (!isRunning || isTerminating || member?.isActive === true) continue;
    await asAdmin(pass, async ({ client: { masters }, config }) => {
      const listed = config.masters.find((each) => each.name === name);
      if (listed === undefined) return;
      const address = {
        name,
        host: listed.host,
        raftPort: listed.raftPort,
        rpcPort: listed.rpcPort,
      };
      if (member === undefined) {
        await masters.call(masterApi.addMember, { ...address, promote: true }, changeLimits);
        await pass.event("Normal", "MasterAdded", `Added ${name} to the cluster`);
        return;
      }
      const { nodeId } = await masters.call(masterApi.replaceMember, address, changeLimits);
      if (nodeId === member.nodeId) return;
      await pass.event("Warning", "MasterReplaced", `Replaced ${name}, which had lost its data`);
    }).catch((thrown: unknown) => {
      // A master that is still starting does not answer.
      if (hasCode(thrown, "Unavailable", "DeadlineExceeded", "Busy")) return;
      failure = { reason: "MasterRefused", message: (thrown as Error).message };
    });
  }
  return failure;
}

/**
 * Drains the workers that a scale-down removes, and forgets them once they have stopped. Cancels
 * the drain of a worker that the spec includes again.
 */
export async function drainWorkers(
  pass: ClusterPass,
  { weir }: ClusterState,
  { leaving, gone }: Scaling,
): Promise<Activity | undefined> {
  const recorded = pass.status.draining ?? [];
  if (weir === undefined || recorded.length + leaving.length === 0) return undefined;
  const reason = "ScalingDown";
  return await asAdmin(pass, async ({ client: { replicas } }) => {
    for (const worker of weir.workers) {
      if (!recorded.includes(worker.id) || leaving.includes(worker)) continue;
      await replicas.drain(worker.id, { end: true });
      await pass.event("Normal", "DrainCancelled", `Returned ${worker.pod} to service`);
    }
    pass.status.draining = leaving
      .filter(({ id, isDraining }) => !isDraining || recorded.includes(id))
      .map(({ id }) => id);
    await pass.save();
    if (leaving.length === 0) return undefined;
    if (!weir.workers.some((it) => it.isLive && !it.isDraining && !leaving.includes(it))) {
      return { reason, message: "None of the remaining workers can take over data" };
    }
    for (const { id, pod } of leaving.filter(({ isDraining }) => !isDraining)) {
      await replicas.drain(id);
      await pass.event("Normal", "Draining", `Moving unpersisted data off ${pod}`);
    }
    for (const { id, pod } of gone) {
      await replicas.forget(id);
      await pass.event("Normal", "WorkerRemoved", `Removed ${pod}; its volumes can be deleted`);
    }
    const progress = leaving.map(({ id, pod, isLive, unpersisted }) => {
      const name = `Worker ${id} (${pod}${isLive ? "" : ", down"})`;
      return `${name} ${unpersisted ? `holds ${unpersisted.bytes} unpersisted bytes` : "is draining"}`;
    });
    return { reason, message: progress.join(". ") };
  });
}

/** Takes the next step of a rolling upgrade, if there is one. */
export async function rollOut(
  pass: ClusterPass,
  state: ClusterState,
): Promise<Activity | undefined> {
  const step = planRollout(state);
  const reason = state.hasFormed ? "Upgrading" : "Waiting";
  if (step.kind === "done") return undefined;
  if (step.kind === "wait") return { reason, message: step.reason };
  const { name, uid } = step.pod;
  if (step.kind === "transferLeadership") {
    const message = `Moving the leadership away from ${name}`;
    await pass.event("Normal", "TransferringLeadership", message);
    await asAdmin(pass, ({ client }) =>
      client.masters.call(masterApi.transferLeadership, { to: undefined }, changeLimits),
    );
    return { reason, message };
  }
  const { namespace } = pass.resource.metadata;
  const message = `Replacing pod ${name}`;
  await pass.event("Normal", "ReplacingPod", message);
  await pass.context.kubernetes.core
    .deleteNamespacedPod({ namespace, name, body: { preconditions: { uid } } })
    .catch((thrown: unknown) => {
      if (!hasStatus(thrown, 404, 409)) throw thrown;
    });
  return { reason, message };
}

/**
 * Finalizes an upgrade if the spec asks for it, and records the condition `Finalized`. Returns why
 * the cluster is not at the spec's version, if it has one.
 */
export async function finalizeUpgrade(
  pass: ClusterPass,
  state: ClusterState,
): Promise<Activity | undefined> {
  const wanted = pass.resource.spec.clusterVersion;
  const step = planFinalization(state, wanted, thisBuild);
  if (step.kind === "unknown") return undefined;
  if (step.kind === "wait") {
    const { reason, message } = step;
    if (pass.condition("Finalized", false, reason, message) && reason !== "Upgrading") {
      await pass.event(reason === "ReadyToFinalize" ? "Normal" : "Warning", reason, message);
    }
    const isOwed = wanted !== undefined && wanted !== pass.status.clusterVersion;
    // During a rollout, the state of the pods says more.
    return isOwed && reason !== "Upgrading" ? step : undefined;
  }
  const { version } = step;
  if (step.kind === "finalize") {
    await asAdmin(pass, ({ client }) =>
      client.masters.call(masterApi.finalizeUpgrade, { version, force: false }, changeLimits),
    );
    pass.status.clusterVersion = version;
    await pass.event("Normal", "Finalized", `Raised the cluster version to ${version}`);
  }
  pass.condition("Finalized", true, "Finalized", `The cluster is at version ${version}`);
  return undefined;
}
