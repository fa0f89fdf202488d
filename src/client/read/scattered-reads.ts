/**
 * Serves one handle's small, scattered reads with a bare probe each, which costs much less than a hedged
 * stream. A probe of data that is cold or local is wasted, so misses make probes rarer.
 */
import { maxProbeBytes } from "../../blocks/types.ts";
import { type Cursor, pieceAt } from "./block-ranges.ts";
import type { ReplicaChoice } from "./replica-choice.ts";
import type { Transfers } from "./transfers.ts";

/** While probes keep missing, one is tried only once in this many reads. */
const maxStreamsBetweenProbes = 64;
const probe = { ufs: undefined, holders: undefined, cache: false };

export class ScatteredReads {
  /** This many streams must come before the next probe. */
  streamsDue = 4;
  #missesInRow = 0;
  #hasMissed = false;

  mayProbe({ layout }: Cursor, length: number): boolean {
    return this.streamsDue <= 0 && length <= maxProbeBytes && layout.promote !== true;
  }

  /** Returns undefined if the probe misses or is late. */
  async read(
    { transfers, replicas }: { readonly transfers: Transfers; readonly replicas: ReplicaChoice },
    cursor: Cursor,
    length: number,
  ): Promise<Uint8Array | undefined> {
    const piece = pieceAt(cursor, length);
    const worker = transfers.routesOf(piece, "get", this.#hasMissed)[0]?.worker;
    if (worker === undefined) return undefined;
    const late = new AbortController();
    const cancelTimer = replicas.whenLate(() => late.abort());
    await transfers.request(worker, piece, probe, late.signal);
    cancelTimer();
    if (piece.content === undefined) {
      this.#hasMissed = true;
      this.streamsDue = Math.min(2 ** this.#missesInRow++, maxStreamsBetweenProbes);
    } else this.#missesInRow = 0;
    return piece.content;
  }
}
