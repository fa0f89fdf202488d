/** Drops the failed attempts and the checkpoints of jobs after `master.failedRunAgeMs`. */
import { decode } from "../../lib/codec/schema.ts";
import type { LineageId } from "../../lib/ids.ts";
import { type KeptAttempt, keptAttempts } from "../../rpc/protocol/lineage/saved-files.ts";
import { keysOf } from "../reads/listings.ts";
import { type LeaderContext, repeatWhileLeading } from "../runtime/leader-loop.ts";
import { allKeptAttemptsRange } from "../state/core/keys.ts";
import { lineageOf } from "../state/core/lineage-queries.ts";

const maxPauseMs = 600_000;

interface ExpiryOptions {
  readonly ageMs: number;
  readonly clusterTimeMs: () => number;
  /** Returns the jobs that are running, or are queued again after an interruption. */
  readonly attempted: () => Iterable<LineageId>;
}

export function startAttemptExpiry(context: LeaderContext, options: ExpiryOptions): void {
  void repeatWhileLeading(context, {
    operation: "Cannot remove the files of failed jobs",
    pauseMs: Math.min(options.ageMs / 4, maxPauseMs),
    step: () => expireAttempts(context, options),
  });
}

export async function expireAttempts(
  { reader, propose, leaderTerm }: LeaderContext,
  { ageMs, clusterTimeMs, attempted }: ExpiryOptions,
): Promise<void> {
  // A repeated `weir run` is a new version of the job. Until its first save, its only checkpoint is
  // the one that names the failed version.
  const isInUse = ({ hasCheckpoint, lineage, resumeKey }: KeptAttempt) =>
    hasCheckpoint &&
    (lineageOf(reader, lineage)?.running !== undefined ||
      Iterator.from(attempted()).some((id) => lineageOf(reader, id)?.resumeKey === resumeKey));
  for await (const [key, value] of keysOf(reader, allKeptAttemptsRange)) {
    const { place, attempts } = decode(keptAttempts, value, key);
    const epochs = attempts
      .filter((each) => clusterTimeMs() - each.keptMs >= ageMs && !isInUse(each))
      .map(({ epoch }) => epoch);
    if (epochs.length > 0)
      await propose([{ kind: "dropAttempts", place, epochs }], leaderTerm.signal);
  }
}
