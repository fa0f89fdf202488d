/** Backpressure: background work pauses while a mount has a large write-back backlog. */
import type { Clock } from "../../lib/clock.ts";
import type { InodeId, MountId } from "../../lib/ids.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import { inodeOf, mountOf } from "../state/core/queries.ts";
import type { PointReader } from "../metastore/types.ts";

/** Number of queued operations in a mount at which background work pauses. */
export const fullQueue = 5000;

export interface BacklogOptions {
  readonly reader: PointReader;
  /** Whether the backlog is caused by failing operations, in which case waiting would not help. */
  readonly isBacklogStuck?: (mount: MountId) => boolean;
}

/** Returns true if the inode's mount has a backlog that background work should wait for. */
export function isUfsBehind({ reader, isBacklogStuck }: BacklogOptions, inode: InodeId): boolean {
  const node = inodeOf(reader, inode);
  if (node === undefined || (mountOf(reader, node.mountId)?.pendingOps ?? 0) < fullQueue)
    return false;
  return isBacklogStuck?.(node.mountId) !== true;
}

/** Resolves when `isUfsBehind` is false or `signal` is aborted. */
export async function untilUfsCatchesUp(
  options: BacklogOptions & { readonly clock: Clock },
  inode: InodeId,
  signal: AbortSignal,
): Promise<void> {
  const retry = new Retry(policies.slow, { clock: options.clock, signal });
  while (isUfsBehind(options, inode) && (await retry.again()));
}
