/**
 * Waits for a job on an external compute engine. The job's status files (mailbox.ts) are cheap to
 * read and are polled often. The engine itself is polled with backoff, and immediately once those
 * files show that the job has ended.
 */
import { sleepOn, systemClock } from "../../lib/clock.ts";
import { hasCode } from "../../lib/errors.ts";
import { durationText } from "../../lib/units.ts";
import { policies } from "../../lib/retry/policies.ts";
import { pollUntil } from "../../lib/retry/retry.ts";
import type { OutputSink } from "../runner.ts";
import type { EngineState } from "./engine.ts";
import type { Mailbox } from "./mailbox.ts";
import type { NodeTimes } from "./node-script.ts";

export interface EngineTimes extends NodeTimes {
  /** How long a job may wait for a node. */
  readonly queueTimeoutMs: number;
}

export type EngineEnd = Exclude<EngineState, { kind: "inFlight" }>;

export interface Watched {
  readonly mailbox: Mailbox;
  /** Receives the job's output at each poll. */
  readonly output: Required<OutputSink>;
  readonly stateOf: () => Promise<EngineState>;
  /** Run time after which the job is abandoned, regardless of what its node reports. */
  readonly lifetimeMs: number | undefined;
  readonly signal: AbortSignal;
}

const shortestPauseMs = 25;
/** Maximum interval between engine polls. */
const longestPauseMs = 10_000;

/** Waits for the job's final state. Returns `lost` after a timeout or cancellation too. */
export async function untilEnd(
  { mailbox, output, stateOf, lifetimeMs, signal }: Watched,
  { beatMs, heartbeatTimeoutMs, queueTimeoutMs }: EngineTimes,
): Promise<EngineEnd> {
  const [phase, pulse] = [new Unchanged(), new Unchanged()];
  let requestedAtMs = performance.now();
  let detail = "it was submitted";
  const lost = (reason: string): EngineEnd => ({ kind: "lost", detail: `${reason}; ${detail}` });
  while (!signal.aborted) {
    const report = await mailbox.report();
    const hasBegun = report.runCount > 0;
    if (hasBegun) await mailbox.copyOutput(output);
    const phaseMs = phase.forMs(report.isOver ? "over" : hasBegun);
    const silentMs = Math.min(phaseMs, pulse.forMs(report.pulse));
    const pauseMs = Math.max(report.isOver ? 0 : beatMs, Math.min(phaseMs / 2, longestPauseMs));
    if (performance.now() - requestedAtMs >= pauseMs) {
      const state = await stateOf().catch(asInFlight);
      if (state.kind !== "inFlight") return state;
      [requestedAtMs, detail] = [performance.now(), state.detail];
    }
    if (!hasBegun) {
      if (phaseMs > queueTimeoutMs)
        return lost(
          `it did not start within ${durationText(queueTimeoutMs)} (worker.engine.queueTimeoutMs)`,
        );
    } else if (silentMs > heartbeatTimeoutMs) {
      return lost(
        `it sent no heartbeat for ${durationText(heartbeatTimeoutMs)} (worker.engine.heartbeatTimeoutMs)`,
      );
    } else if (lifetimeMs !== undefined && phaseMs > lifetimeMs) {
      return lost("it is still running long after its timeout");
    }
    await sleepOn(systemClock, Math.min(shortestPauseMs + phaseMs / 20, beatMs), signal);
  }
  return lost("the attempt was cancelled");
}

/** Waits for a cancelled job to stop. Times out in case its compute node has died. */
export async function untilStopped(
  mailbox: Mailbox,
  { beatMs, killGraceMs }: NodeTimes,
): Promise<void> {
  await pollUntil(policies.poll, { timeoutMs: killGraceMs + 5 * beatMs }, async () => {
    const { runCount, isOver } = await mailbox.report();
    return runCount === 0 || isOver;
  });
}

/** Treats the job as running while the engine is down or its credentials are being rotated. */
function asInFlight(thrown: unknown): EngineState {
  if (!hasCode(thrown, "Unavailable", "ConfigInvalid")) throw thrown;
  return { kind: "inFlight", detail: thrown.message };
}

/** Measures how long a value has stayed the same. */
class Unchanged {
  #value: unknown;
  #sinceMs = 0;

  forMs(value: string | boolean): number {
    if (value !== this.#value) [this.#value, this.#sinceMs] = [value, performance.now()];
    return performance.now() - this.#sinceMs;
  }
}
