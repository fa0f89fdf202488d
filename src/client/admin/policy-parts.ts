/** Partial updates of the policies that have several fields: quota, replication, owner and share. */
import type { PathPolicy, PolicyKey } from "../../rpc/protocol/path-policy.ts";
import type { PinnedLinks } from "./link-pins.ts";
import type { PathPolicies } from "./path-policies.ts";

/** A partial update: `none` clears a field, and an absent field stays unchanged. */
type PartsOf<T> = { readonly [K in keyof T]?: Exclude<T[K], undefined> | "none" | undefined };

export interface PolicyParts {
  readonly quota?: PartsOf<NonNullable<PathPolicy["quota"]>> | undefined;
  readonly replication?: PartsOf<NonNullable<PathPolicy["replication"]>> | undefined;
  readonly owner?: PartsOf<NonNullable<PathPolicy["owner"]>> | undefined;
  readonly cacheShare?: PartsOf<NonNullable<PathPolicy["cacheShare"]>> | undefined;
}

/** Returns whether any field is defined. */
export function hasAnyField(parts: Readonly<Record<string, unknown>> | undefined): boolean {
  return parts !== undefined && Object.values(parts).some((part) => part !== undefined);
}

/** Merges updates into a path's own policy. Returns the values to set and the keys to clear. */
export function merged(
  own: PathPolicy,
  { quota, replication, owner, cacheShare }: PolicyParts,
): { readonly values: Partial<PathPolicy>; readonly gone: readonly PolicyKey[] } {
  const values: { -readonly [K in PolicyKey]?: PathPolicy[K] } = {};
  const gone: PolicyKey[] = [];
  if (hasAnyField(quota)) {
    const { bytes, inodes } = { ...own.quota, ...givenFields(quota) };
    if (bytes === undefined && inodes === undefined) gone.push("quota");
    else values.quota = { bytes, inodes };
  }
  if (hasAnyField(replication)) {
    const { min = 0, max } = { ...own.replication, ...givenFields(replication) };
    if (min === 0 && max === undefined) gone.push("replication");
    else values.replication = { min, max };
  }
  if (hasAnyField(owner)) {
    const { uid, gid, mode, umask } = { ...own.owner, ...givenFields(owner) };
    if ([uid, gid, mode, umask].every((part) => part === undefined)) gone.push("owner");
    else values.owner = { uid, gid, mode, umask };
  }
  if (hasAnyField(cacheShare)) {
    const { minBytes, maxBytes } = { ...own.cacheShare, ...givenFields(cacheShare) };
    if (minBytes === undefined && maxBytes === undefined) gone.push("cacheShare");
    else values.cacheShare = { minBytes, maxBytes };
  }
  return { values, gone };
}

/** Returns the given fields, with `none` converted to undefined. */
function givenFields<T extends object>(
  parts: T | undefined,
): { [K in keyof T]: Exclude<T[K], "none"> } {
  const entries = Object.entries(parts ?? {}).filter(([, part]) => part !== undefined);
  return Object.fromEntries(
    entries.map(([name, part]: [string, unknown]) => [name, part === "none" ? undefined : part]),
  ) as { [K in keyof T]: Exclude<T[K], "none"> };
}

/**
 * Replaces the policy values in `whole`, updates the individual fields in `parts` and clears the
 * keys in `removed`. Returns the same as `PathPolicies.set`.
 */
export async function setPolicy(
  { policies }: { readonly policies: PathPolicies },
  path: string,
  whole: Partial<PathPolicy>,
  parts: PolicyParts,
  removed: readonly PolicyKey[] = [],
): Promise<PinnedLinks | undefined> {
  const { values, gone } = merged((await policies.get(path)).own, parts);
  const updates = { ...whole, ...values };
  const cleared = [...gone, ...removed];
  const sets = hasAnyField(updates) || cleared.length === 0;
  const links = sets ? await policies.set(path, updates) : undefined;
  if (cleared.length > 0) await policies.clear(path, cleared);
  return links;
}
