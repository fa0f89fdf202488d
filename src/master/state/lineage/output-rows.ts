/**
 * Rows that describe directory outputs and job versions.
 *
 * Invariant: the totals of an `outputTree` cover exactly the inodes whose `part` names its root.
 */
import {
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
import { outputTreeKey, outputWorkKey } from "../core/keys.ts";
import type { Inode } from "../core/model.ts";

/** `outputEntry/<root>/<index>`: one entry of a manifest. Indexes are consecutive from 0. */
export const manifestEntry = struct({
  /** Relative to the root. */
  path: name,
  kind: word("file", "directory"),
  inode: inodeId,
  /** Set for a file once its content has been stored. */
  size: optional(unsigned()),
  hash: optional(text),
});
export type ManifestEntry = Infer<typeof manifestEntry>;

/** `outputTree/<root>`: the summary of a directory output. It may outlive the root's inode. */
export const outputTree = struct({
  lineage: lineageId,
  /** The mount of all its files, wherever they have been moved. */
  mountId,
  /** Number of manifest entries. */
  entries: unsigned(),
  /** Number of files whose content the first attempt has yet to store. */
  unfilled: unsigned(),
  /** Linked files that are not in the UFS, and their total size. */
  unpersistedFiles: unsigned(),
  unpersistedBytes: unsigned(),
  /** Number of unlinked files that recorded jobs read. */
  deletedInputs: unsigned(),
  /** Last log index at which the tree may have gained foreign data or changed its permissions. */
  changedIndex: unsigned(),
});
export type OutputTree = Infer<typeof outputTree>;

/**
 * `outputWork/<root>`: background work on a directory output. `persist` queues uploads from entry
 * `next` on. `release` detaches the inodes from their job and deletes the manifest, from its end.
 */
export const outputWork = struct({ action: word("persist", "release"), next: unsigned() });
export type OutputWork = Infer<typeof outputWork>;

/** `jobVersions/<origin>`: the version that owns a job's paths, and its unpublished update. */
export const jobVersions = struct({ current: lineageId, pending: optional(lineageId) });
export type JobVersions = Infer<typeof jobVersions>;

const amounts = { bytes: unsigned(), inodes: unsigned() };

/** `outputCharge/<inode>`: an unpublished output's size, and the quotas that it counts against. */
export const outputCharge = struct({ directories: list(inodeId), ...amounts });
export type OutputCharge = Infer<typeof outputCharge>;

/** `outputUsage/<directory>`: the sum of the charges to a directory's quota, unless it is zero. */
export const outputUsage = struct(amounts);

export const treeTotals = ["unpersistedFiles", "unpersistedBytes", "deletedInputs"] as const;

/** Returns an inode's contribution to the totals of its directory output. */
export function totalsOf(inode: Inode): Pick<OutputTree, (typeof treeTotals)[number]> {
  const counts = inode.part !== undefined && inode.kind === "file";
  const isUnpersisted = counts && inode.nlink > 0 && inode.persistence !== "persisted";
  return {
    unpersistedFiles: isUnpersisted ? 1 : 0,
    unpersistedBytes: isUnpersisted ? inode.size : 0,
    deletedInputs: counts && inode.nlink === 0 && inode.readers !== undefined ? 1 : 0,
  };
}

/** Invalidates the leader's search of a tree after a rename or an ACL change in it. */
export function trackChange(
  { state, index }: { readonly state: StateWriter; readonly index: number },
  { part }: Inode,
): void {
  if (part === undefined) return;
  const key = outputTreeKey(part.root);
  state.write(outputTree, key, { ...state.read(outputTree, key)!, changedIndex: index });
}

/** Updates the summary of a directory output after one of its inodes changed. */
export function trackPart(
  { state, index }: { readonly state: StateWriter; readonly index: number },
  before: Inode,
  after: Inode,
): void {
  const key = outputTreeKey(before.part!.root);
  const [less, more] = [totalsOf(before), totalsOf(after)];
  const isTouched =
    after.part === undefined ||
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
  // Uploads create only the directories that contain files. Add the others after the last upload.
  const isUploaded = after.persistence === "persisted" && less.unpersistedFiles > 0;
  if (!isUploaded || tree.unpersistedFiles > 0) return;
  const work = outputWorkKey(before.part!.root);
  if (state.get(work) === undefined) state.write(outputWork, work, { action: "persist", next: 0 });
}
