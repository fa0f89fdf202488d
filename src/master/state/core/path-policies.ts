/**
 * Resolves inherited path policies. Each inode has flags for the keys that it sets, so a walk to
 * the root reads only the relevant policy rows.
 *
 * Invariant: an inode's `policies` flags match `policy/<id>`, and are absent if that row does not
 * exist.
 */
import type { InodeId } from "../../../lib/ids.ts";
import type { FileStatus } from "../../../rpc/protocol/namespace.ts";
import {
  type EffectivePolicy,
  noPolicy,
  type PathPolicy,
  pathPolicy,
  type PolicyKey,
  policyKeys,
  type PolicySources,
} from "../../../rpc/protocol/path-policy.ts";
import { noShare, type ShareId } from "../../../rpc/protocol/types/cache-shares.ts";
import type { PointReader } from "../../metastore/types.ts";
import { policyRowKey } from "./keys.ts";
import type { Inode, Tree } from "./model.ts";
import { ancestorsOf, primaryLinkOf, inodeOf, pathOf, statusOf, treeOf } from "./queries.ts";

export type Ttl = NonNullable<PathPolicy["ttl"]>;

/** Returns a policy key's flag in `Inode.policies`. */
export function bitOf(key: PolicyKey): number {
  return 2 ** policyKeys.indexOf(key);
}

/** Returns the flags of all keys in a policy, or undefined if it is empty. */
export function bitsOf(policy: PathPolicy): number | undefined {
  let bits = 0;
  for (const key of policyKeys) if (policy[key] !== undefined) bits += bitOf(key);
  return bits === 0 ? undefined : bits;
}

/**
 * Number of policies of each kind in the namespace. If a count is zero, callers need not search an
 * inode's ancestors for that kind.
 */
export type PolicyCounts = Readonly<Record<Exclude<keyof Tree, "shares">, number>>;

/** Returns one policy's contribution to the counts. */
export function countsOf(policy: PathPolicy | undefined): PolicyCounts {
  const one = (...keys: readonly PolicyKey[]) =>
    policy !== undefined && keys.some((key) => policy[key] !== undefined) ? 1 : 0;
  return {
    quotas: one("quota"),
    defaults: one("writeType", "owner"),
    transfers: one("readType", "writeReplicas", "replication", "strictWriteReplicas"),
    pins: one("pin"),
    ttls: one("ttl"),
    replications: one("replication"),
    immutables: one("immutable"),
    trashes: (policy?.trashSeconds ?? 0) > 0 ? 1 : 0,
    commitMarkers: one("commitMarkers"),
  };
}

/** Returns the policy set directly on the inode. */
export function ownPolicy(reader: PointReader, inode: Inode): PathPolicy | undefined {
  return inode.policies === undefined ? undefined : reader.read(pathPolicy, policyRowKey(inode.id));
}

/**
 * For each key, finds the policy that sets it on the inode itself or on its nearest ancestor. Skips those
 * that need a share of the cache and have none.
 */
export function nearest<K extends PolicyKey>(
  reader: PointReader,
  from: InodeId,
  keys: readonly K[],
): Map<K, { readonly policy: PathPolicy; readonly inode: InodeId }> {
  const found = new Map<K, { policy: PathPolicy; inode: InodeId }>();
  let wanted = 0;
  for (const key of keys) wanted += bitOf(key);
  for (let at: InodeId | undefined = from; at !== undefined && wanted !== 0;) {
    const inode = inodeOf(reader, at);
    if (inode === undefined) break;
    if (((inode.policies ?? 0) & wanted) !== 0) {
      const policy = ownPolicy(reader, inode)!;
      for (const key of keys) {
        if (policy[key] === undefined || found.has(key)) continue;
        if (needsShare(policy, key) && !isLimited(reader, at)) continue;
        found.set(key, { policy, inode: at });
        wanted -= bitOf(key);
      }
    }
    at = primaryLinkOf(reader, at)?.parent;
  }
  return found;
}

function needsShare({ pin, replication }: PathPolicy, key: PolicyKey): boolean {
  return (
    (key === "pin" ? pin : key === "replication" ? replication : undefined)?.needsShare === true
  );
}

/** Returns the directories that have a share of the cache. */
export function sharesIn(reader: PointReader): readonly InodeId[] {
  return treeOf(reader)?.shares ?? [];
}

/** Returns the nearest share of the cache at or above an inode. A hard link's is that of its primary link. */
export function shareOf(reader: PointReader, id: InodeId): ShareId {
  if (sharesIn(reader).length === 0) return noShare;
  const from = inodeOf(reader, id)?.unpublished?.parent ?? id;
  return nearest(reader, from, ["cacheShare"]).get("cacheShare")?.inode ?? noShare;
}

/** Returns whether a move between two directories leads into another share. A deletion does not. */
export function crossesShares(
  reader: PointReader,
  { from, to }: { readonly from: InodeId | undefined; readonly to: InodeId | undefined },
): boolean {
  return from !== undefined && to !== undefined && shareOf(reader, from) !== shareOf(reader, to);
}

/** Returns whether a share at or above an inode has a maximum. */
export function isLimited(reader: PointReader, id: InodeId): boolean {
  if (sharesIn(reader).length === 0) return false;
  for (const at of ancestorsOf(reader, id)) {
    const inode = inodeOf(reader, at);
    if (inode && ownPolicy(reader, inode)?.cacheShare?.maxBytes !== undefined) return true;
  }
  return false;
}

/** Returns the value of a policy key from the inode or its nearest ancestor that sets it. */
export function nearestValue<K extends PolicyKey>(
  reader: PointReader,
  from: InodeId,
  key: K,
): PathPolicy[K] {
  return nearest(reader, from, [key]).get(key)?.policy[key];
}

/** Returns the default write type and owner for new entries in a directory. */
export function defaultsBelow(
  reader: PointReader,
  directory: InodeId,
): Pick<PathPolicy, "writeType" | "owner"> {
  const found = nearest(reader, directory, ["writeType", "owner"]);
  return {
    writeType: found.get("writeType")?.policy.writeType,
    owner: found.get("owner")?.policy.owner,
  };
}

/**
 * Returns the file status to send to a writer, with the number of replicas that the path's policy
 * requires it to write.
 */
export function leasedStatusOf(reader: PointReader, inode: Inode): FileStatus {
  const status = statusOf(inode);
  if ((treeOf(reader)?.transfers ?? 0) === 0) return status;
  const from = (inode.unpublished && inodeOf(reader, inode.unpublished.parent)) ?? inode;
  const found = nearest(reader, from.id, ["writeReplicas", "replication", "strictWriteReplicas"]);
  const wanted = found.get("writeReplicas")?.policy.writeReplicas ?? 0;
  const min = found.get("replication")?.policy.replication?.min ?? 0;
  const writeReplicas = Math.max(wanted, min);
  const strictWriteReplicas = found.get("strictWriteReplicas")?.policy.strictWriteReplicas;
  return {
    ...status,
    ...(writeReplicas === 0 ? {} : { writeReplicas }),
    ...(strictWriteReplicas === undefined ? {} : { strictWriteReplicas }),
  };
}

/**
 * Returns whether a TTL set on directory `at` applies to its descendant `below`. A TTL that deletes
 * files does not cross mount points, so that it cannot wipe a UFS mounted under that directory.
 */
export function ttlAppliesTo({ action }: Ttl, at: Inode, below: Inode): boolean {
  return action !== "delete" || at.mountId === below.mountId;
}

/**
 * Returns an inode's effective policy, and the inode that each setting comes from. If several
 * ancestors set quotas or shares, only the nearest is included.
 */
export function effectiveOf(reader: PointReader, id: InodeId): EffectivePolicy {
  const found = nearest(reader, id, policyKeys);
  const [inode, ttlSource] = [inodeOf(reader, id), found.get("ttl")];
  const ttlOwner = ttlSource && inodeOf(reader, ttlSource.inode);
  if (inode && ttlOwner && !ttlAppliesTo(ttlSource.policy.ttl!, ttlOwner, inode))
    found.delete("ttl");
  const policy = Object.fromEntries(
    policyKeys.map((key) => [key, found.get(key)?.policy[key]]),
  ) as PathPolicy;
  const sources = policyKeys.flatMap((key) => {
    const source = found.get(key)?.inode;
    if (source === undefined) return [];
    return [{ key, inode: source, path: pathOf(reader, source) ?? "" }];
  });
  return { policy: { ...noPolicy, ...policy }, sources };
}

/** Returns the policies that `nearest` skips, because they need a share of the cache and have none. */
export function inactiveOf(reader: PointReader, id: InodeId): PolicySources {
  const found = new Map<PolicyKey, InodeId | undefined>();
  for (const at of ancestorsOf(reader, id)) {
    const inode = inodeOf(reader, at);
    const policy = inode && ownPolicy(reader, inode);
    for (const key of ["pin", "replication"] as const) {
      if (policy?.[key] === undefined || found.has(key)) continue;
      found.set(key, needsShare(policy, key) && !isLimited(reader, at) ? at : undefined);
    }
  }
  return [...found].flatMap(([key, inode]) =>
    inode === undefined ? [] : { key, inode, path: pathOf(reader, inode) ?? "" },
  );
}

/** Returns the quota that is set on the directory itself. */
export function quotaOf(reader: PointReader, directory: InodeId) {
  const node = inodeOf(reader, directory);
  return node && ownPolicy(reader, node)?.quota;
}
