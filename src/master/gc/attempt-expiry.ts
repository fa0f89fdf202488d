/** Drops the failed attempts and the checkpoints of jobs after `master.failedRunAgeMs`. */
import { decode } from "../../lib/codec/schema.ts";
import { keptAttempts } from "../../rpc/protocol/lineage/saved-files.ts";
import { keysOf } from "../reads/listings.ts";
import { type LeaderContext, repeatWhileLeading } from "../runtime/leader-loop.ts";
import { allKeptAttemptsRange } from "../state/core/keys.ts";
import { lineageOf } from "../state/core/queries.ts";

const maxPauseMs = 600_000;

export function startAttemptExpiry(
  context: LeaderContext,
  { ageMs, clusterTimeMs }: { readonly ageMs: number; readonly clusterTimeMs: () => number },
): void {
  const { reader, propose, leaderTerm } = context;
  void repeatWhileLeading(context, {
    operation: "Cannot remove the files of failed jobs",
    pauseMs: Math.min(ageMs / 4, maxPauseMs),
    step: async () => {
      for await (const [key, value] of keysOf(reader, allKeptAttemptsRange)) {
        const { place, attempts } = decode(keptAttempts, value, key);
        const epochs = attempts
          .filter(({ keptMs }) => clusterTimeMs() - keptMs >= ageMs)
          .filter((each) => !each.hasCheckpoint || !lineageOf(reader, each.lineage)?.running)
          .map(({ epoch }) => epoch);
        if (epochs.length > 0)
          await propose([{ kind: "dropAttempts", place, epochs }], leaderTerm.signal);
      }
    },
  });
}
