/** Whether a store is so far behind with what it is to get that background work is not to add to it. */
import { type Clock, sleepOn } from "../../lib/clock.ts";
import type { InodeId } from "../../lib/ids.ts";
import { inodeOf, mountOf } from "../state/queries.ts";
import type { PointReader } from "../store/types.ts";

/** Queued effects of one mount at which others wait. */
export const fullQueue = 5000;
const lookMs = 500;

/** About the store of the inode's mount. */
export function isStoreBehind(reader: PointReader, inode: InodeId): boolean {
  const of = inodeOf(reader, inode);
  return of !== undefined && (mountOf(reader, of.mountId)?.pendingOps ?? 0) >= fullQueue;
}

/** Resolves when it is not, or `signal` is aborted. */
export async function untilStoreKeepsUp(
  { reader, clock }: { readonly reader: PointReader; readonly clock: Clock },
  inode: InodeId,
  signal: AbortSignal,
): Promise<void> {
  while (!signal.aborted && isStoreBehind(reader, inode)) await sleepOn(clock, lookMs, signal);
}
