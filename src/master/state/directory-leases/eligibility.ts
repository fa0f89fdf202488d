/** Decides which directory lease a session can be granted. */
import { type InodeId, rootInodeId } from "../../../lib/ids.ts";
import { maxKeyBytes } from "../../../lib/s3-limits.ts";
import { permission } from "../../../rpc/inode-rules/access.ts";
import { type LeaseMode, maxLeasesPerSession } from "../../../rpc/protocol/directory-leases.ts";
import { maxNameBytes } from "../../../rpc/protocol/namespace.ts";
import type { PointReader } from "../../metastore/types.ts";
import { mayTraverse } from "../access/visibility.ts";
import type { Context } from "../core/context.ts";
import { defaultAclBit } from "../core/model.ts";
import { inodeOf, isReachable, may, mountOf, sessionOf } from "../core/queries.ts";
import { dataSetOf } from "../mounts/data-sets.ts";
import { isMarkedImmutable } from "../policies/immutable.ts";
import { defaultsBelow } from "../policies/path-policies.ts";
import { tightestQuotas } from "../quotas/quotas.ts";
import { keyBytesOf } from "../writeback/ufs-limits.ts";
import { contendedClasses } from "./claims.ts";
import { holdingsOf, isInClass, leasesOn, leaseSummaryOf } from "./table.ts";
import { hasReservedEntries } from "../writeback/reserved-entries.ts";

/**
 * Cluster-wide limits on directory leases and on the sessions that hold them. They bound the cost
 * of finding all leases in a subtree.
 */
const maxLeases = 65_536;
const maxHolders = 1024;

export type Applicant = Pick<Context, "session" | "caller" | "isUntrusted" | "clusterTimeMs">;

const longestName = "x".repeat(maxNameBytes);

/**
 * Returns how many more leases a session may take. Half of the cluster-wide limits is reserved for
 * trusted clients, so that ordinary users cannot use them up.
 */
export function leasesLeft(reader: PointReader, { session, isUntrusted }: Applicant): number {
  const share = isUntrusted === true ? 0.5 : 1;
  const { sessions, count } = leaseSummaryOf(reader);
  const held = holdingsOf(reader, session).all.length;
  if (held === 0 && sessions.length >= maxHolders * share) return 0;
  return Math.min(maxLeasesPerSession - held, maxLeases * share - count);
}

/**
 * Returns the lease mode that the session can get on a directory, or undefined for none. Never
 * downgrades its existing exclusive lease. The caller must also check `leasesLeft`.
 */
export function grantableMode(
  reader: PointReader,
  applicant: Applicant,
  id: InodeId,
  wanted: LeaseMode,
): LeaseMode | undefined {
  const { session, caller, isUntrusted = false, clusterTimeMs } = applicant;
  const directory = inodeOf(reader, id);
  if (directory?.kind !== "directory") return undefined;
  const dataSet = dataSetOf(reader, directory);
  if (dataSet === undefined ? !directory.loaded : dataSet !== id) return undefined;
  if (directory.attributesPending === true || !isReachable(reader, id)) return undefined;
  if (sessionOf(reader, session)?.closing !== false) return undefined;
  // The lease of a data set reveals nothing, since each read under it is checked by itself.
  const needed = dataSet === undefined ? permission.read | permission.execute : permission.execute;
  if (!may(reader, caller, directory, needed)) return undefined;
  if (isUntrusted && caller !== undefined && !mayTraverse(reader, caller, id)) return undefined;

  const leases = leasesOn(reader, id);
  const others = leases.filter((lease) => lease.session !== session);
  if (leases.some(({ recall }) => recall !== undefined)) return undefined;
  if (others.some(({ isExclusive }) => isExclusive)) return undefined;
  const contended = contendedClasses(reader, id, clusterTimeMs);
  if (contended.some((which) => isInClass({ isExclusive: false, isUntrusted }, which)))
    return undefined;
  if (leases[0]?.isExclusive === true) return "exclusive";
  if (wanted === "shared" || others.length > 0 || contended.includes("exclusive")) return "shared";
  const mayCreate = may(reader, caller, directory, permission.write);
  return mayCreate && allowsLocalCreates(reader, id) ? "exclusive" : "shared";
}

/**
 * Returns whether a client may create files in this directory without asking the masters first. It
 * may not if a quota, default ACL, policy or the like could affect the result.
 */
export function allowsLocalCreates(reader: PointReader, id: InodeId): boolean {
  const directory = inodeOf(reader, id);
  // Never lease the root exclusively. Every client reads it to check that its change feed is up to
  // date, and that read must not wait for a lease recall.
  if (directory === undefined || id === rootInodeId) return false;
  if (hasReservedEntries(reader, id)) return false;
  const mount = mountOf(reader, directory.mountId);
  if (mount?.readOnly !== false || mount.layers !== undefined) return false;
  if (((directory.acl ?? 0) & defaultAclBit) !== 0 || isMarkedImmutable(reader, directory))
    return false;
  const { bytes, inodes } = tightestQuotas(reader, id);
  const { writeType, owner } = defaultsBelow(reader, id);
  if ((bytes ?? inodes ?? writeType ?? owner) !== undefined) return false;
  return (keyBytesOf(reader, mount.id, { parent: id, name: longestName }) ?? 0) < maxKeyBytes;
}
