/**
 * Frees overwritten and deleted content before the usual grace period ends, if it is stored on a
 * worker that is short of space, in a hidden file of a full UFS or in a temporary (staging) UFS
 * object. Content is never freed while a client has it open, write-back is reading it or a job needs it.
 */
import type { InodeId, MountId, WorkerId } from "../../lib/ids.ts";
import { isInodeUnused, isRead } from "../state/extents/block-files.ts";
import {
  allStagingRange,
  type GarbageId,
  garbageRange,
  inodeKey,
  parseGarbageKey,
  wholeInode,
} from "../state/core/keys.ts";
import type { BlockFile } from "../state/core/model.ts";
import { inodeOf } from "../state/core/queries.ts";
import { blockFileOf } from "../state/core/block-file-queries.ts";
import { repeatWhileLeading, type LeaderContext } from "../runtime/leader-loop.ts";
import { blockFilesOf } from "../reads/listings.ts";
import { RangeWalk } from "../reads/tree-walk.ts";
import { batchesOf } from "../../lib/collections/batches.ts";

/**
 * The shortened grace period. It gives a client time to learn that a file has changed and to ask
 * the master to retain the version that the client has open.
 */
export const earlyGraceMs = 3000;
const everyMs = 250;
const keysPerEntry = 64;

export interface EarlyReclaimOptions extends LeaderContext {
  readonly clusterTimeMs: () => number;
  /** Returns the workers that have refused a write for lack of space, or are about to. */
  readonly shortOfSpace: () => readonly WorkerId[];
  /** Returns the mounts whose UFS has run out of space, or is about to. */
  readonly fullMounts: () => readonly MountId[];
  /** Age of the file's oldest write-back in flight; 0 if there is none. */
  readonly persistingMs: (inode: InodeId) => number;
  /** Whether the file's content is needed to recompute a job's outputs. */
  readonly isRetained: (inode: InodeId) => boolean;
}

/** Runs the reclamation loop until this master stops being the leader. */
export function reclaimEarly(options: EarlyReclaimOptions): Promise<void> {
  const { reader, propose, clusterTimeMs, leaderTerm } = options;
  const walk = new RangeWalk(reader);
  const electedMs = clusterTimeMs();
  const step = async () => {
    const beforeMs = clusterTimeMs() - earlyGraceMs;
    // After an election, give clients a full grace period to retain the versions they have open.
    if (beforeMs < electedMs) return;
    const workers = options.shortOfSpace();
    const mounts = options.fullMounts();
    const hasSpace = workers.length + mounts.length === 0;
    if (hasSpace && (await reader.iterate(allStagingRange, 1)).length === 0) return;
    const isCostly = ({ staged, holders }: BlockFile) =>
      staged !== undefined || holders.some((holder) => workers.includes(holder));
    const page = await walk.next(garbageRange(beforeMs));
    await reader.readAhead(page.map((key) => inodeKey(parseGarbageKey(key)!.inode)));
    const keys: string[] = [];
    for (const key of page) {
      const garbage = parseGarbageKey(key)!;
      const isHidden = mounts.some((mount) => hasUnusedObject(options, garbage, mount));
      if (isHidden || (await reclaimable(options, garbage)).some(isCostly)) keys.push(key);
    }
    for (const batch of batchesOf(keys, keysPerEntry)) {
      await propose([{ kind: "reapGarbage", keys: batch }], leaderTerm.signal);
    }
  };
  const operation = "Cannot reclaim superseded content";
  return repeatWhileLeading(options, { operation, pauseMs: everyMs, step });
}

/** Returns whether the item is a deleted file whose object `mount` keeps for readers that it does not have. */
function hasUnusedObject(
  { reader, isRetained }: EarlyReclaimOptions,
  { inode, writeId }: GarbageId,
  mount: MountId,
): boolean {
  const file = writeId === wholeInode ? inodeOf(reader, inode) : undefined;
  const isKept = file?.mountId === mount && file.location?.kind === "unlinked";
  return isKept && isInodeUnused(file) && !isRetained(inode);
}

/**
 * Returns the block files that would be freed by removing one item (a deleted file or overwritten
 * data) from the garbage queue. Returns none if the content is still needed.
 */
async function reclaimable(
  { reader, persistingMs, isRetained, clusterTimeMs }: EarlyReclaimOptions,
  { inode, writeId, retiredAtMs }: GarbageId,
): Promise<readonly BlockFile[]> {
  const file = inodeOf(reader, inode);
  if (file?.kind !== "file" || isRetained(inode)) return [];
  // Keep the old content if an upload of this file may still be reading it. That is assumed unless
  // the upload began at least `earlyGraceMs` after the content was replaced.
  if (persistingMs(inode) > clusterTimeMs() - retiredAtMs - earlyGraceMs) return [];
  if (writeId === wholeInode) {
    const isGarbage = isInodeUnused(file) && file.location?.kind !== "removing";
    return isGarbage && file.content.kind !== "object" ? blockFilesOf(reader, inode) : [];
  }
  const blockFile = blockFileOf(reader, inode, writeId);
  return blockFile === undefined || isRead(reader, file, blockFile) ? [] : [blockFile];
}
