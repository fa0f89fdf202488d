/** In which order workers are asked to hold what is written. Pure. */
import type { InodeId } from "../../lib/ids.ts";
import type { WorkerInfo } from "../../rpc/protocol/namespace.ts";

/**
 * `local`: first one whose storage this process shares, then those with most room. `space`: those with most room. `hash`: as the
 * number of the file says, more of them where a worker is larger, so that equal clients choose alike. `round-robin`: one after the other.
 */
export type Placement = "local" | "space" | "hash" | "round-robin";

export interface Candidate {
  readonly worker: WorkerInfo;
  /** This process reads the worker's storage directly. */
  readonly shared: boolean;
  /** A transfer with it failed a moment ago. */
  readonly distrusted: boolean;
}

export interface Placed {
  readonly placement: Placement;
  readonly inode: InodeId;
  /** How many block files were placed before. */
  readonly turn: number;
}

/** The candidates, those first that are to be chosen first. */
export function inOrder(
  candidates: readonly Candidate[],
  { placement, inode, turn }: Placed,
): readonly Candidate[] {
  const byId = candidates.toSorted((a, b) => a.worker.id - b.worker.id);
  const bySpace = () => byId.toSorted((a, b) => spaceOf(b.worker) - spaceOf(a.worker));
  switch (placement) {
    case "local":
      return bySpace().toSorted((a, b) => Number(b.shared) - Number(a.shared));
    case "space":
      return bySpace();
    case "hash":
      return byId.toSorted((a, b) => lotOf(inode, a.worker) - lotOf(inode, b.worker));
    case "round-robin":
      return turned(byId, turn);
  }
}

/** The same in the same order, beginning with another one. */
export function turned<T>(all: readonly T[], by: number): readonly T[] {
  const first = by % Math.max(all.length, 1);
  return [...all.slice(first), ...all.slice(0, first)];
}

/** What it need not keep gives way. */
export function spaceOf({ tiers, dirtyBytes }: WorkerInfo): number {
  return quotaOf(tiers) - (dirtyBytes ?? tiers.reduce((sum, { usedBytes }) => sum + usedBytes, 0));
}

function quotaOf(tiers: WorkerInfo["tiers"]): number {
  return tiers.reduce((sum, { quotaBytes }) => sum + quotaBytes, 0);
}

/**
 * The lowest lot wins, with a chance that goes by the size of the worker, and one that comes or goes changes nothing between
 * the others (weighted rendezvous hashing).
 */
function lotOf(inode: InodeId, { id, tiers }: WorkerInfo): number {
  let mixed = Math.imul(inode ^ Math.imul(id, 0x9e3779b1), 0x85ebca6b);
  mixed = Math.imul(mixed ^ (mixed >>> 13), 0xc2b2ae35);
  const drawn = (((mixed ^ (mixed >>> 16)) >>> 0) + 0.5) / 2 ** 32;
  return -Math.log(drawn) / Math.max(quotaOf(tiers), 1);
}
