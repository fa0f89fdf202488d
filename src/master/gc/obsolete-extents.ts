/** Deletes the metadata of extents that are no longer part of their file, as after truncation. */
import type { CommandOf } from "../../rpc/protocol/commands.ts";
import type { StateReader } from "../metastore/types.ts";
import { clearingsPage } from "../reads/listings.ts";
import type { LeaderContext } from "../runtime/leader-loop.ts";
import { clearStepLimit } from "../state/extents/extent-rows.ts";
import { awaitsUpload, isKeptGeneration } from "../state/extents/previous-content.ts";
import { clearingStep } from "../state/extents/truncation.ts";
import { clearingKey } from "../state/core/keys.ts";
import { clearing } from "../state/core/model.ts";
import { inodeOf } from "../state/core/queries.ts";

const pageLimit = 500;
/** Maximum log entries per call, so that the leader's other cleanup tasks also get to run. */
const maxSteps = 200;
const filesPerEntry = 64;

type ClearExtents = CommandOf<"clearExtents">;

export interface ObsoleteExtentsOptions extends LeaderContext {
  /** While this is true, previous content is kept during an overwrite only for its upload. */
  readonly isShortOfSpace: () => boolean;
}

/** Deletes obsolete extents with small log entries, so that other requests can interleave. */
export async function clearObsoleteExtents(context: ObsoleteExtentsOptions): Promise<void> {
  for (let steps = 0; steps < maxSteps;) {
    const waiting = await clearingsPage(context.reader, pageLimit, ({ inode, generation }) => {
      const file = inodeOf(context.reader, inode);
      if (awaitsUpload(file, generation)) return false;
      return !isKeptGeneration(file, generation) || context.isShortOfSpace();
    });
    if (waiting.length === 0) return;
    for await (const commands of entriesFor(context.reader, waiting)) {
      await context.propose(commands, context.leaderTerm.signal);
      if (++steps === maxSteps) return;
    }
  }
}

/**
 * Yields one command per item, in batches that delete at most `clearStepLimit` extents. A multipart
 * upload leaves up to 10,000 small items. With a log entry for each, a write to a truncated file
 * would time out behind them.
 */
async function* entriesFor(
  reader: StateReader,
  waiting: readonly Omit<ClearExtents, "kind">[],
): AsyncGenerator<ClearExtents[], void> {
  let batch: ClearExtents[] = [];
  let extentCount = 0;
  for (const { inode, generation } of waiting) {
    const from = reader.read(clearing, clearingKey(inode, generation))?.from ?? 0;
    const step = clearingStep({ inode, generation, from });
    const { length } = await reader.iterate(step, step.limit);
    const isFull = batch.length === filesPerEntry || extentCount + length > clearStepLimit;
    // A second command for one file would load all of its extents; see `contentOf`.
    if (isFull || batch.at(-1)?.inode === inode) {
      yield batch;
      batch = [];
      extentCount = 0;
    }
    batch.push({ kind: "clearExtents", inode, generation });
    extentCount += length;
  }
  yield batch;
}
