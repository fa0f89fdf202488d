/** Deletes the metadata of extents that are no longer part of their file, as after truncation. */
import { clearingsPage } from "../reads/listings.ts";
import type { LeaderContext } from "../runtime/leader-loop.ts";

const pageLimit = 500;
/** Maximum commands per call, so that the leader's other cleanup tasks also get to run. */
const maxSteps = 200;

/** Deletes obsolete extents with small commands, so that other requests can interleave. */
export async function clearObsoleteExtents(context: LeaderContext): Promise<void> {
  for (let steps = 0; steps < maxSteps; ) {
    const waiting = await clearingsPage(context.reader, pageLimit);
    if (waiting.length === 0) return;
    for (const each of waiting) {
      await context.propose([{ kind: "clearExtents", ...each }], context.leaderTerm.signal);
      if (++steps === maxSteps) return;
    }
  }
}
