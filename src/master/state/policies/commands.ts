/** Commands of policies on paths. */
import type { CommandResult } from "../../../rpc/protocol/command-result.ts";
import type { Command } from "../../../rpc/protocol/commands.ts";
import {
  noPolicy,
  type PathPolicy,
  pathPolicy,
  type PolicyKey,
  policyKeys,
} from "../../../rpc/protocol/path-policy.ts";
import { type Context, countPolicy, needInode, patchPolicies, refuse } from "../core/context.ts";
import { policyRowKey } from "../core/keys.ts";
import { lifetimeIn } from "./lifetimes.ts";
import type { Inode } from "../core/model.ts";
import { shown } from "../namespace/commands.ts";
import { bitsOf, ownPolicy } from "./path-policies.ts";
import { needOwner, needSuperuser } from "../access/permissions.ts";
import { noteIntervals } from "../mounts/sync-interval.ts";

type Of<K extends Command["kind"]> = Extract<Command, { kind: K }>;

/** What limits or takes from others than the owner of a directory; so does a time to live that deletes. */
const superuserKeys: ReadonlySet<PolicyKey> = new Set(["quota", "owner", "pin", "immutable"]);

/** Most copies that may be asked for, as of holders. */
export const maxReplicas = 8;

/** Replaces the values of the keys that `policy` has; others stay. Result: the status. */
export function setPathPolicy(context: Context, command: Of<"setPathPolicy">): CommandResult {
  const inode = needNamed(context, command.inode);
  const { policy: wanted } = command;
  if (wanted.ttl?.action === "delete") needSuperuser(context);
  if (wanted.ttl !== undefined) needNoPurge(context, inode);
  if (policyKeys.some((key) => superuserKeys.has(key) && wanted[key] !== undefined)) {
    needSuperuser(context);
  }
  const validationError = validationErrorOf(inode, command.policy);
  if (validationError !== undefined) refuse("InvalidArgument", validationError);
  const policy: Record<string, unknown> = { ...(ownPolicy(context.state, inode) ?? noPolicy) };
  for (const key of policyKeys) {
    if (command.policy[key] !== undefined) policy[key] = command.policy[key];
  }
  putPolicy(context, inode, policy as PathPolicy);
  return shown(context, inode.id);
}

/** Takes the named keys away, or all. Result: the status. */
export function clearPathPolicy(context: Context, command: Of<"clearPathPolicy">): CommandResult {
  const inode = needNamed(context, command.inode);
  const before = ownPolicy(context.state, inode);
  if (before === undefined) return shown(context, inode.id);
  const keys = command.keys.length === 0 ? policyKeys : command.keys;
  if (keys.some((key) => superuserKeys.has(key) && before[key] !== undefined)) {
    needSuperuser(context);
  }
  if (keys.includes("ttl") && before.ttl !== undefined) needNoPurge(context, inode);
  putPolicy(context, inode, {
    ...before,
    ...Object.fromEntries(keys.map((key) => [key, undefined])),
  });
  return shown(context, inode.id);
}

/** A time to live that deletes holds against who owns what is below, who could outdo it with a nearer one. */
function needNoPurge(context: Context, inode: Inode): void {
  if (context.caller === undefined) return;
  if (lifetimeIn(context.state, inode.id)?.ttl.action === "delete") needSuperuser(context);
}

function needNamed(context: Context, id: Inode["id"]): Inode {
  const inode = needInode(context, id);
  if (inode.nlink === 0) refuse("NotFound", `inode ${inode.id} was removed`);
  needOwner(context, inode);
  return inode;
}

function putPolicy(context: Context, inode: Inode, policy: PathPolicy): void {
  const before = ownPolicy(context.state, inode);
  const policies = bitsOf(policy);
  if (policies === undefined) context.state.delete(policyRowKey(inode.id));
  else context.state.write(pathPolicy, policyRowKey(inode.id), policy);
  patchPolicies(context, inode.id, policies);
  if (policy.syncIntervalMs !== undefined) noteIntervals(context);
  countPolicy(context, before, policies === undefined ? undefined : policy);
  context.notes.events.push({ kind: "policyChanged", inode: inode.id });
}

function validationErrorOf(inode: Inode, policy: PathPolicy): string | undefined {
  if (bitsOf(policy) === undefined) return "nothing is said, wanted at least one key";
  if (inode.kind !== "directory") {
    if (policy.quota !== undefined) return `a ${inode.kind} has no quota, wanted a directory`;
    if (policy.owner !== undefined)
      return `nothing is made below a ${inode.kind}, wanted a directory`;
  }
  const { replication, writeReplicas, syncIntervalMs, owner, ttl, quota } = policy;
  if (quota !== undefined && quota.bytes === undefined && quota.inodes === undefined) {
    return "the quota limits nothing, wanted bytes or inodes";
  }
  if (replication !== undefined) {
    const { min, max } = replication;
    if (min > maxReplicas) return `${min} copies are asked for, wanted at most ${maxReplicas}`;
    if (max === 0) return "at most 0 copies are asked for, wanted at least 1";
    if (max !== undefined && max < min) {
      return `at most ${max} copies are asked for, and at least ${min}`;
    }
  }
  if (writeReplicas !== undefined && (writeReplicas === 0 || writeReplicas > maxReplicas)) {
    return `${writeReplicas} holders, wanted 1 to ${maxReplicas}`;
  }
  if (policy.immutable === false) return "immutable is false, wanted true; clear the key instead";
  if (ttl?.seconds === 0) return "files would end as they are made, wanted a second or more";
  if (syncIntervalMs !== undefined && syncIntervalMs < -1) {
    return `an interval of ${syncIntervalMs} ms, wanted 0 or more, or -1 for never`;
  }
  if ((owner?.mode ?? 0) > 0o7777 || (owner?.umask ?? 0) > 0o777) {
    return "the mode has bits that no mode has, wanted up to 7777, and 777 for a mask";
  }
  return undefined;
}
