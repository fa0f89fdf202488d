/**
 * The operator's decisions about the cluster version, as pure functions of the observed state.
 *
 * 1. The version rises only to `spec.clusterVersion`, because that cannot be undone.
 * 2. It rises only while all pods are up to date and healthy. A rollout may be on its way back to
 *    the previous release.
 */
import { type Build, incompatibility } from "../../../lib/codec/format-version.ts";
import { WeirError } from "../../../lib/errors.ts";
import { type ClusterState, planRollout, unhealthyReason } from "./plan.ts";

type WaitReason =
  "Upgrading" | "UnsupportedVersion" | "Blocked" | "OperatorTooOld" | "ReadyToFinalize";

export type FinalizationStep =
  | { readonly kind: "unknown" }
  | { readonly kind: "done" | "finalize"; readonly version: number }
  | { readonly kind: "wait"; readonly reason: WaitReason; readonly message: string };

/**
 * Refuses a spec from before a finalized upgrade. Its image is probably too old as well, so no part
 * of it may be applied.
 * @throws WeirError `ConfigInvalid`
 */
export function checkClusterVersion({
  wanted,
  current,
}: Record<"wanted" | "current", number | undefined>): void {
  if (wanted === undefined || current === undefined || wanted >= current) return;
  throw new WeirError(
    "ConfigInvalid",
    `Cannot use clusterVersion ${wanted}: the cluster is at version ${current}, and finalizing ` +
      `cannot be undone. Hint: set it to ${current}, with an image that supports that version`,
  );
}

/** Returns the next step towards the servers' newest format. `wanted` is the spec's version. */
export function planFinalization(
  state: ClusterState,
  wanted: number | undefined,
  operator: Build,
): FinalizationStep {
  if (state.weir === undefined) return { kind: "unknown" };
  const { clusterVersion, targetVersion: version, blockers } = state.weir.upgrade;
  const wait = (reason: WaitReason, message: string) =>
    ({ kind: "wait", reason, message }) as const;
  const isAsked = wanted !== undefined && wanted > clusterVersion;
  if (!isAsked && version === clusterVersion) return { kind: "done", version };
  if (planRollout(state).kind !== "done" || unhealthyReason(state) !== undefined) {
    return wait("Upgrading", "Waiting until all pods are up to date and healthy");
  }
  if (isAsked && wanted !== version) {
    const reason = `the servers' newest version is ${version}. Hint: change it, or the image`;
    return wait("UnsupportedVersion", `Cannot use clusterVersion ${wanted}: ${reason}`);
  }
  const operation = `Cannot finalize version ${version}`;
  if (blockers.length > 0) return wait("Blocked", `${operation}: ${blockers.join("; ")}`);
  // The leader does not count the operator among the clients, since it rarely has a session.
  // An operator that is too new may finalize, because that brings the cluster closer to it.
  if (version > operator.newestFormat && incompatibility(operator, "client", version)) {
    const reason = `the operator runs release ${operator.release}. Hint: upgrade it first`;
    return wait("OperatorTooOld", `${operation}: ${reason}`);
  }
  if (isAsked) return { kind: "finalize", version };
  const hint = `To turn it on, which cannot be undone, set spec.clusterVersion to ${version}`;
  return wait("ReadyToFinalize", `All servers support version ${version}. ${hint}`);
}
