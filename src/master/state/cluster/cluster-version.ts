/**
 * The cluster version: the format that all masters and workers use. A command whose effect differs
 * between formats chooses by `Context.clusterVersion`, so that all builds reach the same state.
 *
 * Invariants
 * 1. The cluster version never decreases.
 * 2. Every live worker supports it.
 * 3. A master applies no command at a cluster version that its build does not support.
 */
import {
  type Build,
  formatVersion,
  incompatibility,
  isWellFormed,
  oldestFormatVersion,
  type Participant,
} from "../../../lib/codec/format-version.ts";
import { WeirError } from "../../../lib/errors.ts";
import type { CommandOf } from "../../../rpc/protocol/commands.ts";
import { type Context, refuse } from "../context/context.ts";
import { clusterKey } from "../core/keys.ts";
import { cluster } from "../core/model.ts";
import { clusterOf, workersOf } from "../core/queries.ts";

/** Stops a master that would otherwise diverge from the others. It is not a refusal. */
export class UnsupportedVersion extends WeirError {
  readonly version: number;

  constructor(version: number) {
    super("NotSupported", `Cannot apply commands at cluster version ${version}`);
    this.version = version;
  }
}

/** @throws UnsupportedVersion unless this build knows the effects of commands at `version` */
export function requireKnownEffects(version: number): void {
  if (version < oldestFormatVersion || version > formatVersion) {
    throw new UnsupportedVersion(version);
  }
}

/**
 * Finalizes an upgrade. Idempotent. The leader has checked the masters. Workers are checked here,
 * because one may have gone back to an older release since.
 */
export function raiseClusterVersion(
  { state, clusterVersion }: Context,
  { version }: CommandOf<"raiseClusterVersion">,
): void {
  if (version < clusterVersion) {
    refuse("InvalidArgument", `the cluster is at version ${clusterVersion}, and cannot go back`);
  }
  for (const { id, state: liveness, build } of workersOf(state)) {
    if (liveness === "live" && build && incompatibility(build, "worker", version) !== undefined) {
      refuse("Busy", `worker ${id} runs release ${build.release}`);
    }
  }
  requireKnownEffects(version);
  state.write(cluster, clusterKey, { ...clusterOf(state)!, version });
}

/** Refuses a worker or a client that cannot work with this cluster. */
export function requireCompatible(
  { clusterVersion }: Context,
  build: Build | undefined,
  kind: Exclude<Participant, "master">,
): void {
  if (build === undefined) return;
  if (!isWellFormed(build)) refuse("InvalidArgument", `the ${kind}'s release is malformed`);
  const reason = incompatibility(build, kind, clusterVersion);
  // A worker exits on `ConfigInvalid`, and retries after any other error.
  const code = kind === "worker" ? "ConfigInvalid" : "NotSupported";
  if (reason !== undefined) refuse(code, `this ${kind} ${reason}`);
}
