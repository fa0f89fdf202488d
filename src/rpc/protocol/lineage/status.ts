/** Wire types for watching recorded jobs: their live state, reruns, and the risk of a loss. */
import { fieldSince } from "../../../lib/codec/additions.ts";
import {
  boolean,
  type Infer,
  list,
  name,
  optional,
  struct,
  text,
  unsigned,
  word,
} from "../../../lib/codec/schema.ts";
import { lineageId, workerId } from "../ids.ts";
import { lineageInput, lineageNode } from "./jobs.ts";

export const jobStatus = struct({
  node: lineageNode,
  /**
   * The job's state. For a finished job, it describes the outputs: `lost`, `cached` (some exist
   * only on workers), `persisted` or `deleted`. `diverged`: a rerun gave another result.
   */
  condition: word(
    "recorded",
    "queued",
    "running",
    "recovering",
    "failed",
    "lost",
    "cached",
    "persisted",
    "deleted",
    "diverged",
  ),
  /** Why a `queued` job is not running. Continues "The job waits for". */
  waitsFor: optional(text),
  /** The job's command line, truncated for display. */
  command: text,
  /** The worker of the latest attempt. */
  worker: optional(workerId),
  /** The first few of the `sourceCount` inputs that no visible job produces. */
  sources: list(lineageInput),
  sourceCount: unsigned(),
  /** While an update is pending: the job's other version, for which this status stands too. */
  otherId: fieldSince(18, lineageId),
});
export type JobStatus = Infer<typeof jobStatus>;

/** A rerun of a job whose outputs were lost. Times are in milliseconds since 1970. */
export const recoveryInfo = struct({
  lineage: lineageId,
  /** The job's first output. */
  path: name,
  state: word("queued", "running", "done", "failed", "interrupted"),
  worker: optional(workerId),
  startedAtMs: unsigned(),
  endedAtMs: optional(unsigned()),
});
export type RecoveryInfo = Infer<typeof recoveryInfo>;

const affectedFiles = struct({
  files: unsigned(),
  bytes: unsigned(),
  examples: list(struct({ path: name, size: unsigned() })),
});

/**
 * Predicts which files would be recomputed, and which lost for good, if a given worker failed now.
 */
export const lossImpact = struct({
  recomputed: affectedFiles,
  lost: affectedFiles,
  /** The jobs that would run, in dependency order. */
  steps: list(lineageNode),
  /** Whether the worker holds more files than were examined. */
  more: boolean,
});
export type LossImpact = Infer<typeof lossImpact>;

/** A job's output files that were removed or modified after the job produced them. */
export const outputChanges = struct({
  /** The first differences. */
  changes: list(struct({ path: name, change: word("removed", "modified") })),
  /** The number of all differences. */
  count: unsigned(),
});
export type OutputChanges = Infer<typeof outputChanges>;
