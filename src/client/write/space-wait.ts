/** Back-pressure: how long a writer waits for workers that are full. */
import { backoffMs } from "../../lib/backoff.ts";
import { sleep } from "../../lib/clock.ts";
import { WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { WriteTargets } from "./targets.ts";

/**
 * Keep retrying for this long even if the leader reports that no space will be freed, because its
 * view of the workers may be out of date.
 */
const minWaitMs = 5000;
const firstPauseMs = 100;
const maxPauseMs = 800;

/**
 * Spaces out the retries of an upload while workers are full, for as long as space is being freed.
 */
export class SpaceWait {
  readonly #inode: InodeId;
  readonly #targets: WriteTargets;
  #pauses = 0;
  /**
   * When the leader last reported that space is being freed. `#possibleAtMs` is the same, but also
   * counts reports that space might be freed.
   */
  #comingAtMs: number | undefined;
  #possibleAtMs: number | undefined;

  constructor(inode: InodeId, targets: WriteTargets) {
    this.#inode = inode;
    this.#targets = targets;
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
    // Randomize the pause. If competing writers retried together, they would split the freed space
    // and none would get enough.
    await sleep((0.5 + Math.random()) * backoffMs(this.#pauses++, firstPauseMs, maxPauseMs));
  }
}
