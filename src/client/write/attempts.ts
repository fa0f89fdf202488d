/** The failed attempts at one step of an upload, and its deadline, which some failures move. */
import { hasCode, type WeirError } from "../../lib/errors.ts";
import { policies, type RetryPolicy } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import { isSilence, OutageWait } from "../../rpc/leader-discovery/outages.ts";
import type { WriteTargets } from "./targets.ts";

/** Each attempt sends all uncommitted data again, so the pause grows longer than usual. */
const chainFailure: RetryPolicy = { ...policies.transient, maxMs: 1000 };

export class Attempts {
  readonly retry: Retry;
  endMs: number;
  readonly #targets: WriteTargets;
  #wait: OutageWait;

  constructor(targets: WriteTargets) {
    const { clock, operationTimeoutMs, outages } = targets;
    this.#targets = targets;
    this.retry = new Retry(chainFailure, { clock });
    this.endMs = clock.monotonicMs() + operationTimeoutMs;
    this.#wait = new OutageWait(outages);
  }

  /** The deadline, or the end of the wait for an outage if that is later. */
  get extendedEndMs(): number {
    return Math.max(this.endMs, this.#targets.clock.monotonicMs() + this.#wait.leftMs);
  }

  /** Starts the timeouts again. */
  restart(): void {
    this.leaveTime(1);
    this.#wait = new OutageWait(this.#targets.outages);
  }

  /**
   * Extends the deadline if needed to leave this part of a timeout. The default is for one retry,
   * because a slow disk may have used it all up on the first attempt.
   */
  leaveTime(part = 1 / 3): void {
    const { clock, operationTimeoutMs } = this.#targets;
    this.endMs = Math.max(this.endMs, clock.monotonicMs() + part * operationTimeoutMs);
  }

  /** @throws `failure` if another chain would not help, or there is no time for one */
  async requireAnother(failure: WeirError): Promise<void> {
    const wait = this.#wait;
    if (!isRetryable(failure)) throw failure;
    // Any silent worker could take the data once it responds again.
    if (isSilence(failure)) wait.extend();
    else if (!hasCode(failure, "Corrupt", "Internal", "ProtocolError"))
      await wait.extendIfSilent("any");
    if (this.#targets.clock.monotonicMs() >= this.endMs && wait.leftMs === 0) throw failure;
  }
}

/** Returns whether a retry on another chain may succeed. */
function isRetryable(failure: WeirError): boolean {
  return hasCode(
    failure,
    ...(["Unavailable", "DeadlineExceeded", "Busy", "Unauthenticated"] as const),
    ...(["NotFound", "Stale", "Corrupt", "ProtocolError", "Internal"] as const),
  );
}
