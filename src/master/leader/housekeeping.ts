/**
 * Runs the leader's periodic cleanup tasks in turn. Each task reads the current state and does a
 * limited amount of work per round.
 */
import { type AbandonedWritesOptions, forgetAbandonedWrites } from "../gc/abandoned-writes.ts";
import { startLinkPinSweeper } from "../gc/link-pins.ts";
import { clearObsoleteExtents, type ObsoleteExtentsOptions } from "../gc/obsolete-extents.ts";
import { OrphanSweeper, type OrphanSweeperOptions } from "../gc/orphan-sweeper.ts";
import { HolderCheck, type HolderCheckOptions } from "../replication/holder-check.ts";
import {
  closeExpiredSessions,
  type ExpiryContext,
  newMissedTurns,
  revokeOverdueLeases,
} from "../sessions/expiry.ts";
import { FailureDetector, type FailureDetectorOptions } from "../workers/failure-detector.ts";
import { repeatWhileLeading } from "../runtime/leader-loop.ts";

const intervalMs = 500;
const abandonedIntervalMs = 600_000;

type HousekeepingOptions = FailureDetectorOptions &
  AbandonedWritesOptions &
  OrphanSweeperOptions &
  ExpiryContext &
  ObsoleteExtentsOptions &
  Pick<HolderCheckOptions, "repair">;

/** Starts the cleanup tasks. They stop when the leader term ends. */
export function startHousekeeping(options: HousekeepingOptions): void {
  const failures = new FailureDetector(options);
  const orphans = new OrphanSweeper(options);
  const missedTurns = newMissedTurns();
  const holders = new HolderCheck({
    ...options,
    propose: (commands) => options.propose(commands, options.leaderTerm.signal),
  });
  // The detector takes a late step for a stall, so it does not wait for the other tasks.
  void repeatWhileLeading(options, {
    operation: "Cannot record that a worker is silent",
    pauseMs: intervalMs,
    step: () => failures.step(),
  });
  void repeatWhileLeading(options, {
    operation: "Cannot run housekeeping",
    pauseMs: intervalMs,
    step: async () => {
      await holders.step();
      await closeExpiredSessions(options);
      await revokeOverdueLeases(options, missedTurns);
      await clearObsoleteExtents(options);
      await orphans.step();
    },
  });
  void repeatWhileLeading(options, {
    operation: "Cannot remove the records of abandoned writes",
    pauseMs: abandonedIntervalMs,
    step: () => forgetAbandonedWrites(options),
  });
  startLinkPinSweeper(options);
}
