/**
 * Rows that describe job versions and directory outputs. A directory output is a whole tree that a
 * job produces, and its manifest lists the entries of that tree.
 *
 * Invariant: the totals of an `outputTree` cover exactly the inodes whose `part` names its root.
 */
import {
  appended,
  type Infer,
  list,
  name,
  optional,
  struct,
  text,
  unsigned,
  word,
} from "../../../lib/codec/schema.ts";
import { inodeId, lineageId, mountId } from "../../../rpc/protocol/ids.ts";
import type { StateWriter } from "../../metastore/types.ts";
import { outputTreeKey, outputWorkKey } from "./keys.ts";
import type { Inode } from "./model.ts";
import { isPersisted } from "./file-states.ts";

/** `outputEntry/<root>/<index>`: one entry of a manifest. Indexes are consecutive from 0. */
export const manifestEntry = struct({
  /** The entry's path relative to the output's root directory. */
  path: name,
  kind: word("file", "directory", "symlink"),
  inode: inodeId,
  /** Set for a file once its content has been stored. */
  size: optional(unsigned()),
  hash: optional(text),
  /** The mode that the job gave the entry. */
  mode: appended(unsigned()),
});
export type ManifestEntry = Infer<typeof manifestEntry>;

/** `outputTree/<root>`: the summary of a directory output. It may outlive the root's inode. */
export const outputTree = struct({
  lineage: lineageId,
  /**
   * The mount that contains all the output's files, even those that have been renamed out of the
   * tree.
   */
  mountId,
  /** Number of manifest entries. */
  entries: unsigned(),
  /** Number of files whose content the first attempt has yet to store. */
  unfilled: unsigned(),
  /** Number and total size of the output's files that still have a name and are not in the UFS. */
  unpersistedFiles: unsigned(),
  unpersistedBytes: unsigned(),
  /** Number of the output's files that were deleted but are still inputs of recorded jobs. */
  deletedInputs: unsigned(),
  /**
   * Last log index at which the tree's permissions may have changed, or it may have gained data
   * that the job did not produce. A check of the tree made before this index is outdated (see
   * switch.ts).
   */
  changedIndex: unsigned(),
});
export type OutputTree = Infer<typeof outputTree>;

/**
 * `outputWork/<root>`: background work on a directory output. `persist` queues uploads, starting at
 * manifest entry `next`. `release` detaches the inodes from their job and deletes the manifest,
 * last entry first.
 */
export const outputWork = struct({ action: word("persist", "release"), next: unsigned() });

/**
 * `jobVersions/<origin>`, keyed by the id of a job's first version. `current` is the version that
 * owns the output paths. `pending` is a newer version that has not published its outputs yet.
 * `runs` is the job's history: the versions that have succeeded, oldest first.
 */
export const jobVersions = struct({
  current: lineageId,
  pending: optional(lineageId),
  runs: appended(list(lineageId)),
});
export type JobVersions = Infer<typeof jobVersions>;

const amounts = { bytes: unsigned(), inodes: unsigned() };

/** `outputCharge/<inode>`: an unpublished output's size, and the quotas that it counts against. */
export const outputCharge = struct({ directories: list(inodeId), ...amounts });
export type OutputCharge = Infer<typeof outputCharge>;

/**
 * `outputUsage/<directory>`: the total of the unpublished outputs that count against a directory's
 * quota. The row is absent if the total is zero.
 */
export const outputUsage = struct(amounts);

export const treeTotals = ["unpersistedFiles", "unpersistedBytes", "deletedInputs"] as const;

/** Returns an inode's contribution to the totals of its directory output. */
export function totalsOf(inode: Inode): Pick<OutputTree, (typeof treeTotals)[number]> {
  const counts = inode.lineage?.part !== undefined && inode.kind === "file";
  const isUnpersisted = counts && inode.nlink > 0 && !isPersisted(inode);
  return {
    unpersistedFiles: isUnpersisted ? 1 : 0,
    unpersistedBytes: isUnpersisted ? inode.size : 0,
    deletedInputs: counts && inode.nlink === 0 && inode.lineage?.readers !== undefined ? 1 : 0,
  };
}

/**
 * Records a rename or ACL change inside a directory output. The leader checks such a tree before
 * replacing it (see switch.ts), and must repeat any check made before this change.
 */
export function trackChange(
  { state, index }: { readonly state: StateWriter; readonly index: number },
  { lineage }: Inode,
): void {
  if (lineage?.part === undefined) return;
  const key = outputTreeKey(lineage.part.root);
  state.write(outputTree, key, { ...state.read(outputTree, key)!, changedIndex: index });
}

/** Updates the summary of a directory output after one of its inodes changed. */
export function trackPart(
  { state, index }: { readonly state: StateWriter; readonly index: number },
  before: Inode,
  after: Inode,
): void {
  const key = outputTreeKey(before.lineage!.part!.root);
  const [less, more] = [totalsOf(before), totalsOf(after)];
  const isTouched =
    after.lineage?.part === undefined ||
    after.childCount > before.childCount ||
    after.mode !== before.mode ||
    after.uid !== before.uid ||
    after.gid !== before.gid ||
    after.acl !== before.acl ||
    after.policies !== before.policies ||
    after.lease?.writeId !== before.lease?.writeId;
  if (!isTouched && treeTotals.every((total) => less[total] === more[total])) return;
  const tree = { ...state.read(outputTree, key)! };
  for (const total of treeTotals) tree[total] += more[total] - less[total];
  if (isTouched) tree.changedIndex = index;
  state.write(outputTree, key, tree);
  // Uploading files creates only their ancestor directories in the UFS. After the last file is
  // uploaded, persist the whole tree so that directories without files are created too.
  const isUploaded = isPersisted(after) && less.unpersistedFiles > 0;
  if (!isUploaded || tree.unpersistedFiles > 0) return;
  const work = outputWorkKey(before.lineage!.part!.root);
  if (state.get(work) === undefined) state.write(outputWork, work, { action: "persist", next: 0 });
}
