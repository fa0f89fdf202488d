/** Avoids repeating a large upload whose result never reached the leader. */
import { type Lru, lru } from "../../lib/collections/lru.ts";
import { isStoredAs, type ObjectVersion } from "../../rpc/protocol/conflicts.ts";
import type { Expected, UnderFileSystem } from "../../ufs/types.ts";
import type { ActionContext, ActionOf } from "./actions.ts";

type Uploaded = Pick<ObjectVersion, "fingerprint" | "writtenSec" | "checksum">;

const maxRemembered = 256;
/** The results of this worker's latest large uploads to each UFS. */
const finished = new WeakMap<UnderFileSystem, Lru<string, Uploaded>>();

/**
 * Calls `write` and returns its result, unless this worker has already finished the same
 * large upload and the UFS still has its result. `found` is the fingerprint of the current file.
 */
export async function uploadOnce(
  { ufs, checks }: Pick<ActionContext, "ufs" | "checks">,
  action: ActionOf<"persist">,
  found: Expected,
  write: () => Promise<Uploaded>,
): Promise<Uploaded> {
  const { path, rights, mtime, properties, retainAt, contentId } = action;
  if (contentId === undefined) return write();
  const key = JSON.stringify([path, contentId, rights, mtime, properties, retainAt]);
  const known = finished.get(ufs) ?? lru<string, Uploaded>(maxRemembered);
  finished.set(ufs, known);
  const earlier = known.get(key);
  if (typeof found === "string" && found === earlier?.fingerprint) {
    // An object keeps its fingerprint when another program changes its attributes.
    const seen = await checks.statInSameLayer(path, found);
    const isSame = seen?.fingerprint === found && isStoredAs(mtime, seen.mtime);
    if (isSame && (await checks.hasRights(seen, rights))) return earlier;
  }
  const uploaded = await write();
  known.set(key, uploaded);
  return uploaded;
}
