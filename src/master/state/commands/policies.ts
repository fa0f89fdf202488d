/** Commands that set and clear path policies. */
import { compileGlob } from "../../../lib/glob.ts";
import type { CommandOf, StatusResult } from "../../../rpc/protocol/commands.ts";
import {
  noPolicy,
  type PathPolicy,
  type PolicyKey,
  policyKeys,
} from "../../../rpc/protocol/path-policy.ts";
import {
  type Context,
  refuse,
  requireInode,
  requireUnfrozen,
  requireWritableMount,
  requireValid,
} from "../context/context.ts";
import { lifetimeIn } from "../policies/lifetimes.ts";
import type { Inode } from "../core/model.ts";
import { statusResult } from "./namespace/entries.ts";
import { bitsOf, ownPolicy } from "../core/path-policies.ts";
import { requireOwner, requireSuperuser } from "../access/permissions.ts";
import { isSuperusers, permittedHolds, requireValidShare } from "../policies/cache-shares.ts";
import { putPolicy } from "../policies/policy-rows.ts";
import { maxTrashSeconds } from "../../../rpc/protocol/trash.ts";
import { isDataSetRoot } from "../core/queries.ts";
import { requireEffectivePolicy } from "../mounts/data-set-settings.ts";

/** Policy keys that only the superuser may set, because they affect other users. */
const superuserKeys: ReadonlySet<PolicyKey> = new Set([
  "quota",
  "owner",
  "immutable",
  "cacheShare",
]);

/** Maximum number of cache replicas or write replicas that may be requested. */
export const maxReplicas = 8;

/** Merges the given keys into the inode's policy and returns its status. */
export function setPathPolicy(context: Context, command: CommandOf<"setPathPolicy">): StatusResult {
  const inode = requireOwnedInode(context, command.inode);
  const { policy: requested } = command;
  if (requested.ttl?.action === "delete") requireSuperuser(context);
  if (requested.ttl !== undefined) requireTtlOverridable(context, inode);
  if (policyKeys.some((key) => superuserKeys.has(key) && requested[key] !== undefined)) {
    requireSuperuser(context);
  }
  const hasShares = context.clusterVersion >= 18;
  if (!hasShares && requested.pin !== undefined) requireSuperuser(context);
  requireValid(validationErrorOf(inode, command.policy));
  if (requested.ttl?.action === "delete") requireWritableMount(context, inode);
  if (isDataSetRoot(context.state, inode)) requireEffectivePolicy(requested);
  if (requested.cacheShare !== undefined) requireValidShare(context, inode, requested.cacheShare);
  const before = ownPolicy(context.state, inode) ?? noPolicy;
  const given = hasShares
    ? { ...requested, ...permittedHolds(context, inode, { before, requested }) }
    : requested;
  const policy: Record<string, unknown> = { ...before };
  for (const key of policyKeys) {
    if (given[key] !== undefined) policy[key] = given[key];
  }
  putPolicy(context, inode, policy as PathPolicy);
  return statusResult(context, inode.id);
}

/** Removes the given keys, or all keys if none is given. Returns the inode's status. */
export function clearPathPolicy(
  context: Context,
  command: CommandOf<"clearPathPolicy">,
): StatusResult {
  const inode = requireOwnedInode(context, command.inode);
  const before = ownPolicy(context.state, inode);
  if (before === undefined) return statusResult(context, inode.id);
  const keys = command.keys.length === 0 ? policyKeys : command.keys;
  if (keys.some((key) => superuserKeys.has(key) && before[key] !== undefined)) {
    requireSuperuser(context);
  }
  if (keys.includes("pin") && isSuperusers(before.pin)) requireSuperuser(context);
  if (keys.includes("ttl") && before.ttl !== undefined) requireTtlOverridable(context, inode);
  putPolicy(context, inode, {
    ...before,
    ...Object.fromEntries(keys.map((key) => [key, undefined])),
  });
  return statusResult(context, inode.id);
}

/**
 * Requires the superuser if a TTL with the action `delete` applies to the inode. Otherwise a file's
 * owner could escape the deletion by changing the TTL.
 */
function requireTtlOverridable(context: Context, inode: Inode): void {
  if (context.caller === "superuser") return;
  if (lifetimeIn(context.state, inode.id)?.ttl.action === "delete") requireSuperuser(context);
}

function requireOwnedInode(context: Context, id: Inode["id"]): Inode {
  const inode = requireInode(context, id);
  if (inode.nlink === 0) refuse("NotFound", `inode ${inode.id} was removed`);
  requireOwner(context, inode);
  requireUnfrozen(context, inode);
  return inode;
}

/** Each upload's name is compared with all of them. */
const maxCommitMarkers = 16;

function isNameGlob(pattern: string): boolean {
  try {
    compileGlob(pattern);
    return /^[^/]{1,255}$/.test(pattern);
  } catch {
    return false;
  }
}

function validationErrorOf(inode: Inode, policy: PathPolicy): string | undefined {
  if (bitsOf(policy) === undefined) return "the policy is empty, expected at least one key";
  if (inode.kind !== "directory") {
    if (policy.commitMarkers !== undefined)
      return `a ${inode.kind} has no commit markers, expected a directory`;
    if (policy.quota !== undefined) return `a ${inode.kind} has no quota, expected a directory`;
    if (policy.owner !== undefined)
      return `a ${inode.kind} cannot have an owner policy, expected a directory`;
  }
  const { replication, writeReplicas, syncIntervalMs, owner, ttl, quota } = policy;
  if (quota !== undefined && quota.bytes === undefined && quota.inodes === undefined) {
    return "the quota is empty, expected a limit on bytes or inodes";
  }
  if (replication !== undefined) {
    const { min, max } = replication;
    if (min > maxReplicas) return `${min} replicas requested, expected at most ${maxReplicas}`;
    if (max === 0) return "the maximum number of replicas is 0, expected at least 1";
    if (max !== undefined && max < min) {
      return `the maximum of ${max} replicas is below the minimum of ${min}`;
    }
  }
  if (writeReplicas !== undefined && (writeReplicas === 0 || writeReplicas > maxReplicas)) {
    return `${writeReplicas} write replicas, expected 1 to ${maxReplicas}`;
  }
  if (policy.immutable === false) return "immutable is false, expected true; clear the key instead";
  if ((policy.trashSeconds ?? 0) > maxTrashSeconds)
    return "the trash keeps files for at most 3650d";
  const { commitMarkers = [] } = policy;
  if (commitMarkers.length > maxCommitMarkers)
    return `${commitMarkers.length} commit markers, expected at most ${maxCommitMarkers}`;
  const invalid = commitMarkers.find((each) => !isNameGlob(each));
  if (invalid !== undefined)
    return `"${invalid}" is no commit marker, expected a file name or a glob, without a slash`;
  if (ttl?.seconds === 0) return "the TTL must be at least 1 second";
  if (syncIntervalMs !== undefined && syncIntervalMs < -1) {
    return `an interval of ${syncIntervalMs} ms, expected 0 or more, or -1 for never`;
  }
  if ((owner?.mode ?? 0) > 0o7777 || (owner?.umask ?? 0) > 0o777) {
    return "the mode must be at most 7777 and the umask at most 777";
  }
  return undefined;
}
