/**
 * Bounds the memory of fetches in flight. Each UFS has a *lane* for forwarded fetches, and one for the rest.
 *
 * Invariant: a lane can always run one fetch, so it never waits for those of another lane.
 */
import { pageBytes } from "../../blocks/pages.ts";
import type { InodeId, MountId } from "../../lib/ids.ts";
import type { UfsTime } from "./ufs-time.ts";

/** One lane gets only this much of the memory, so that a slow UFS cannot stall the rest. */
const laneShare = 0.8;
/** The most requests of one lane. It equals the limit of a UFS's guard, which waits only briefly. */
const maxRequests = 256;

/** Takes the share of its time that the fetch which made room has waited for the UFS. */
type Start = (ufsShare: number) => void;

/** The waiting fetches of each file. Files take turns, so a scan does not delay a small read. */
type Waiting = Map<
  InodeId,
  { readonly bytes: number; readonly sharedBytes: number; readonly start: Start }[]
>;

interface Lane {
  /** The lane starts a fetch only if all lanes together then use no more than this. */
  readonly limitBytes: number;
  usedBytes: number;
  readonly demanded: Waiting;
  readonly background: Waiting;
}

interface Request {
  readonly mountId: MountId;
  readonly isForwarded: boolean;
  readonly inode: InodeId;
  readonly length: number;
  readonly isBackground: boolean;
}

/** Background fetches go last, and leave half of the memory and requests free for readers. */
export class FetchQueue {
  readonly #lanes = new Map<string, Lane>();
  readonly #maxBytes: number;
  readonly #isLimited: (mount: MountId) => boolean;
  #usedBytes = 0;

  /** A mount with rate limits has its share to itself: its fetches mostly wait, and touch no memory meanwhile. */
  constructor(maxBytes: number, isLimited: (mount: MountId) => boolean = () => false) {
    this.#isLimited = isLimited;
    this.#maxBytes = maxBytes;
  }

  /**
   * Runs `work` when there is memory for `length` bytes. The wait for that is the UFS's doing as far as
   * the UFS has held up the fetch that made room.
   */
  async run(
    { mountId, isForwarded, inode, length, isBackground }: Request,
    ufsTime: UfsTime,
    work: () => Promise<void>,
  ): Promise<void> {
    const bytes = Math.max(
      length,
      pageBytes,
      Math.floor((this.#maxBytes * laneShare) / maxRequests),
    );
    const sharedBytes = this.#isLimited(mountId) ? 0 : bytes;
    const key = `${mountId} ${isForwarded}`;
    const lane = this.#lanes.getOrInsertComputed(key, () => ({
      // Forwarded fetches wait for other workers' own ones, which must find memory.
      limitBytes: this.#maxBytes * (isForwarded ? laneShare : 1),
      usedBytes: 0,
      demanded: new Map(),
      background: new Map(),
    }));
    const queuedMs = performance.now();
    const share = await new Promise<number>((start) => {
      const files = isBackground ? lane.background : lane.demanded;
      const waiting = files.get(inode) ?? [];
      files.set(inode, waiting);
      waiting.push({ bytes, sharedBytes, start });
      this.#serve(lane);
    });
    const startMs = performance.now();
    ufsTime.add((startMs - queuedMs) * share);
    const beforeMs = ufsTime.totalMs;
    try {
      await work();
    } finally {
      ufsTime.stop();
      const ufsShare = Math.min(1, (ufsTime.totalMs - beforeMs) / (performance.now() - startMs));
      this.#usedBytes -= sharedBytes;
      lane.usedBytes -= bytes;
      const neediest = [...this.#lanes.values()].sort((a, b) => a.usedBytes - b.usedBytes);
      for (const each of neediest) this.#serve(each, ufsShare || 0);
      if (lane.usedBytes === 0) this.#lanes.delete(key);
    }
  }

  /** Gives the queued background fetches of a file the priority of a read. */
  promote(mountId: MountId, isForwarded: boolean, inode: InodeId): void {
    const lane = this.#lanes.get(`${mountId} ${isForwarded}`);
    const waiting = lane?.background.get(inode);
    if (lane === undefined || waiting === undefined) return;
    lane.background.delete(inode);
    lane.demanded.set(inode, [...(lane.demanded.get(inode) ?? []), ...waiting]);
    this.#serve(lane);
  }

  #serve(lane: Lane, ufsShare = 0): void {
    this.#start(lane, lane.demanded, { share: 1, ufsShare });
    if (lane.demanded.size === 0) this.#start(lane, lane.background, { share: 1 / 2, ufsShare });
  }

  #start(
    lane: Lane,
    files: Waiting,
    { share, ufsShare }: { share: number; ufsShare: number },
  ): void {
    for (const [inode, waiting] of files) {
      const { bytes, sharedBytes, start } = waiting[0]!;
      const fits =
        lane.usedBytes + bytes <= this.#maxBytes * laneShare * share &&
        this.#usedBytes + sharedBytes <= lane.limitBytes * share;
      if (!fits && lane.usedBytes > 0) return;
      this.#usedBytes += sharedBytes;
      lane.usedBytes += bytes;
      waiting.shift();
      files.delete(inode);
      if (waiting.length > 0) files.set(inode, waiting);
      start(ufsShare);
    }
  }
}
