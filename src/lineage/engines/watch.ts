/**
 * Waiting for a job on an engine. Its mailbox is looked at often, which is cheap; the engine, which many share, is asked ever more
 * rarely, and at once when the mailbox says that the job is over.
 */
import { sleepOn, systemClock, timeoutSignal } from "../../lib/clock.ts";
import { hasCode } from "../../lib/errors.ts";
import type { EngineState } from "./engine.ts";
import type { Mailbox } from "./mailbox.ts";
import type { NodeTimes } from "./node-script.ts";

export interface EngineTimes extends NodeTimes {
  /** How long a job may wait for a node. */
  readonly queueMs: number;
}

export type EngineEnd = Exclude<EngineState, { kind: "inFlight" }>;

export interface Watched {
  readonly mailbox: Mailbox;
  readonly stateOf: () => Promise<EngineState>;
  /** From its beginning on, after which it is given up whatever its node says. */
  readonly lifetimeMs: number;
  readonly signal: AbortSignal;
}

const shortestPauseMs = 25;
/** Between two questions to the engine. */
const longestPauseMs = 10_000;

/** How the job has ended for its engine; `lost` also when it is given up, and after the signal. */
export async function untilEnd(
  { mailbox, stateOf, lifetimeMs, signal }: Watched,
  { beatMs, silenceMs, queueMs }: EngineTimes,
): Promise<EngineEnd> {
  const [phase, pulse] = [new Unchanged(), new Unchanged()];
  let askedMs = performance.now();
  let detail = "it was submitted";
  const lost = (why: string): EngineEnd => ({ kind: "lost", detail: `${why}; ${detail}` });
  while (!signal.aborted) {
    const report = await mailbox.report();
    const hasBegun = report.runCount > 0;
    const phaseMs = phase.forMs(report.isOver ? "over" : hasBegun);
    const silentMs = Math.min(phaseMs, pulse.forMs(report.pulse));
    const pauseMs = Math.max(report.isOver ? 0 : beatMs, Math.min(phaseMs / 2, longestPauseMs));
    if (performance.now() - askedMs >= pauseMs) {
      const state = await stateOf().catch(asInFlight);
      if (state.kind !== "inFlight") return state;
      [askedMs, detail] = [performance.now(), state.detail];
    }
    if (!hasBegun) {
      if (phaseMs > queueMs)
        return lost(`it has not begun within ${queueMs} ms (worker.engine.queueMs)`);
    } else if (silentMs > silenceMs) {
      return lost(`nothing was heard of it for ${silenceMs} ms (worker.engine.silenceMs)`);
    } else if (phaseMs > lifetimeMs) {
      return lost("it goes on long after its timeout");
    }
    await sleepOn(systemClock, Math.min(shortestPauseMs + phaseMs / 20, beatMs), signal);
  }
  return lost("the attempt was cancelled");
}

/** Waits until a job whose lease was revoked does not run, but not for a node that has died. */
export async function untilQuiet(
  mailbox: Mailbox,
  { beatMs, killGraceMs }: NodeTimes,
): Promise<void> {
  const attemptTimeout = timeoutSignal(killGraceMs + 5 * beatMs);
  while (!attemptTimeout.aborted) {
    const { runCount, isOver } = await mailbox.report();
    if (runCount === 0 || isOver) return;
    await sleepOn(systemClock, shortestPauseMs, attemptTimeout);
  }
}

/** A job goes on while its engine is away, or takes no credentials that are being renewed. */
function asInFlight(thrown: unknown): EngineState {
  if (!hasCode(thrown, "Unavailable", "ConfigInvalid")) throw thrown;
  return { kind: "inFlight", detail: thrown.message };
}

/** Tells for how long it has been shown the same value. */
class Unchanged {
  #value: unknown;
  #sinceMs = 0;

  forMs(value: string | boolean): number {
    if (value !== this.#value) [this.#value, this.#sinceMs] = [value, performance.now()];
    return performance.now() - this.#sinceMs;
  }
}
