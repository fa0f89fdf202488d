/** Fsck findings and the repair hint for each kind. Pure. */
import type { CheckName, Finding } from "../../rpc/protocol/fsck-items.ts";

/**
 * A problem found by fsck, before the inode's path has been looked up. `hint` overrides the default
 * repair advice.
 */
export type Found = Omit<Finding, "path" | "hint" | "inode"> &
  Partial<Pick<Finding, "hint" | "inode">>;

export const localCorruptionHint =
  "this master's on-disk state is corrupt: replace it (weir cluster replace NAME)";

const replicated =
  "compare the masters (weir status --json); if one has another stateHash at the same hashIndex, replace it " +
  "(weir cluster replace NAME); if all agree, the replicated state is inconsistent: save a " +
  "backup for a bug report, then restore an earlier backup or continue with this inconsistency";

/**
 * Repair advice for each kind of finding. Fsck itself repairs nothing, because only commands
 * committed through Raft may change the state.
 */
export const hints: Readonly<Record<CheckName, string>> = {
  row: replicated,
  names: replicated,
  links: replicated,
  tree: replicated,
  content: replicated,
  holders: replicated,
  leases: `close the session's client, which ends its leases; if that changes nothing, ${replicated}`,
  holds: `close the session's client, which ends its holds; if that changes nothing, ${replicated}`,
  garbage: `this only wastes space; ${replicated}`,
  writeback: replicated,
  attributes: replicated,
  usage: replicated,
  policies: replicated,
  operations: replicated,
  mounts: replicated,
  lineages: replicated,
  counters: replicated,
  lost: "start the workers that held the data, recompute the file (weir lineage recover), restore it or remove it; for a data set, see weir status",
  orphan: "no action needed: the leader will ask the worker to remove it",
};
