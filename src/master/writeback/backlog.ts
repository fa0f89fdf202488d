/** Whether a store is so far behind with what it is to get that background work is not to add to it. */
import { type Clock, sleepOn } from "../../lib/clock.ts";
import type { InodeId, MountId } from "../../lib/ids.ts";
import { inodeOf, mountOf } from "../state/core/queries.ts";
import type { PointReader } from "../metastore/types.ts";

/** Queued effects of one mount at which others wait. */
export const fullQueue = 5000;
const lookMs = 500;

export interface BacklogOptions {
  readonly reader: PointReader;
  /** See `UfsOpQueue.isBacklogStuck`. Such a backlog does not shrink by waiting. */
  readonly isBacklogStuck?: (mount: MountId) => boolean;
}

/** About the store of the inode's mount. */
export function isStoreBehind({ reader, isBacklogStuck }: BacklogOptions, inode: InodeId): boolean {
  const of = inodeOf(reader, inode);
  if (of === undefined || (mountOf(reader, of.mountId)?.pendingOps ?? 0) < fullQueue) return false;
  return isBacklogStuck?.(of.mountId) !== true;
}

/** Resolves when it is not, or `signal` is aborted. */
export async function untilStoreKeepsUp(
  options: BacklogOptions & { readonly clock: Clock },
  inode: InodeId,
  signal: AbortSignal,
): Promise<void> {
  while (!signal.aborted && isStoreBehind(options, inode)) {
    await sleepOn(options.clock, lookMs, signal);
  }
}
