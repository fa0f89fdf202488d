/**
 * Refuses the mount options and path policies that would have no effect on a data set. A converted mount
 * keeps those that it had, and they apply again if it becomes an ordinary one.
 */
import { idOf } from "../../../lib/default-rights.ts";
import type { MountId } from "../../../lib/ids.ts";
import { syncIntervalOption } from "../../../rpc/protocol/types/mounts.ts";
import { type PathPolicy, type PolicyKey, policyKeys } from "../../../rpc/protocol/path-policy.ts";
import { type Context, refuse } from "../context/context.ts";
import { inodeOf, mountOf } from "../core/queries.ts";
import type { UfsSpec } from "./layers.ts";
import { syncIntervalOfMount } from "./sync-interval.ts";

/** The one sync interval that is true of a data set. */
const never = -1;
const noSyncInterval = "a data set has no sync interval, and changes only by weir fs sync";
const noWrites = "a data set is never written, so a quota or a policy for writes has no effect";

/** Why each policy is refused, if it is. */
const policyRefusals: Readonly<Record<PolicyKey, string | undefined>> = {
  pin: undefined,
  replication: undefined,
  readType: undefined,
  immutable: undefined,
  cacheShare: undefined,
  ttl: "the files of a data set have no TTL; evict them with weir fs free",
  syncIntervalMs: noSyncInterval,
  quota: noWrites,
  owner: noWrites,
  writeType: noWrites,
  writeReplicas: noWrites,
  strictWriteReplicas: noWrites,
  trashSeconds: noWrites,
  commitMarkers: noWrites,
};

/** Call before a policy is set on the root of a data set. */
export function requireEffectivePolicy(policy: PathPolicy): void {
  for (const key of policyKeys) {
    if (policy[key] === undefined || (key === "syncIntervalMs" && policy[key] === never)) continue;
    const reason = policyRefusals[key];
    if (reason !== undefined) refuse("InvalidArgument", reason);
  }
}

/** Call once a data set and its root have got new settings in place of those of `before`. */
export function requireEffectiveOptions(
  { state }: Context,
  id: MountId,
  before: UfsSpec | undefined,
): void {
  const mount = mountOf(state, id)!;
  const root = inodeOf(state, mount.root)!;
  for (const [name, value] of newOptionsOf(mount, before)) {
    if (name === syncIntervalOption && syncIntervalOfMount(mount) !== never)
      refuse("InvalidArgument", noSyncInterval);
    // These would seem to protect files that sharing opens to all.
    if (name === "fileMode" || name === "directoryMode") {
      const hint =
        "to admit only a group, mount it below a directory that only this group may enter";
      refuse("InvalidArgument", `a data set is private or shared, and has no ${name}; ${hint}`);
    }
    if ((name === "uid" || name === "gid") && root[name] !== idOf(value)) {
      const reason = `all files of a data set have the ${name} of its root, which stays ${root[name]}`;
      const hint = mount.sharedMode === undefined ? "" : "; omit it, or mount with --shared";
      refuse("InvalidArgument", `the option ${name} would have no effect: ${reason}${hint}`);
    }
  }
}

/** Returns the options of a mount and of its layers that were added or changed. */
function newOptionsOf(spec: UfsSpec, before: UfsSpec | undefined): [string, string][] {
  const pairs = [
    { now: spec, old: before },
    ...(spec.layers ?? []).map((now) => ({
      now,
      old: before?.layers?.find(({ name }) => name === now.name),
    })),
  ];
  return pairs.flatMap(({ now, old }) =>
    Object.entries(now.options).filter(([name, value]) => value !== old?.options[name]),
  );
}
