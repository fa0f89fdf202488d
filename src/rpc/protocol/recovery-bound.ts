/** How long it may take, and would take, to make outputs of recorded jobs again that are in no store. */
import { boolean, type Infer, optional, struct, unsigned } from "../../lib/codec/schema.ts";
import { lineageId } from "./ids.ts";

export const recoveryBound = struct({
  /** The longest that it may take: `master.recoveryTimeMaxMs`. */
  maxMs: unsigned(),
  /** The longest that it would take now, by past durations, were all lost that is in no store; 2^53 − 1 where nobody can tell. */
  longestMs: unsigned(),
  /** The job whose outputs take that long. */
  lineage: optional(lineageId),
  /** Jobs whose outputs would take longer than they may. */
  beyondBound: unsigned(),
  /** Jobs with outputs that are in no store. */
  unstoredJobs: unsigned(),
  /** Of these, those whose outputs are on their way there. */
  inTransit: unsigned(),
  /** Jobs that the live workers run at once. */
  slots: unsigned(),
  /** All recorded jobs were looked at: a new leader needs a while for many. */
  isComplete: boolean,
});
export type RecoveryBound = Infer<typeof recoveryBound>;
