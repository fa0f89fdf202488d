/**
 * Chooses the ctime that a worker compares with a local file's. Weir's own changes of the file's names and
 * attributes alter it too. Each is recorded in the base version of its name, in the inode, or in both.
 *
 * If an operation ends without reporting its ctime, the next sync makes a new version. The new mode
 * cannot tell a chmod from a rewrite, because `cp -p` changes both.
 */
import type { BaseVersion } from "../../rpc/protocol/conflicts.ts";
import type { PointReader } from "../metastore/types.ts";
import { sourceOf } from "../state/core/file-states.ts";
import type { Inode, Link } from "../state/core/model.ts";
import { clusterOf, inodeOf } from "../state/core/queries.ts";
import {
  hasLaterCtime,
  isLocalFingerprint,
  mayBeSameObject,
} from "../state/mounts/fingerprints.ts";
import { baseOf } from "../state/writeback/base-versions.ts";
import { objectFingerprintOf } from "../state/writeback/host-links.ts";

/** Returns the base version of a name for a task, with `hasLatestCtime` if that can be ensured. */
export function baseForTask(reader: PointReader, link: Link): BaseVersion {
  const base = baseOf(reader, link);
  const { object, inode, copyOf } = base;
  // The base version of a further hard link says itself whether its ctime is tracked.
  if (object === undefined || inode === undefined || copyOf !== undefined) return base;
  if (!isLocalFingerprint(object.fingerprint) || clusterOf(reader)!.version < 18) return base;
  const file = inodeOf(reader, inode);
  const own = file && objectFingerprintOf(file);
  const isNewer = own !== undefined && hasLaterCtime(own, object.fingerprint);
  return { ...(isNewer ? withCtimeOf(own, base) : base), hasLatestCtime: true };
}

/**
 * Returns `base` with the ctime at which the file's cached blocks were valid. An update of the attributes
 * that finds another one must not record its own.
 */
export function withCachedCtime(base: BaseVersion, file: Inode | undefined): BaseVersion {
  const own = sourceOf(file)?.fingerprint;
  return own === undefined ? base : withCtimeOf(own, base);
}

function withCtimeOf(fingerprint: string, base: BaseVersion): BaseVersion {
  const { object } = base;
  const isSame = object && mayBeSameObject(object.fingerprint, fingerprint, { hasNewTime: false });
  return isSame ? { ...base, object: { ...object, fingerprint } } : base;
}
