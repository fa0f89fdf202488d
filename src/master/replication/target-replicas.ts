/**
 * Computes a file's target replica count from its policies, and its actual replica count.
 *
 * The `replication` minimum and `pin` policies apply to all data; `writeReplicas` applies only
 * until the data is persisted. Once a TTL with the action `free` expires, persisted data needs no
 * cached replicas, unless it is pinned.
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
  acceptsNewReplicas,
  liveHoldersOf,
  workerOf,
} from "../state/core/queries.ts";
import { hasElapsed } from "../state/policies/ttl.ts";
import type { PointReader, StateReader } from "../metastore/types.ts";
import { type CachedReplica, replicasToFree } from "./cached-replicas.ts";
import { blockFilesOf } from "../reads/listings.ts";
import type { Locations } from "../workers/locations.ts";
import { underReplicatedRanges, type Part } from "./under-replicated-ranges.ts";

export interface TargetReplicas {
  /** Minimum replica counts for persisted and for unpersisted data. */
  readonly stored: number;
  readonly unstored: number;
  /** Maximum replica count. */
  readonly max: number | undefined;
  /** The storage medium that the file is pinned to, if any. */
  readonly medium: Medium | undefined;
}

const keys = ["pin", "replication", "writeReplicas", "ttl"] as const;
type Policies = ReturnType<typeof nearest<(typeof keys)[number]>>;

/** Returns the inode's own or inherited policies that affect replication. */
export function replicaPolicyOf(reader: PointReader, inode: InodeId): Policies {
  return nearest(reader, inode, keys);
}

export function targetReplicas(
  policies: Policies,
  { mtime }: Inode,
  now: Timestamp,
): TargetReplicas {
  const { min = 0, max } = policies.get("replication")?.policy.replication ?? {};
  const ttl = policies.get("ttl")?.policy.ttl;
  const isFreed = ttl?.action === "free" && hasElapsed(mtime, ttl.seconds, now);
  const pinned = policies.has("pin") ? 1 : 0;
  return {
    stored: Math.max(isFreed ? 0 : min, pinned),
    unstored: Math.max(min, policies.get("writeReplicas")?.policy.writeReplicas ?? 0, pinned),
    max,
    medium: policies.get("pin")?.policy.pin?.medium,
  };
}

/**
 * Returns a file's cached replicas in excess of its minimum replica count. They can be dropped
 * without triggering re-replication.
 */
export function surplusReplicas(
  reader: PointReader,
  locations: Locations,
  inode: Inode,
): readonly CachedReplica[] {
  const { stored } = targetReplicas(
    replicaPolicyOf(reader, inode.id),
    inode,
    clockOf(reader).wallTime,
  );
  const replicas = replicasToFree(reader, locations, inode);
  if (inode.source === undefined) return replicas.slice(stored);
  const { writeId, size } = inode.source;
  const retained = wholeReplicas(reader, locations, { inode: inode.id, writeId, size })
    .filter((worker) => acceptsNewReplicas(reader, worker))
    .slice(0, stored);
  // If there are too few complete replicas, keep the partial replicas too, because together they
  // may hold the whole file.
  const isNeeded = (worker: WorkerId) => retained.length < stored || retained.includes(worker);
  return replicas.filter((each) => each.writeId !== writeId || !isNeeded(each.worker));
}

/**
 * Decides whether workers must keep a file cached, because a policy pins it or because it has no
 * more replicas than its minimum. If so, returns a `Pin` with the required medium, if any.
 */
export function pinOf(reader: PointReader, locations: Locations, inode: InodeId): Pin | undefined {
  const policies = nearest(reader, inode, ["pin", "replication"]);
  const pin = policies.get("pin")?.policy.pin;
  if (pin !== undefined) return pin;
  const min = policies.get("replication")?.policy.replication?.min ?? 0;
  if (min === 0) return undefined;
  return locations.holderCount(inode) <= min ? { medium: undefined } : undefined;
}

/**
 * Returns the minimum replica count for one block file, which depends on whether it is persisted.
 */
export function minOf({ isStored, wanted }: Part, target: TargetReplicas): number {
  return isStored ? target.stored : Math.max(target.unstored, wanted);
}

/**
 * Returns the separately replicated parts of a file: its dirty block files and its UFS object.
 * Skips a block file that is still being written.
 */
export async function partsOf(
  reader: StateReader,
  locations: Locations,
  inode: InodeId,
): Promise<Part[]> {
  // A fully persisted file has no dirty block files, so skip the scan.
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
      const holders = live.filter((holder) => acceptsNewReplicas(reader, holder) && isSafe(holder));
      const leaving = live.filter((holder) => !holders.includes(holder));
      // When replicas move off a draining worker, the target must not fall below the current
      // replica count. Replicas on failing disks are left out of that count.
      const before = leaving.length === 0 ? 0 : live.filter(isSafe).length;
      const wanted = Math.max(each.wanted ?? 1, before);
      return { writeId, size, isStored: false, holders, leaving, wanted };
    });
  if (node.source === undefined) return parts;
  const { writeId, size } = node.source;
  const holders = wholeReplicas(reader, locations, { inode, writeId, size }).filter((holder) =>
    acceptsNewReplicas(reader, holder),
  );
  return [...parts, { writeId, size, isStored: true, holders, leaving: [], wanted: 0 }];
}

/** Returns the live workers, except suspect ones, that reported a complete replica of a block file. */
export function wholeReplicas(
  reader: PointReader,
  locations: Locations,
  options: { readonly inode: InodeId; readonly writeId: WriteId; readonly size: number },
): WorkerId[] {
  const { blockSizeBytes } = clusterOf(reader)!;
  return locations.workersOf(options).filter((worker) => {
    const { state, isSuspect } = workerOf(reader, worker) ?? {};
    return (
      state === "live" &&
      !isSuspect &&
      locations.holds(worker, options, options.size, blockSizeBytes)
    );
  });
}

/** Returns a file's actual and target replica counts, or undefined if it has no data. */
export async function fileReplicas(
  reader: StateReader,
  locations: Locations,
  inode: Inode,
): Promise<FileReplicas | undefined> {
  const parts = await partsOf(reader, locations, inode.id);
  if (parts.length === 0) return undefined;
  const wanted = targetReplicas(replicaPolicyOf(reader, inode.id), inode, clockOf(reader).wallTime);
  const present: number[] = [];
  for (const part of parts) {
    // Count per block range, because partial replicas can add up to a complete one.
    const ranges = part.isStored
      ? await underReplicatedRanges(reader, locations, {
          inode: inode.id,
          part,
          replicas: Infinity,
        })
      : [part];
    for (const { holders } of ranges) present.push(holders.length);
  }
  return {
    present: present.reduce((min, each) => Math.min(min, each)),
    min: Math.max(...parts.map((part) => minOf(part, wanted))),
    max: wanted.max,
  };
}
