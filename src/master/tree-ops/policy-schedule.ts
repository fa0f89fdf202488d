/**
 * Runs migration policies (rules that migrate files between union mount layers) when they are due.
 * Runs on the leader. The schedule is in the replicated state, so it survives a leader change.
 */
import type { DataPolicyId } from "../../lib/ids.ts";
import type { DataPolicyInfo } from "../../rpc/protocol/types/tree-ops.ts";
import { dataPoliciesOf } from "../state/core/queries.ts";
import { whyPolicyCannotRun } from "../state/tree-ops/data-policies.ts";
import { repeatWhileLeading, type LeaderContext } from "../runtime/leader-loop.ts";

const intervalMs = 5000;
/** Retry delay after a rejected run, for example because too many data jobs are running. */
const refusedPauseMs = 60_000;

export function scheduleDataPolicies(context: LeaderContext): Promise<void> {
  const { reader, propose, leaderTerm, clock, logger } = context;
  /** Monotonic time of the next attempt for each rejected policy. */
  const retryAtMs = new Map<DataPolicyId, number>();
  const isDue = ({ id, nextRunAt, running }: DataPolicyInfo) => {
    if (nextRunAt === undefined || running !== undefined) return false;
    // It rests, and `weir status` reports it.
    if (whyPolicyCannotRun(reader, id) !== undefined) return false;
    const isPaused = clock.monotonicMs() < (retryAtMs.get(id) ?? 0);
    return !isPaused && nextRunAt.sec * 1000 <= clock.wallMs();
  };
  const step = async () => {
    const due = dataPoliciesOf(reader).filter(isDue);
    if (due.length === 0) return;
    const commands = due.map(({ name }) => {
      return { kind: "runDataPolicy", name, isDryRun: false } as const;
    });
    const results = await propose(commands, leaderTerm.signal);
    results.forEach((result, i) => {
      const { id, name } = due[i]!;
      retryAtMs.delete(id);
      if (result.ok) return;
      retryAtMs.set(id, clock.monotonicMs() + refusedPauseMs);
      logger.warn({ policy: name, error: result.detail }, "a migration policy cannot run");
    });
  };
  const operation = "Cannot start the scheduled migration policies";
  return repeatWhileLeading(context, { operation, pauseMs: intervalMs, step });
}
