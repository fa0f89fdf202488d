/**
 * What the leader does again and again, a bounded step at a time, for as long as it leads.
 *
 * Invariants
 * 1. One step at a time: the rest before the next one begins at the end of the last.
 * 2. A step that fails is followed by the next. It is told, of each code at most once a minute; that a leader is busy, or is
 *    none any more, passes by itself and is not told.
 */
import { type Clock, sleepOn } from "../../lib/clock.ts";
import { type ErrorCode, hasCode, toWeirError } from "../../lib/errors.ts";
import type { Logger } from "../../lib/logger.ts";
import type { LeaderTerm } from "./leadership.ts";

/** The least rest after a failure. */
const failurePauseMs = 500;
const toldEveryMs = 60_000;

export interface LeaderLoop {
  /** Opens the message of what fails: "Cannot keep house". */
  readonly operation: string;
  /** Rest before each step. */
  readonly pauseMs: number;
  /** The first step has no rest before it. */
  readonly beginsAtOnce?: boolean;
  readonly step: () => Promise<void>;
  /** Whether there is nothing to do any more, for good; asked before each step. */
  readonly isDone?: () => boolean;
}

/** Resolves when the leader term is over, or all is done. */
export async function repeatWhileLeading(
  {
    leaderTerm,
    clock,
    logger,
  }: { leaderTerm: Pick<LeaderTerm, "signal">; clock: Clock; logger: Logger },
  { operation, pauseMs, beginsAtOnce = false, step, isDone = () => false }: LeaderLoop,
): Promise<void> {
  const { signal } = leaderTerm;
  const toldMs = new Map<ErrorCode, number>();
  let restMs = beginsAtOnce ? 0 : pauseMs;
  for (;;) {
    if (restMs > 0) await sleepOn(clock, restMs, signal);
    if (signal.aborted || isDone()) return;
    restMs = pauseMs;
    try {
      await step();
    } catch (thrown) {
      if (signal.aborted) return;
      restMs = Math.max(pauseMs, failurePauseMs);
      if (hasCode(thrown, "Busy", "NotLeader", "DiskFull")) continue;
      const { code, message } = toWeirError(thrown, operation);
      const nowMs = clock.monotonicMs();
      if (nowMs < (toldMs.get(code) ?? Number.NEGATIVE_INFINITY) + toldEveryMs) continue;
      toldMs.set(code, nowMs);
      logger.warn({ error: message }, `${operation}; it is tried again`);
    }
  }
}
