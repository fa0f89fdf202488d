/**
 * How many workers are to have a file's bytes, by the policies that hold for it, and how many have them.
 *
 * A least number of copies and a pin are for all bytes. What a writer wanted, and the policy `holders`, is for those that no
 * store has alone. A time to live that frees copies ends what a least number wants of bytes that a store has, but not what a
 * pin wants.
 */
import type { InodeId, WorkerId, WriteId } from "../../lib/ids.ts";
import type { FileReplicas, Medium, Timestamp } from "../../rpc/protocol/namespace.ts";
import type { Pin } from "../../rpc/protocol/path-policy.ts";
import type { Inode } from "../state/core/model.ts";
import { nearest } from "../state/policies/path-policies.ts";
import {
  clockOf,
  clusterOf,
  inodeOf,
  isStaying,
  liveHoldersOf,
  workerOf,
} from "../state/core/queries.ts";
import { isOver } from "../state/policies/ttl.ts";
import type { PointReader, StateReader } from "../metastore/types.ts";
import { type Copy, replicasToFree } from "./cached-replicas.ts";
import { blockFilesOf } from "../reads/listings.ts";
import type { Locations } from "../workers/locations.ts";
import { shortRanges } from "./under-replicated-ranges.ts";

export interface TargetReplicas {
  /** Workers that are to have the bytes that a store has, and those that no store has. */
  readonly stored: number;
  readonly unstored: number;
  /** How many may have them. */
  readonly max: number | undefined;
  /** Where they are to lie, if that is said. */
  readonly medium: Medium | undefined;
}

const keys = ["pin", "replication", "writeReplicas", "ttl"] as const;
type Said = ReturnType<typeof nearest<(typeof keys)[number]>>;

/** What is said of copies for an inode, or for all below a directory that have nothing of their own. */
export function saidOfReplicas(reader: PointReader, inode: InodeId): Said {
  return nearest(reader, inode, keys);
}

export function targetReplicas(said: Said, { mtime }: Inode, now: Timestamp): TargetReplicas {
  const { min = 0, max } = said.get("replication")?.policy.replication ?? {};
  const ttl = said.get("ttl")?.policy.ttl;
  const isFreed = ttl?.action === "free" && isOver(mtime, ttl.seconds, now);
  const pinned = said.has("pin") ? 1 : 0;
  return {
    stored: Math.max(isFreed ? 0 : min, pinned),
    unstored: Math.max(min, said.get("writeReplicas")?.policy.writeReplicas ?? 0, pinned),
    max,
    medium: said.get("pin")?.policy.pin?.medium,
  };
}

/**
 * Copies of a file that its store has, but those that workers have to keep, and those that a policy asks for: they would be made
 * again.
 */
export function replicasToSpare(
  reader: PointReader,
  locations: Locations,
  inode: Inode,
): readonly Copy[] {
  const { stored } = targetReplicas(
    saidOfReplicas(reader, inode.id),
    inode,
    clockOf(reader).wallTime,
  );
  return replicasToFree(reader, locations, inode).slice(stored);
}

/** What workers are told of a file whose copies are not to be evicted; undefined of others. */
export function pinOf(reader: PointReader, locations: Locations, inode: InodeId): Pin | undefined {
  const said = nearest(reader, inode, ["pin", "replication"]);
  const pin = said.get("pin")?.policy.pin;
  if (pin !== undefined) return pin;
  const min = said.get("replication")?.policy.replication?.min ?? 0;
  if (min === 0) return undefined;
  const holders = new Set(locations.blockFilesOf(inode).map(({ worker }) => worker));
  return holders.size <= min ? { medium: undefined } : undefined;
}

/** Bytes of a file that lie together: a block file that no store has, or the store's object. */
export interface Part {
  readonly writeId: WriteId;
  readonly size: number;
  readonly isStored: boolean;
  /** Live workers that count: that have all of a stored part, that keep another one. None that is drained or endangered. */
  readonly holders: readonly WorkerId[];
  /** Live workers that keep it and are drained, or have it on a disk that fails. */
  readonly leaving: readonly WorkerId[];
  /** How many holders there are to be: as many as its writer wanted, and as there are with those that are drained. */
  readonly wanted: number;
}

/** How many workers are to have a part of a file. */
export function minOf({ isStored, wanted }: Part, ofFile: TargetReplicas): number {
  return isStored ? ofFile.stored : Math.max(ofFile.unstored, wanted);
}

/** The parts of a file's content; not what is being written. */
export async function partsOf(
  reader: StateReader,
  locations: Locations,
  inode: InodeId,
): Promise<Part[]> {
  // Of a file that is all in its store no block file counts, and nothing has to be looked for.
  const isInUfs = inodeOf(reader, inode)?.form === "source";
  const blockFiles = isInUfs ? [] : await blockFilesOf(reader, inode);
  const node = inodeOf(reader, inode);
  if (node?.kind !== "file" || node.size === 0) return [];
  const parts: Part[] = blockFiles
    .filter(({ references, writeId }) => references > 0 && writeId !== node.lease?.writeId)
    .filter(({ staged }) => staged === undefined)
    .map(({ writeId, size, ...each }) => {
      const live = liveHoldersOf(reader, { ...each, size });
      const isSafe = (holder: WorkerId) => !locations.isEndangered(holder, { inode, writeId });
      const holders = live.filter((holder) => isStaying(reader, holder) && isSafe(holder));
      const leaving = live.filter((holder) => !holders.includes(holder));
      // Who takes over from one that is drained replaces it, and others come beside a copy that is endangered.
      const before = leaving.length === 0 ? 0 : live.filter(isSafe).length;
      const wanted = Math.max(each.wanted ?? 1, before);
      return { writeId, size, isStored: false, holders, leaving, wanted };
    });
  if (node.source === undefined) return parts;
  const { writeId, size } = node.source;
  const holders = wholeReplicas(reader, locations, { inode, writeId, size }).filter((holder) =>
    isStaying(reader, holder),
  );
  return [...parts, { writeId, size, isStored: true, holders, leaving: [], wanted: 0 }];
}

/** Live workers that told of all bytes of a block file. */
export function wholeReplicas(
  reader: PointReader,
  locations: Locations,
  options: { readonly inode: InodeId; readonly writeId: WriteId; readonly size: number },
): WorkerId[] {
  const { blockSizeBytes } = clusterOf(reader)!;
  return locations.workersOf(options).filter((worker) => {
    const isLive = workerOf(reader, worker)?.state === "live";
    return isLive && locations.holds(worker, options, options.size, blockSizeBytes);
  });
}

/** What is shown of a file's copies; undefined of what has no bytes. */
export async function fileReplicas(
  reader: StateReader,
  locations: Locations,
  inode: Inode,
): Promise<FileReplicas | undefined> {
  const parts = await partsOf(reader, locations, inode.id);
  if (parts.length === 0) return undefined;
  const wanted = targetReplicas(saidOfReplicas(reader, inode.id), inode, clockOf(reader).wallTime);
  const present: number[] = [];
  for (const part of parts) {
    // Who has a part of it counts where others have the rest.
    const ranges = part.isStored
      ? await shortRanges(reader, locations, { inode: inode.id, part, replicas: Infinity })
      : [part];
    for (const { holders } of ranges) present.push(holders.length);
  }
  return {
    present: present.reduce((min, each) => Math.min(min, each)),
    min: Math.max(...parts.map((part) => minOf(part, wanted))),
    max: wanted.max,
  };
}
