/**
 * Migration policies move or copy files between the layers of a union mount, on demand or on a
 * schedule. Each run is a tree operation on the policy's directory (tree-ops/progress.ts).
 *
 * Invariants
 * 1. `meta/dataPolicies` lists all policy ids in ascending order. Policy names are unique.
 * 2. A policy has at most one run in progress.
 */
import type { DataPolicyId, InodeId } from "../../../lib/ids.ts";
import type { CommandOf, ResultOf } from "../../../rpc/protocol/commands.ts";
import type { Migration } from "../../../rpc/protocol/types/tree-ops.ts";
import type { Timestamp } from "../../../rpc/protocol/namespace.ts";
import {
  allocateId,
  type Context,
  refuse,
  requireDirectory,
  requireValid,
} from "../context/context.ts";
import type { PointReader } from "../../metastore/types.ts";
import { dataPolicyIdsKey, dataPolicyKey } from "../core/keys.ts";
import type { Mount } from "../core/model.ts";
import { type DataPolicy, dataPolicy, dataPolicyIds } from "../core/records/tree-ops.ts";
import { dataPolicyOf, inodeOf, isReachable, mountOf, nextId } from "../core/queries.ts";
import { beginTreeOp, stopTreeOp } from "./progress.ts";

export const maxDataPolicies = 256;
const longestName = 64;
const directoryGone = "its directory is gone";
/** Minimum interval between scheduled runs. */
export const shortestEveryMs = 60_000;

/** Creates or replaces a migration policy and returns its id. */
export function setDataPolicy(
  context: Context,
  command: CommandOf<"setDataPolicy">,
): ResultOf<"setDataPolicy"> {
  const { name, inode, migration, everyMs } = command;
  if (!/^[A-Za-z0-9._-]+$/.test(name) || name.length > longestName) {
    const expected = `1 to ${longestName} letters, digits, dots, hyphens or underscores`;
    refuse(
      "InvalidArgument",
      `"${name.slice(0, longestName)}" is not a valid name, expected ${expected}`,
    );
  }
  if (everyMs !== undefined && everyMs < shortestEveryMs) {
    refuse(
      "InvalidArgument",
      `the interval is ${everyMs} ms, expected at least ${shortestEveryMs}`,
    );
  }
  if (migration.bytesPerSecond === 0) refuse("InvalidArgument", "the rate limit must be positive");
  const root = requireDirectory(context, inode);
  requireValid(validateMigrationLayers(mountOf(context.state, root.mountId), migration));
  const known = policyOfName(context, name);
  const ids = context.state.read(dataPolicyIds, dataPolicyIdsKey) ?? [];
  if (known === undefined && ids.length >= maxDataPolicies) {
    refuse("Busy", `the limit of ${ids.length} migration policies is reached`);
  }
  const id = known?.id ?? (allocateId(context, "DataPolicy") as DataPolicyId);
  if (known === undefined) {
    context.state.write(dataPolicyIds, dataPolicyIdsKey, [...ids, id]);
  }
  put(context, id, {
    name,
    root: root.id,
    migration,
    everyMs,
    nextRunAt: everyMs === undefined ? undefined : later(context.wallTime, everyMs),
    running: known?.policy.running,
    // Reset the copy progress, because the new rule may match files that the old one skipped.
    copiedUpTo: undefined,
    newInodesFrom: undefined,
    runs: known?.policy.runs ?? [],
  });
  return { policy: id };
}

function put(context: Context, id: DataPolicyId, value: DataPolicy): void {
  context.state.write(dataPolicy, dataPolicyKey(id), value);
}

function later(time: Timestamp, ms: number): Timestamp {
  return { sec: time.sec + Math.floor(ms / 1000), nsec: time.nsec };
}

function policyOfName(
  context: Context,
  name: string,
): { readonly id: DataPolicyId; readonly policy: DataPolicy } | undefined {
  for (const id of context.state.read(dataPolicyIds, dataPolicyIdsKey) ?? []) {
    const policy = dataPolicyOf(context.state, id)!;
    if (policy.name === name) return { id, policy };
  }
  return undefined;
}

function requirePolicy(context: Context, name: string) {
  const known = policyOfName(context, name);
  return (
    known ?? refuse("NotFound", `no migration policy is named "${name.slice(0, longestName)}"`)
  );
}

export function deleteDataPolicy(context: Context, command: CommandOf<"deleteDataPolicy">): void {
  const { id, policy } = requirePolicy(context, command.name);
  if (policy.running !== undefined) stopTreeOp(context, policy.running);
  context.state.delete(dataPolicyKey(id));
  const ids = context.state.read(dataPolicyIds, dataPolicyIdsKey)!;
  context.state.write(
    dataPolicyIds,
    dataPolicyIdsKey,
    ids.filter((each) => each !== id),
  );
}

/**
 * Starts a migration policy and returns the id of the background operation that executes it. A
 * dry run does not postpone the next scheduled run.
 */
export function runDataPolicy(
  context: Context,
  command: CommandOf<"runDataPolicy">,
): ResultOf<"runDataPolicy"> {
  const { isDryRun, bytesPerSecond } = command;
  if (bytesPerSecond === 0) refuse("InvalidArgument", "the rate limit must be positive");
  const { id, policy } = requirePolicy(context, command.name);
  if (policy.running !== undefined)
    refuse("Busy", `it is already running as operation ${policy.running}`);
  if (!isReachable(context.state, policy.root)) refuse("NotFound", directoryGone);
  requireValid(whyPolicyCannotRun(context.state, id));
  const migration = bytesPerSecond ? { ...policy.migration, bytesPerSecond } : policy.migration;
  const age = migration.olderThanMs;
  const before = age === undefined ? undefined : later(context.wallTime, -age);
  const work = {
    ...({ kind: "migrate", policy: id, migration, isDryRun } as const),
    ...(migration.keep
      ? { after: policy.copiedUpTo, newInodesFrom: policy.newInodesFrom }
      : { after: undefined }),
    before,
    nextMadeFrom: nextId(context.state, "Inode") as InodeId,
  };
  const treeOp = beginTreeOp(context, { root: policy.root, isTree: true, work });
  put(context, id, {
    ...policy,
    running: treeOp,
    nextRunAt:
      policy.everyMs === undefined || isDryRun
        ? policy.nextRunAt
        : later(context.wallTime, policy.everyMs),
  });
  return { treeOp };
}

/** Returns what has become of a policy's directory or layers, if that keeps it from running. */
export function whyPolicyCannotRun(reader: PointReader, id: DataPolicyId): string | undefined {
  const { root, migration } = dataPolicyOf(reader, id)!;
  if (!isReachable(reader, root)) return directoryGone;
  return validateMigrationLayers(mountOf(reader, inodeOf(reader, root)!.mountId), migration);
}

/** Returns an error message if the migration's source or target layer is invalid for the mount. */
function validateMigrationLayers(
  mount: Mount | undefined,
  { from, to, keep }: Migration,
): string | undefined {
  const layers = mount?.layers;
  if (mount === undefined || layers === undefined) {
    return "it is not on a union mount, expected a mount with layers";
  }
  const names = layers.map(({ name }) => name).join(", ");
  for (const layerName of [from, to]) {
    const layer = layers.find(({ name }) => name === layerName);
    if (layer === undefined)
      return `the mount has no layer "${layerName}", expected one of ${names}`;
    const isWritten = layerName === to || !keep;
    if (isWritten && (layer.readOnly || mount.readOnly)) return `layer "${layerName}" is read-only`;
  }
  return from === to ? `"${from}" is both the source and the target layer` : undefined;
}
