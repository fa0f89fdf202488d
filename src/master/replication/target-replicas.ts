/**
 * How many workers are to have a file's bytes, by the policies that hold for it, and how many have them.
 *
 * A least number of copies and a pin are for all bytes. What a writer wanted, and the policy `keepers`, is for those that no
 * store has alone. A time to live that frees copies ends what a least number wants of bytes that a store has, but not what a
 * pin wants.
 */
import type { InodeId, WorkerId, WriteId } from "../../lib/ids.ts";
import type { FileCopies, Medium, Timestamp } from "../../rpc/protocol/namespace.ts";
import type { Pin } from "../../rpc/protocol/path-policy.ts";
import type { Inode } from "../state/core/model.ts";
import { nearest } from "../state/policies/path-policies.ts";
import {
  clockOf,
  clusterOf,
  inodeOf,
  isStaying,
  liveKeepersOf,
  workerOf,
} from "../state/core/queries.ts";
import { isOver } from "../state/policies/ttl.ts";
import type { PointReader, StateReader } from "../metastore/types.ts";
import { type Copy, copiesToFree } from "./cached-replicas.ts";
import { containersOf } from "../reads/listings.ts";
import type { Locations } from "../workers/locations.ts";
import { shortRanges } from "./under-replicated-ranges.ts";

export interface WantedCopies {
  /** Workers that are to have the bytes that a store has, and those that no store has. */
  readonly stored: number;
  readonly unstored: number;
  /** How many may have them. */
  readonly most: number | undefined;
  /** Where they are to lie, if that is said. */
  readonly medium: Medium | undefined;
}

const keys = ["pin", "replication", "keepers", "ttl"] as const;
type Said = ReturnType<typeof nearest<(typeof keys)[number]>>;

/** What is said of copies for an inode, or for all below a directory that have nothing of their own. */
export function saidOfCopies(reader: PointReader, inode: InodeId): Said {
  return nearest(reader, inode, keys);
}

export function wantedCopies(said: Said, { mtime }: Inode, now: Timestamp): WantedCopies {
  const { min = 0, max: most } = said.get("replication")?.policy.replication ?? {};
  const ttl = said.get("ttl")?.policy.ttl;
  const isFreed = ttl?.action === "free" && isOver(mtime, ttl.seconds, now);
  const pinned = said.has("pin") ? 1 : 0;
  return {
    stored: Math.max(isFreed ? 0 : min, pinned),
    unstored: Math.max(min, said.get("keepers")?.policy.keepers ?? 0, pinned),
    most,
    medium: said.get("pin")?.policy.pin?.medium,
  };
}

/**
 * Copies of a file that its store has, but those that workers have to keep, and those that a policy asks for: they would be made
 * again.
 */
export function copiesToSpare(
  reader: PointReader,
  locations: Locations,
  of: Inode,
): readonly Copy[] {
  const { stored } = wantedCopies(saidOfCopies(reader, of.id), of, clockOf(reader).wallTime);
  return copiesToFree(reader, locations, of).slice(stored);
}

/** What workers are told of a file whose copies are not to be evicted; undefined of others. */
export function pinOf(reader: PointReader, locations: Locations, inode: InodeId): Pin | undefined {
  const said = nearest(reader, inode, ["pin", "replication"]);
  const pin = said.get("pin")?.policy.pin;
  if (pin !== undefined) return pin;
  const least = said.get("replication")?.policy.replication?.min ?? 0;
  if (least === 0) return undefined;
  const holders = new Set(locations.containersOf(inode).map(({ worker }) => worker));
  return holders.size <= least ? { medium: undefined } : undefined;
}

/** Bytes of a file that lie together: a container that no store has, or the store's object. */
export interface Part {
  readonly writeId: WriteId;
  readonly size: number;
  readonly isStored: boolean;
  /** Live workers that count: that have all of a stored part, that keep another one. None that is drained or endangered. */
  readonly holders: readonly WorkerId[];
  /** Live workers that keep it and are drained, or have it on a disk that fails. */
  readonly leaving: readonly WorkerId[];
  /** How many keepers there are to be: as many as its writer wanted, and as there are with those that are drained. */
  readonly wanted: number;
}

/** How many workers are to have a part of a file. */
export function leastOf({ isStored, wanted }: Part, ofFile: WantedCopies): number {
  return isStored ? ofFile.stored : Math.max(ofFile.unstored, wanted);
}

/** The parts of a file's content; not what is being written. */
export async function partsOf(
  reader: StateReader,
  locations: Locations,
  inode: InodeId,
): Promise<Part[]> {
  // Of a file that is all in its store no container counts, and nothing has to be looked for.
  const isInStore = inodeOf(reader, inode)?.form === "source";
  const containers = isInStore ? [] : await containersOf(reader, inode);
  const of = inodeOf(reader, inode);
  if (of?.kind !== "file" || of.size === 0) return [];
  const parts: Part[] = containers
    .filter(({ references, writeId }) => references > 0 && writeId !== of.lease?.writeId)
    .filter(({ staged }) => staged === undefined)
    .map(({ writeId, size, ...each }) => {
      const live = liveKeepersOf(reader, { ...each, size });
      const isSafe = (keeper: WorkerId) => !locations.isEndangered(keeper, { inode, writeId });
      const holders = live.filter((keeper) => isStaying(reader, keeper) && isSafe(keeper));
      const leaving = live.filter((keeper) => !holders.includes(keeper));
      // Who takes over from one that is drained replaces it, and others come beside a copy that is endangered.
      const before = leaving.length === 0 ? 0 : live.filter(isSafe).length;
      const wanted = Math.max(each.wanted ?? 1, before);
      return { writeId, size, isStored: false, holders, leaving, wanted };
    });
  if (of.source === undefined) return parts;
  const { writeId, size } = of.source;
  const holders = wholeCopies(reader, locations, { inode, writeId, size }).filter((holder) =>
    isStaying(reader, holder),
  );
  return [...parts, { writeId, size, isStored: true, holders, leaving: [], wanted: 0 }];
}

/** Live workers that told of all bytes of a container. */
export function wholeCopies(
  reader: PointReader,
  locations: Locations,
  of: { readonly inode: InodeId; readonly writeId: WriteId; readonly size: number },
): WorkerId[] {
  const { blockSizeBytes } = clusterOf(reader)!;
  return locations.workersOf(of).filter((worker) => {
    const isLive = workerOf(reader, worker)?.state === "live";
    return isLive && locations.holds(worker, of, of.size, blockSizeBytes);
  });
}

/** What is shown of a file's copies; undefined of what has no bytes. */
export async function fileCopies(
  reader: StateReader,
  locations: Locations,
  of: Inode,
): Promise<FileCopies | undefined> {
  const parts = await partsOf(reader, locations, of.id);
  if (parts.length === 0) return undefined;
  const wanted = wantedCopies(saidOfCopies(reader, of.id), of, clockOf(reader).wallTime);
  const present: number[] = [];
  for (const part of parts) {
    // Who has a part of it counts where others have the rest.
    const ranges = part.isStored
      ? await shortRanges(reader, locations, { inode: of.id, part, copies: Infinity })
      : [part];
    for (const { holders } of ranges) present.push(holders.length);
  }
  return {
    present: present.reduce((least, each) => Math.min(least, each)),
    least: Math.max(...parts.map((part) => leastOf(part, wanted))),
    most: wanted.most,
  };
}
