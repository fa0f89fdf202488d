/** Decides which directory lease a session can be granted. */
import { type InodeId, rootInodeId } from "../../../lib/ids.ts";
import { maxKeyBytes } from "../../../lib/s3-limits.ts";
import { permission } from "../../../rpc/inode-rules/access.ts";
import { type LeaseMode, maxLeasesPerSession } from "../../../rpc/protocol/directory-leases.ts";
import { maxNameBytes, uidOf } from "../../../rpc/protocol/namespace.ts";
import type { PointReader } from "../../metastore/types.ts";
import { mayTraverse } from "../access/visibility.ts";
import type { Context } from "../context/context.ts";
import { defaultAclBit } from "../core/model.ts";
import { inodeOf, isReachable, may, mountOf, sessionOf } from "../core/queries.ts";
import { isMarkedImmutable } from "../context/immutable.ts";
import { defaultsBelow } from "../core/path-policies.ts";
import { tightestQuotas } from "../policies/quotas.ts";
import { keyBytesOf } from "../writeback/ufs-limits.ts";
import { contendedClasses } from "./bans.ts";
import {
  holdingsOf,
  holdingsOfUser,
  isInClass,
  leaseOf,
  leaseSummaryOf,
  userOfHolder,
} from "./table.ts";
import { countsOn } from "./tree.ts";
import { hasOtherWideHolders } from "./wide-leases.ts";
import { shareLeft } from "../../../lib/fair-share.ts";
import { hasReservedEntries } from "../writeback/reserved-entries.ts";

/** The cluster-wide limit on directory leases. It bounds the size of the metastore. */
const maxLeases = 2 ** 24;
/** The limit on the sessions that hold leases. It bounds the recalls for one directory. */
const maxHolders = 8192;
/** The limit on an ordinary user's exclusive leases. It bounds the rounds of downgrades in a tree. */
export const maxExclusivePerUser = 16_384;

export type Applicant = Pick<Context, "session" | "caller" | "isUntrusted" | "clusterTimeMs">;

const longestName = "x".repeat(maxNameBytes);

/**
 * Returns how many more leases a session may take. Half of the cluster-wide limits is reserved for
 * trusted clients, and an ordinary user gets a fair share of the other half.
 */
export function leasesLeft(reader: PointReader, applicant: Applicant): number {
  const uid = ordinaryUidOf(applicant);
  const left = (what: "count" | "sessions", limit: number) => {
    const used = leaseSummaryOf(reader)[what];
    if (uid === undefined) return limit - used;
    return shareLeft({ limit: limit / 2, used, own: holdingsOfUser(reader, uid)[what] });
  };
  const held = holdingsOf(reader, applicant.session).all;
  if (held === 0 && left("sessions", maxHolders) <= 0) return 0;
  return Math.min(maxLeasesPerSession - held, left("count", maxLeases));
}

export function ordinaryUidOf({ caller, isUntrusted }: Applicant): number | undefined {
  return isUntrusted === true ? (uidOf(caller) ?? 0) : undefined;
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
  isWide = false,
): LeaseMode | undefined {
  const { session, caller, isUntrusted = false, clusterTimeMs } = applicant;
  const directory = inodeOf(reader, id);
  if (directory?.kind !== "directory") return undefined;
  if (directory.attributesPending === true || !isReachable(reader, id)) return undefined;
  if (sessionOf(reader, session)?.closing !== false) return undefined;
  if (!may(reader, caller, directory, permission.read | permission.execute)) return undefined;
  if (isUntrusted && caller !== "superuser" && !mayTraverse(reader, caller, id)) return undefined;
  // A user recall would miss a session that was trusted when it took its first lease.
  const uid = ordinaryUidOf(applicant);
  const isHolder = holdingsOf(reader, session).all > 0;
  if (uid !== undefined && isHolder && userOfHolder(reader, session) === undefined)
    return undefined;

  const counts = countsOn(reader, id);
  const own = counts.all === 0 ? undefined : leaseOf(reader, { directory: id, session });
  const hasOthers = counts.all > (own === undefined ? 0 : 1);
  if (counts.recalled > 0 || (hasOthers && counts.exclusive > 0)) return undefined;
  const contended = contendedClasses(reader, id, clusterTimeMs);
  if (contended.some((which) => isInClass({ isExclusive: false, isUntrusted, isWide }, which)))
    return undefined;
  if (own?.isExclusive === true) return "exclusive";
  if (wanted === "shared" || hasOthers || contended.includes("exclusive")) return "shared";
  if (hasOtherWideHolders(reader, directory, session)) return "shared";
  if (uid !== undefined && holdingsOfUser(reader, uid).exclusive >= maxExclusivePerUser)
    return "shared";
  const mayCreate = directory.loaded && may(reader, caller, directory, permission.write);
  return mayCreate && allowsLocalCreates(reader, id) ? "exclusive" : "shared";
}

/**
 * Returns whether a client may create files in this directory without asking the masters first. It
 * may not if a quota, default ACL, policy or the like could affect the result.
 */
export function allowsLocalCreates(reader: PointReader, id: InodeId): boolean {
  const directory = inodeOf(reader, id);
  // Never lease the root exclusively. Every path starts there, and clients read it to check that a
  // master has recovered.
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
