/** Deletes the metadata of extents that are no longer part of their file, as after truncation. */
import { clearingsPage } from "../reads/listings.ts";
import type { LeaderContext } from "../runtime/leader-loop.ts";
import { awaitsUpload, isKeptGeneration } from "../state/content/previous-content.ts";
import { inodeOf } from "../state/core/queries.ts";

const pageLimit = 500;
/** Maximum commands per call, so that the leader's other cleanup tasks also get to run. */
const maxSteps = 200;

export interface ObsoleteExtentsOptions extends LeaderContext {
  /** While this is true, previous content is kept during an overwrite only for its upload. */
  readonly isShortOfSpace: () => boolean;
}

/** Deletes obsolete extents with small commands, so that other requests can interleave. */
export async function clearObsoleteExtents(context: ObsoleteExtentsOptions): Promise<void> {
  for (let steps = 0; steps < maxSteps; ) {
    const waiting = await clearingsPage(context.reader, pageLimit, ({ inode, generation }) => {
      const file = inodeOf(context.reader, inode);
      if (awaitsUpload(file, generation)) return false;
      return !isKeptGeneration(file, generation) || context.isShortOfSpace();
    });
    if (waiting.length === 0) return;
    for (const each of waiting) {
      await context.propose([{ kind: "clearExtents", ...each }], context.leaderTerm.signal);
      if (++steps === maxSteps) return;
    }
  }
}
