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
  /** See `WritebackQueue.isBacklogStuck`. Such a backlog does not shrink by waiting. */
  readonly isBacklogStuck?: (mount: MountId) => boolean;
}

/** About the store of the inode's mount. */
export function isUfsBehind({ reader, isBacklogStuck }: BacklogOptions, inode: InodeId): boolean {
  const node = inodeOf(reader, inode);
  if (node === undefined || (mountOf(reader, node.mountId)?.pendingOps ?? 0) < fullQueue)
    return false;
  return isBacklogStuck?.(node.mountId) !== true;
}

/** Resolves when it is not, or `signal` is aborted. */
export async function untilUfsCatchesUp(
  options: BacklogOptions & { readonly clock: Clock },
  inode: InodeId,
  signal: AbortSignal,
): Promise<void> {
  while (!signal.aborted && isUfsBehind(options, inode)) {
    await sleepOn(options.clock, lookMs, signal);
  }
}
