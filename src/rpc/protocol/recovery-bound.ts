/** The allowed and the estimated time to recompute unpersisted job outputs. */
import { boolean, type Infer, optional, struct, unsigned } from "../../lib/codec/schema.ts";
import { lineageId } from "./ids.ts";

export const recoveryBound = struct({
  /** The configured limit, `master.recoveryTimeMaxMs`. */
  maxMs: unsigned(),
  /** Worst-case recovery time, estimated from past runs; 2^53 − 1 if unknown. */
  longestMs: unsigned(),
  /** The job with the longest recovery time. */
  lineage: optional(lineageId),
  /** Number of jobs whose recovery would exceed the limit. */
  beyondBound: unsigned(),
  /** Number of jobs with unpersisted outputs. */
  unstoredJobs: unsigned(),
  /** Number of jobs whose outputs are being persisted. */
  inTransit: unsigned(),
  /** Number of jobs that the live workers can run concurrently. */
  slots: unsigned(),
  /** False while a new leader is still scanning the recorded jobs. */
  isComplete: boolean,
});
export type RecoveryBound = Infer<typeof recoveryBound>;
