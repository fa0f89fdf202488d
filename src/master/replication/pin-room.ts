/** Tells whether workers would load more pinned data, so that none is requested in vain. */
import type { WorkerId } from "../../lib/ids.ts";
import type { ShareId } from "../../rpc/protocol/types/cache-shares.ts";
import type { CacheShares } from "../workers/cache-shares.ts";

export interface PinRoomOptions {
  readonly targets: () => readonly { id: WorkerId; pinRoomBytes?: number | undefined }[];
  readonly shares?: Pick<CacheShares, "of" | "pinRoomOn">;
}

export type HasPinRoom = (worker: WorkerId, bytes: number, share: ShareId | undefined) => boolean;

/** Returns a test of whether a worker has room for pinned bytes of a share, as of its first use. */
export function pinRoomTest({ targets, shares }: PinRoomOptions): HasPinRoom {
  let rooms: Map<WorkerId, number | undefined> | undefined;
  const inShares = new Map<string, number>();
  return (worker, bytes, share) => {
    rooms ??= new Map(targets().map((each) => [each.id, each.pinRoomBytes]));
    if (!rooms.has(worker) || bytes > (rooms.get(worker) ?? Infinity)) return false;
    if (share === undefined) return true;
    const roomOf = () => shares!.pinRoomOn(worker, share);
    return bytes <= inShares.getOrInsertComputed(`${worker} ${share}`, roomOf);
  };
}
