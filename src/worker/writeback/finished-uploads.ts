/** Avoids repeating a large upload whose result never reached the leader. */
import { type Lru, lru } from "../../lib/collections/lru.ts";
import { isStoredAs } from "../../rpc/protocol/conflicts.ts";
import type { UfsAction } from "../../rpc/protocol/tasks.ts";
import type { Expected, UnderFileSystem } from "../../ufs/types.ts";
import type { BaseChecks } from "./base-checks.ts";

type Persist = Extract<UfsAction, { kind: "persist" }>;

const maxRemembered = 256;
/** The fingerprints of this worker's latest large uploads to each UFS. */
const finished = new WeakMap<UnderFileSystem, Lru<string, string>>();

/**
 * Calls `write` and returns the new fingerprint, unless this worker has already finished the same
 * large upload and the UFS still has its result. `found` is the fingerprint of the current file.
 */
export async function uploadOnce(
  { ufs, checks }: { readonly ufs: UnderFileSystem; readonly checks: BaseChecks },
  action: Persist,
  found: Expected,
  write: () => Promise<string>,
): Promise<string> {
  const { path, mode, uid, gid, mtime, acls, properties, retainAt, contentId } = action;
  if (contentId === undefined) return write();
  const key = JSON.stringify([path, contentId, mode, uid, gid, mtime, acls, properties, retainAt]);
  const known = finished.get(ufs) ?? lru<string, string>(maxRemembered);
  finished.set(ufs, known);
  if (typeof found === "string" && found === known.get(key)) {
    // An object keeps its fingerprint when another program changes its attributes.
    const seen = await checks.lookAgain(path, found);
    const isSame = seen?.fingerprint === found && isStoredAs(mtime, seen.mtime);
    if (isSame && (await checks.hasRights(seen, action))) return found;
  }
  const fingerprint = await write();
  known.set(key, fingerprint);
  return fingerprint;
}
