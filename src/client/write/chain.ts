/** Chooses the replication chain for a write. Pure. */
import { WeirError } from "../../lib/errors.ts";
import type { WorkerId } from "../../lib/ids.ts";
import { type Candidate, inOrder, type PlacementRequest, rotateLeft } from "./placement.ts";

export interface ChainRequest extends PlacementRequest {
  readonly writeReplicas: number;
  /** Number of earlier failed attempts for this block file. */
  readonly attempt: number;
}

/**
 * Picks up to `writeReplicas` workers in placement order, on distinct hosts if possible. Skips
 * recently failed workers unless all have failed. From the third attempt on, rotates the first
 * worker, because only that one can fail a chain.
 * @throws WeirError `Unavailable` if no worker is live
 */
export function chooseChain(candidates: readonly Candidate[], wanted: ChainRequest): WorkerId[] {
  if (candidates.length === 0) {
    throw new WeirError(
      "Unavailable",
      "Cannot write: no worker is live; start one with `weir worker`, or see `weir workers ls` for those that are lost or drained",
    );
  }
  const trusted = candidates.filter((candidate) => !candidate.distrusted);
  const ranked = inOrder(trusted.length > 0 ? trusted : candidates, wanted);
  const left = [...rotateLeft(ranked, Math.max(0, wanted.attempt - 1))];
  const chain: Candidate[] = [];
  while (chain.length < wanted.writeReplicas && left.length > 0) {
    const hosts = chain.map(({ worker }) => worker.host);
    const elsewhere = left.findIndex(({ worker }) => !hosts.includes(worker.host));
    chain.push(...left.splice(Math.max(0, elsewhere), 1));
  }
  return chain.map(({ worker }) => worker.id);
}
