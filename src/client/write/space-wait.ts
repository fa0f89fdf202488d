/** Back-pressure: how long a writer waits for workers that are full. */
import { WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { RetryPolicy } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import { asWait } from "../../lib/waits.ts";
import type { WriteTargets } from "./targets.ts";

/**
 * Keep retrying for this long even if the leader reports that no space will be freed, because its
 * view of the workers may be out of date.
 */
const minWaitMs = 5000;
/** If competing writers retried together, they would split the freed space and none get enough. */
const fullTiers: RetryPolicy = { firstMs: 150, maxMs: 1200, hasJitter: true };

/**
 * Spaces out the retries of an upload while workers are full, for as long as space is being freed.
 */
export class SpaceWait {
  readonly #inode: InodeId;
  readonly #targets: WriteTargets;
  readonly #retry: Retry;
  /**
   * When the leader last reported that space is being freed. `#possibleAtMs` is the same, but also
   * counts reports that space might be freed.
   */
  #comingAtMs: number | undefined;
  #possibleAtMs: number | undefined;

  constructor(inode: InodeId, targets: WriteTargets) {
    this.#inode = inode;
    this.#targets = targets;
    this.#retry = new Retry(fullTiers, { clock: targets.clock });
  }

  /** Whether the wait has lasted long enough for the leader to know that workers are full. */
  get isLeaderInformed(): boolean {
    const { clock, operationTimeoutMs } = this.#targets;
    const waitedMs = clock.monotonicMs() - (this.#comingAtMs ?? Number.POSITIVE_INFINITY);
    return waitedMs >= Math.min(minWaitMs, operationTimeoutMs) / 2;
  }

  /**
   * Resolves when it is time to try again.
   * @throws WeirError `NoSpace` with the reason, once no space has been freed for too long
   */
  async pause(cause: WeirError): Promise<void> {
    const { clock, operationTimeoutMs } = this.#targets;
    const { space, reason } = await this.#targets.spaceOutlook(this.#inode);
    const nowMs = clock.monotonicMs();
    if (this.#comingAtMs === undefined || space === "coming") this.#comingAtMs = nowMs;
    if (this.#possibleAtMs === undefined || space !== "none") this.#possibleAtMs = nowMs;
    if (nowMs >= Math.min(this.#comingAtMs + operationTimeoutMs, this.#possibleAtMs + minWaitMs)) {
      const message = `Cannot write inode ${this.#inode}: the tiers are full, and ${reason}`;
      throw new WeirError("NoSpace", message, { cause });
    }
    // Space is coming while write-back uploads what fills the tiers.
    await asWait({ cause: space === "coming" ? "ufs" : "worker" }, this.#retry.pause());
  }
}
