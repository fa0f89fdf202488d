/**
 * Runs a periodic background task for the duration of a leader term.
 *
 * Invariants
 * 1. Steps never overlap. The pause starts when the previous step ends.
 * 2. The loop continues after a failure. It warns of `Busy`, `NotLeader` and `DiskFull` only if they
 *    last, and of any other error at once.
 */
import { type Clock, sleepOn } from "../../lib/clock.ts";
import { hasCode } from "../../lib/errors.ts";
import { FailureLog } from "../../lib/retry/failure-log.ts";
import type { Logger } from "../../lib/logger.ts";
import type { LeaderTerm } from "./leadership.ts";
import type { StateReader } from "../metastore/types.ts";
import type { Command, ResultOf } from "../../rpc/protocol/commands.ts";
import { type CommandResult, unwrap } from "../../rpc/protocol/command-result.ts";

/** Minimum pause after a failed step. */
const failurePauseMs = 500;

/** Proposes commands and resolves with one result for each, once they are applied. */
export type Propose = (
  commands: readonly Command[],
  signal: AbortSignal,
) => Promise<CommandResult[]>;

/** Proposes one command and returns its result. `operation` is the prefix of error messages. */
export async function execute<C extends Command>(
  proposer: { readonly propose: Propose },
  command: C,
  operation: string,
  signal: AbortSignal,
): Promise<ResultOf<C["kind"]>> {
  const [result] = await proposer.propose([command], signal);
  return unwrap(result!, operation) as ResultOf<C["kind"]>;
}

/** The dependencies that most leader-only services share. */
export interface LeaderContext {
  readonly reader: StateReader;
  readonly propose: Propose;
  readonly leaderTerm: LeaderTerm;
  readonly clock: Clock;
  readonly logger: Logger;
}

/** Lets a periodic scan of dirty replicas rest while nothing happens. */
export interface ChangeCounter {
  /** Grows with each change of the namespace, of the workers or of their reported replicas. */
  readonly changeCount: () => number;
}

type LoopContext = { leaderTerm: Pick<LeaderTerm, "signal">; clock: Clock; logger: Logger };

export interface LeaderLoop {
  /** Prefix for error messages, such as "Cannot run housekeeping". */
  readonly operation: string;
  /** Pause before each step. */
  readonly pauseMs: number;
  /** Skips the pause before the first step. */
  readonly beginsAtOnce?: boolean;
  readonly step: () => Promise<void>;
  /** Checked before each step. Returning true ends the loop. */
  readonly isDone?: () => boolean;
}

/** Repeats `step` until the leader term ends or `isDone` returns true. */
export async function repeatWhileLeading(
  { leaderTerm, clock, logger }: LoopContext,
  { operation, pauseMs, beginsAtOnce = false, step, isDone = () => false }: LeaderLoop,
): Promise<void> {
  const { signal } = leaderTerm;
  const refusals = new FailureLog("background work", { logger, clock });
  const errors = new FailureLog("background work", { logger, clock }, { graceMs: 0 });
  let delayMs = beginsAtOnce ? 0 : pauseMs;
  for (;;) {
    if (delayMs > 0) await sleepOn(clock, delayMs, signal);
    if (signal.aborted || isDone()) return;
    delayMs = pauseMs;
    try {
      await step();
      refusals.succeeded();
    } catch (thrown) {
      if (signal.aborted) return;
      delayMs = Math.max(pauseMs, failurePauseMs);
      const log = hasCode(thrown, "Busy", "NotLeader", "DiskFull") ? refusals : errors;
      log.failed(thrown, { operation });
    }
  }
}
