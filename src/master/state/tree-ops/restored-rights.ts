/**
 * Chooses the rights of restored entries, so that nobody gains access through a restore. Pure.
 *
 * A file's own mode is only half of its protection. Ann keeps files of mode 0644 in a directory of mode
 * 0700. If they came back in a public place, or the directory has been opened since, everybody could
 * read what only she could then. Such a directory is a *limit*. Unless a directory above the restored
 * entry keeps the same users out, the entry's own mode must.
 */
import { isMember, setGroupId } from "../../../rpc/inode-rules/access.ts";
import { isPublic, limitedTo, type Rights, withoutAcls } from "../../../rpc/inode-rules/rights.ts";
import type { Actor } from "../../../rpc/protocol/namespace.ts";

const searchBits = 0o011;

/** Returns whether a directory keeps anybody from the entries in it. */
export function isLimit(directory: Rights): boolean {
  return (withoutAcls(directory).mode & searchBits) !== searchBits;
}

/** Narrows `rights` by each of the `limits` for which none of the directories `above` stands in. */
export function withinLimits(
  rights: Rights,
  { limits, above }: { readonly limits: readonly Rights[]; readonly above: readonly Rights[] },
): Rights {
  return limits.reduce((narrowed, limit) => {
    const standsIn = (guard: Rights) =>
      [0, limit.uid, rights.uid].includes(guard.uid) &&
      ((limitedTo(guard, limit).mode ^ guard.mode) & searchBits) === 0;
    if (above.some(standsIn)) return narrowed;
    const mode = 0o700 | ((limit.mode & searchBits) * 7);
    return limitedTo(narrowed, { mode, uid: narrowed.uid, gid: limit.gid });
  }, rights);
}

/**
 * Returns the old rights with a group that the caller may give to an entry: one of their own, or one
 * of `inherited`. Another group gets no more than everybody had.
 */
export function withPermittedGroup(
  caller: Actor,
  old: Rights,
  inherited: readonly (number | undefined)[],
): Rights {
  if (caller === "superuser" || isMember(caller, old.gid) || inherited.includes(old.gid))
    return old;
  return limitedTo({ ...old, mode: old.mode & ~setGroupId, gid: caller.gid }, old);
}

/** Returns the group that a directory passes on to new entries, if any. */
export function inheritedGroupOf({ mode, gid }: Rights): number | undefined {
  return (mode & setGroupId) === 0 ? undefined : gid;
}

/**
 * Returns the rights for a directory that still exists. It may have newer entries, so one that is
 * private now admits nobody else afterwards.
 */
export function rightsOfExisting(old: Rights, now: Rights): Rights {
  if (now.acls === undefined && isPublic(now)) return old;
  return { ...old, mode: limitedTo(old, now).mode | (old.mode & 0o700) };
}
