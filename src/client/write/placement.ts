/** Placement policies, which order the workers for new writes. Pure. */
import type { InodeId, WorkerId } from "../../lib/ids.ts";
import type { WorkerInfo } from "../../rpc/protocol/types/workers.ts";
import { spread } from "../../rpc/failure-domains.ts";
import { WeirError } from "../../lib/errors.ts";

/**
 * `local`: co-located workers first, then by free space. `space`: most free space first. `hash`: by
 * inode, weighted by capacity, so that all clients agree. `round-robin`: round robin.
 */
export type Placement = "local" | "space" | "hash" | "round-robin";

export interface Candidate {
  readonly worker: WorkerInfo;
  /** Whether this process can read the worker's storage directly. */
  readonly shared: boolean;
  /** A transfer to or from the worker failed recently. */
  readonly distrusted: boolean;
}

export interface PlacementRequest {
  readonly placement: Placement;
  readonly inode: InodeId;
  /** Number of block files placed so far. Round-robin placement uses it to pick the worker. */
  readonly turn: number;
}

/** Sorts the candidates by preference. */
export function inOrder(
  candidates: readonly Candidate[],
  { placement, inode, turn }: PlacementRequest,
): readonly Candidate[] {
  const byId = candidates.toSorted((a, b) => a.worker.id - b.worker.id);
  const bySpace = () => byId.toSorted((a, b) => spaceOf(b.worker) - spaceOf(a.worker));
  switch (placement) {
    case "local":
      return bySpace().toSorted((a, b) => Number(b.shared) - Number(a.shared));
    case "space":
      return bySpace();
    case "hash":
      return byId.toSorted(
        (a, b) => rendezvousScore(inode, a.worker) - rendezvousScore(inode, b.worker),
      );
    case "round-robin":
      return rotateLeft(byId, turn);
  }
}

/** Rotates a list left by `by` positions. */
function rotateLeft<T>(all: readonly T[], by: number): readonly T[] {
  const first = by % Math.max(all.length, 1);
  return [...all.slice(first), ...all.slice(0, first)];
}

/** Returns the bytes available for writes, counting evictable data as free. */
export function spaceOf({ tiers, dirtyBytes }: WorkerInfo): number {
  return quotaOf(tiers) - (dirtyBytes ?? tiers.reduce((sum, { usedBytes }) => sum + usedBytes, 0));
}

function quotaOf(tiers: WorkerInfo["tiers"]): number {
  return tiers.reduce((sum, { quotaBytes }) => sum + quotaBytes, 0);
}

/** Returns the weighted rendezvous hash score; the lowest wins. Weights are worker capacities. */
function rendezvousScore(inode: InodeId, { id, tiers }: WorkerInfo): number {
  let mixed = Math.imul(inode ^ Math.imul(id, 0x9e3779b1), 0x85ebca6b);
  mixed = Math.imul(mixed ^ (mixed >>> 13), 0xc2b2ae35);
  const drawn = (((mixed ^ (mixed >>> 16)) >>> 0) + 0.5) / 2 ** 32;
  return -Math.log(drawn) / Math.max(quotaOf(tiers), 1);
}

export interface ChainRequest extends PlacementRequest {
  readonly writeReplicas: number;
  /** Number of earlier failed attempts for this block file. */
  readonly attempt: number;
}

/**
 * Picks up to `writeReplicas` workers for a replication chain, spread over zones and hosts. Skips
 * recently failed workers unless all have failed. A write fails only if the chain's first worker
 * does, so from the third attempt on, each attempt starts with a different worker.
 * @throws WeirError `Unavailable` if no worker is live
 */
export function chooseChain(candidates: readonly Candidate[], request: ChainRequest): WorkerId[] {
  if (candidates.length === 0) {
    throw new WeirError(
      "Unavailable",
      "Cannot write: no worker is live; start one with `weir worker`, or see `weir workers ls` for those that are lost or drained",
    );
  }
  const trusted = candidates.filter((candidate) => !candidate.distrusted);
  const ranked = inOrder(trusted.length > 0 ? trusted : candidates, request);
  const workers = rotateLeft(ranked, Math.max(0, request.attempt - 1)).map(({ worker }) => worker);
  return spread(workers, request.writeReplicas).map(({ id }) => id);
}
