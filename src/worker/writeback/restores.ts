/** Copies an old version of an object back to a path, for a restore. */
import { undefinedOn } from "../../lib/errors.ts";
import { pickVersion } from "../../rpc/inode-rules/object-versions.ts";
import type { UfsEntry } from "../../rpc/protocol/commands/leader-ufs.ts";
import { isSameTime } from "../../rpc/protocol/namespace.ts";
import type { Expected } from "../../ufs/types.ts";
import { type ActionContext, type ActionOf, occupied, type Outcome, storeTime } from "./actions.ts";
import type { Seen } from "./base-checks.ts";

/** Replaces only the base version. With `actsFirst`, assumes that the path is free. */
export async function restore(
  { ufs, checks, attempt }: ActionContext,
  { path, base, file: { key, entry } }: ActionOf<"restore">,
  actsFirst: boolean,
): Promise<Outcome> {
  let expected: Expected = null;
  // The lookup of an abbreviated name fails while no object has it.
  const seen = actsFirst
    ? undefined
    : await checks.statWithMetadata(path).catch(undefinedOn("NotFound"));
  if (seen !== undefined) {
    if (await checks.isOurs(seen, base)) expected = seen.fingerprint;
    else if (!isCopyOf(seen, entry)) return occupied(path);
    else return { fingerprint: seen.fingerprint, stored: pickVersion(seen) };
  }
  const { kind, size, mode, uid, gid, mtime } = entry;
  const rights = kind === "symlink" ? { uid, gid } : { mode, uid, gid };
  const { written, onWritten } = storeTime();
  const fingerprint = (await ufs.restore?.(path, {
    key,
    fingerprint: entry.fingerprint,
    attributes: entry.hasDefaultRights === true ? undefined : rights,
    expected,
    onWritten,
    ...attempt,
  }))!;
  return { fingerprint, stored: { fingerprint, size, mtime, ...written } };
}

/**
 * Returns whether an attempt whose result was lost has written the object. Its ETag cannot tell, since
 * a copy may get another. Other programs do not store the old version's mtime.
 */
function isCopyOf(seen: Seen, entry: UfsEntry): boolean {
  const isAlike = seen.kind === entry.kind && seen.size === entry.size;
  const hasRights =
    seen.hasDefaultRights === true ||
    (seen.uid === entry.uid && seen.gid === entry.gid && seen.mode === entry.mode);
  const hasTime = seen.isWriteTime !== true && isSameTime(seen.mtime, entry.mtime);
  return isAlike && seen.target === entry.target && hasRights && hasTime;
}
