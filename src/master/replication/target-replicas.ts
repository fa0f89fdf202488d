/**
 * Computes a file's target replica count from its policies, and its actual replica count.
 *
 * The `replication` minimum and `pin` policies apply to all data; `writeReplicas` applies only
 * until the data is persisted. Once a TTL with the action `free` expires, persisted data needs no
 * cached replicas, unless it is pinned.
 */
import type { InodeId, WorkerId, WriteId } from "../../lib/ids.ts";
import type { FileReplicas, Timestamp } from "../../rpc/protocol/namespace.ts";
import type { Medium } from "../../rpc/protocol/types/workers.ts";
import type { Pin } from "../../rpc/protocol/path-policy.ts";
import type { Inode } from "../state/core/model.ts";
import { nearest } from "../state/core/path-policies.ts";
import { clockOf, clusterOf, inodeOf, workerOf } from "../state/core/queries.ts";
import {
  acceptsNewReplicas,
  liveHoldersOf,
  writerLeaseOf,
} from "../state/core/block-file-queries.ts";
import { hasElapsed } from "../state/policies/ttl.ts";
import type { PointReader, StateReader } from "../metastore/types.ts";
import { allOf, type CachedReplica, storedObjectOf } from "./cache-plan.ts";
import { type Caches, replicasToFree } from "./cached-replicas.ts";
import { blockFilesOf } from "../reads/listings.ts";
import type { Locations } from "../workers/locations.ts";

/** An unpersisted block file, the unit in which dirty data is replicated. */
export interface Part {
  readonly writeId: WriteId;
  readonly size: number;
  /** Live workers that retain the data. Excludes `leaving`. */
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
export function surplusReplicas(caches: Caches, inode: Inode): Promise<CachedReplica[]> {
  const { reader } = caches;
  const target = targetReplicas(replicaPolicyOf(reader, inode.id), inode, clockOf(reader).wallTime);
  return replicasToFree(caches, inode, target.stored);
}

/**
 * Decides whether a worker must keep a file cached, because a policy pins it or because the worker
 * is a home of its minimum replicas. If so, returns a `Pin` with the required medium, if any.
 */
export function pinOf(
  { reader, plan }: Pick<Caches, "reader" | "plan">,
  inode: InodeId,
  worker: WorkerId,
): Pin | undefined {
  const policies = nearest(reader, inode, ["pin", "replication"]);
  const pin = policies.get("pin")?.policy.pin;
  if (pin !== undefined) return pin;
  const min = policies.get("replication")?.policy.replication?.min ?? 0;
  const file = min === 0 ? undefined : inodeOf(reader, inode);
  if (file === undefined) return undefined;
  const object = storedObjectOf(file);
  // Any worker may own stripes of a large file, and a dirty file's holders will be its last holders.
  // Every replica that counts towards the minimum is protected, or loads would evict each other.
  const isHome =
    !object ||
    plan().isLarge(object) ||
    object.lastHolders.includes(worker) ||
    plan()
      .homesOf(object, min + plan().suspectCount)
      .includes(worker);
  return isHome ? { medium: undefined } : undefined;
}

/** Returns the minimum replica count for an unpersisted block file. */
export function minOf({ wanted }: Part, target: TargetReplicas): number {
  return Math.max(target.unstored, wanted);
}

/** Returns a file's dirty block files, except one that is still being written. */
export async function partsOf(
  reader: StateReader,
  locations: Locations,
  inode: InodeId,
): Promise<Part[]> {
  // A fully persisted file has no dirty block files, so skip the scan.
  const isInUfs = inodeOf(reader, inode)?.content.kind === "object";
  const blockFiles = isInUfs ? [] : await blockFilesOf(reader, inode);
  const node = inodeOf(reader, inode);
  // The file of a multipart upload is empty, but owns the block files of the parts.
  if (node?.kind !== "file" || (node.size === 0 && node.multipart?.kind !== "whole")) return [];
  return blockFiles
    .filter(({ references, staged }) => references > 0 && staged === undefined)
    .filter(({ writeId }) => writerLeaseOf(reader, { inode, writeId }) === undefined)
    .map(({ writeId, size, ...each }) => {
      const live = liveHoldersOf(reader, { ...each, size });
      const isSafe = (holder: WorkerId) => !locations.isEndangered(holder, { inode, writeId });
      const holders = live.filter((holder) => acceptsNewReplicas(reader, holder) && isSafe(holder));
      const leaving = live.filter((holder) => !holders.includes(holder));
      // When replicas move off a draining worker, the target must not fall below the current
      // replica count. Replicas on failing disks are left out of that count.
      const before = leaving.length === 0 ? 0 : live.filter(isSafe).length;
      const wanted = Math.max(each.wanted ?? 1, before);
      return { writeId, size, holders, leaving, wanted };
    });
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
      locations.hasWhole(worker, options, options.size, blockSizeBytes)
    );
  });
}

/** Returns a file's actual and target replica counts, or undefined if it has no data. */
export async function fileReplicas(
  { reader, locations, lookup, plan }: Caches & { reader: StateReader; locations: Locations },
  inode: Inode,
): Promise<FileReplicas | undefined> {
  const parts = await partsOf(reader, locations, inode.id);
  const object = storedObjectOf(inode);
  if (parts.length === 0 && object === undefined) return undefined;
  const wanted = targetReplicas(replicaPolicyOf(reader, inode.id), inode, clockOf(reader).wallTime);
  let present = parts.reduce((min, { holders }) => Math.min(min, holders.length), Infinity);
  const min = parts.reduce((max, part) => Math.max(max, minOf(part, wanted)), 0);
  if (object === undefined) return { present, min, max: wanted.max };
  const cached = await lookup.find(allOf(object));
  const counted = new Set(cached.workers.filter((worker) => acceptsNewReplicas(reader, worker)));
  for await (const stripe of plan().stripesOf(object)) {
    present = Math.min(present, cached.holdersOf(stripe).filter((id) => counted.has(id)).length);
    if (present === 0) break;
  }
  return { present, min: Math.max(min, wanted.stored), max: wanted.max };
}
