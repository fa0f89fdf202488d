/** The reasons for which a change has not reached the UFS (docs/operations/troubleshooting.md). */
import { openWord } from "../../lib/codec/additions.ts";
import { appended, type Infer, struct, text, unsigned } from "../../lib/codec/schema.ts";
import type { WritebackOpId } from "../../lib/ids.ts";

const waitReasons = [
  // Of an operation that may start, or has.
  "starting",
  "inFlight",
  "rateLimit",
  "noWorker",
  "busyWorkers",
  // Of one that may not (master/writeback/start-decision.ts).
  "notLoaded",
  "noSlot",
  "failed",
  "earlierOp",
  "markerAfterData",
  "markerHeld",
  "openReaders",
  "backoff",
  "lostData",
  "storeRefuses",
  "unreportedWorkers",
  "earlierLeader",
  "deleteBatch",
  "busyProgram",
  "moreChanges",
  "coalescing",
  "jobInput",
  "nextSave",
  // Of a file without an operation.
  "open",
  "unfinishedOverwrite",
  "reverting",
  "mustCache",
  "lazyOutput",
  "notRequested",
] as const;
export type WaitReason = (typeof waitReasons)[number];

export const writebackWait = struct({
  reason: openWord(...waitReasons),
  /** The rest of a sentence whose subject is the change, such as "waits behind a backlog". */
  detail: text,
  /** The operation that must end first. */
  blocker: appended(unsigned<WritebackOpId>()),
  /** Behind a backlog: the number of earlier operations in the mount's queue. */
  ahead: appended(unsigned()),
  /** Time until the next retry. */
  nextAttemptMs: appended(unsigned()),
});
export type WritebackWait = Infer<typeof writebackWait>;
