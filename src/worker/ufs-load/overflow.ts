/**
 * Evens out the workers of one host. Each takes whole immutable objects (rpc/placement.ts), so one can
 * fill up while its *neighbors* are empty. An owner with little room therefore offers a missing range to
 * them first, and a neighbor accepts it if it has the range, or more room. Nobody records that: the next
 * miss is offered again, and finds the range that way.
 */
import { setImmediate as nextTurn } from "node:timers/promises";
import type { BlockRange } from "../../blocks/types.ts";
import type { WorkerId } from "../../lib/ids.ts";
import type { BlockStore } from "../storage/block-store.ts";
import { LoadCounts } from "./load-counts.ts";
import type { Peers } from "./peers.ts";

/** Offers start when less of the capacity is left. Until then, objects stay whole and cost no request. */
const littleShare = 1 / 4;
/** Caches that are too small for their readers refuse every offer, so these get only a sample. */
const sampled = { afterRefusals: 1024, oneIn: 32 };

type Neighbors = Pick<Peers, "ownerOf" | "owns" | "neighbors" | "absentNeighbors" | "offer">;

export class Overflow {
  readonly loads: LoadCounts;
  readonly #blockStore: BlockStore;
  readonly #peers: Neighbors | undefined;
  #refusals = 0;

  constructor(blockStore: BlockStore, peers: Neighbors | undefined) {
    this.#blockStore = blockStore;
    this.#peers = peers;
    this.loads = new LoadCounts(blockStore);
  }

  /** Returns the neighbor that caches a missing range in place of this worker, if one does. */
  async offer(range: BlockRange, signal: AbortSignal): Promise<WorkerId | undefined> {
    if (range.ufs?.wholeBytes === undefined || range.offeredRoomBytes !== undefined)
      return undefined;
    // Concurrent ranges are all offered with the same room, which the refused ones then use up. So each
    // is counted before the next one looks, and is offered again if the room has halved meanwhile.
    for (let limit = this.#littleBytes; ;) {
      if (range.loadId !== undefined) await nextTurn();
      const room = this.#roomFor(range);
      if (room >= limit) break;
      limit = room / 2;
      const neighbors = this.#peers?.neighbors() ?? [];
      if (neighbors.length === 0 || !this.#peers!.owns(range)) break;
      const isSampled = range.loadId === undefined && ++this.#refusals > sampled.afterRefusals;
      if (isSampled && this.#refusals % sampled.oneIn !== 0) break;
      // One of several neighbors may have the range. Another must not accept it first for its room.
      const rooms = [
        ...(neighbors.length > 1 ? [Number.MAX_SAFE_INTEGER] : []),
        this.#spareFor(range),
      ];
      for (const offeredRoomBytes of rooms) {
        for (const neighbor of neighbors) {
          if (!(await this.#peers!.offer(neighbor, { ...range, offeredRoomBytes }, signal)))
            continue;
          this.#refusals = 0;
          return neighbor;
        }
      }
    }
    return undefined;
  }

  /** Decides on an offer. */
  accepts(range: BlockRange): boolean {
    if (this.#has(range)) return true;
    // Until the startup scan ends, a full cache looks empty.
    const spareBytes = this.#blockStore.isScanned ? this.#spareFor(range) : 0;
    return spareBytes - range.length >= range.offeredRoomBytes!;
  }

  /** Returns whether a missing range that no neighbor has taken may be on one that does not answer. */
  mayBeAtAbsentNeighbor(range: BlockRange): boolean {
    if (range.ufs?.wholeBytes === undefined) return false;
    return this.#roomFor(range) < this.#littleBytes && this.#absent().length > 0;
  }

  /** Offers cached stripes back to the neighbor that owns them. They are still needed here unless "done". */
  async giveBack(
    stripes: readonly BlockRange[],
    signal: AbortSignal,
  ): Promise<"done" | "refused" | "absent"> {
    const near = [...(this.#peers?.neighbors() ?? []), ...this.#absent()];
    for (const stripe of stripes.filter((each) => near.length > 0 && this.#has(each))) {
      const owner = this.#peers!.ownerOf(stripe)!;
      if (!near.includes(owner)) continue;
      const isAbsent = () => this.#absent().includes(owner);
      const offer = { ...stripe, offeredRoomBytes: this.#littleBytes };
      if (isAbsent() || !(await this.#peers!.offer(owner, offer, signal)))
        return isAbsent() ? "absent" : "refused";
    }
    return "done";
  }

  #absent(): WorkerId[] {
    return this.#peers?.absentNeighbors() ?? [];
  }

  get #littleBytes(): number {
    return Math.floor(littleShare * this.#blockStore.space.capacityBytes);
  }

  #has(range: BlockRange): boolean {
    return this.#blockStore.stripes.find(range, range.offset, range.offset + 1) !== undefined;
  }

  #roomFor({ blockFile, loadId }: BlockRange): number {
    const { space, uses } = this.#blockStore;
    if (space.pinned.has(blockFile.inode)) return uses.pinRoomBytes;
    return Math.max(
      0,
      Math.floor(loadId === undefined ? uses.freeBytes : this.loads.roomFor(loadId)),
    );
  }

  /** Like `roomFor`, but a read may also have the space of data that nobody uses. */
  #spareFor(range: BlockRange): number {
    const { space, uses } = this.#blockStore;
    const isRead = range.loadId === undefined && !space.pinned.has(range.blockFile.inode);
    return isRead && uses.hasUnused ? Number.MAX_SAFE_INTEGER : this.#roomFor(range);
  }
}
