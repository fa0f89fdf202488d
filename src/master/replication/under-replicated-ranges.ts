/**
 * Splits the under-replicated blocks of a persisted file into ranges for copy tasks. Blocks with
 * enough replicas are omitted, so an interrupted job resumes where it stopped.
 */
import { setImmediate as nextTurn } from "node:timers/promises";
import type { InodeId, WorkerId, WriteId } from "../../lib/ids.ts";
import { clusterOf, acceptsNewReplicas, workerOf } from "../state/core/queries.ts";
import type { Worker } from "../state/core/model.ts";
import type { PointReader } from "../metastore/types.ts";
import type { Locations } from "../workers/locations.ts";

/** Limits for one range. A range always has at least one block. */
const maxBlocks = 16;
const maxBytes = 64 * 1024 * 1024;
/** Blocks examined per event loop iteration. */
const blocksPerTurn = 10_000;

/** A unit of replication: one unpersisted block file, or the file's UFS object. */
export interface Part {
  readonly writeId: WriteId;
  readonly size: number;
  readonly isStored: boolean;
  /**
   * Live workers that retain the data or, if it is persisted, cache all of it. Excludes `leaving`.
   */
  readonly holders: readonly WorkerId[];
  /**
   * Live workers whose replica must be replaced, because they are draining or their disk is
   * failing.
   */
  readonly leaving: readonly WorkerId[];
  /**
   * Desired number of replicas: as many as the writer requested, or as many as existed before a
   * worker began draining, whichever is higher.
   */
  readonly wanted: number;
}

/** Blocks [from, to) of a block file or UFS object. */
export interface BlockRange {
  readonly from: number;
  readonly to: number;
  readonly bytes: number;
  /** Live, non-draining workers that have all of these blocks. */
  readonly holders: readonly WorkerId[];
}

/** Returns whether a worker is expected to keep its replicas, even if it is silent now. */
export function isStaying(worker: Worker | undefined): boolean {
  return worker?.state === "live" && worker.draining !== true;
}

export function blocksInRange(blockSizeBytes: number): number {
  return Math.max(1, Math.min(maxBlocks, Math.floor(maxBytes / blockSizeBytes)));
}

/**
 * Returns the block ranges of a persisted file that are on fewer than `replicas` workers, in order.
 */
export async function underReplicatedRanges(
  reader: PointReader,
  locations: Locations,
  options: {
    readonly inode: InodeId;
    readonly part: Part;
    readonly replicas: number;
    /** Whether the replicas of suspect workers count. */
    readonly countsSuspects?: boolean;
  },
): Promise<BlockRange[]> {
  const { inode, replicas } = options;
  const { writeId, size, holders: whole } = options.part;
  if (whole.length >= replicas) return [];
  const { blockSizeBytes } = clusterOf(reader)!;
  const length = blocksInRange(blockSizeBytes);
  const count = Math.ceil(size / blockSizeBytes);
  const counts = (worker: WorkerId) =>
    options.countsSuspects === true
      ? isStaying(workerOf(reader, worker))
      : acceptsNewReplicas(reader, worker);
  const some = new Set(
    locations
      .blockFilesOf(inode)
      .filter((each) => each.writeId === writeId && counts(each.worker))
      .map(({ worker }) => worker),
  );
  const endOf = (block: number) => Math.min(size, block * blockSizeBytes);
  const holdersOf = (block: number): readonly WorkerId[] => {
    if (some.size === 0) return whole;
    const all = locations.workersWith(inode, writeId, block, endOf(block + 1));
    return all.filter((worker) => some.has(worker));
  };
  const ranges: BlockRange[] = [];
  for (let from = 0; from < count; ) {
    const holders = holdersOf(from);
    let to = from + 1;
    while (to < count && to - from < length && isSame(holdersOf(to), holders)) to++;
    if (holders.length < replicas) {
      ranges.push({ from, to, bytes: endOf(to) - endOf(from), holders });
    }
    if (Math.floor(to / blocksPerTurn) > Math.floor(from / blocksPerTurn)) await nextTurn();
    from = to;
  }
  return ranges;
}

function isSame(some: readonly WorkerId[], others: readonly WorkerId[]): boolean {
  return some.length === others.length && some.every((each) => others.includes(each));
}
