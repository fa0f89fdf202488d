/**
 * Lets a client's calls wait out an outage, like a hard NFS mount with a limit. An outage is a time
 * in which no leader responds promptly, or a worker that is not declared lost is silent or cut off
 * from NATS. A call that may be waiting for a mount's rate limit, for a UFS to confirm expired
 * metadata, or for a stalled client's directory lease, is treated in the same way.
 *
 * A longer timeout for everything would also delay the errors that are final.
 *
 * Invariants
 * 1. Only evidence of an outage extends a wait, each time by one operation timeout. Other failures,
 *    such as a full tier or an unreachable UFS, keep their ordinary timeout.
 * 2. No wait is extended past `limitMs` from its start, or from the end of a token's lapse.
 * 3. Masters that have never responded are no evidence: the address may be wrong. Nor are
 *    uninitialized ones, unless the client has seen their cluster.
 */
import type { Clock } from "../../lib/clock.ts";
import { hasCode } from "../../lib/errors.ts";
import type { WorkerId } from "../../lib/ids.ts";
import type { WorkerInfo } from "../protocol/types/workers.ts";
import { isSilent } from "../protocol/worker-silence.ts";
import type { TokenLapse } from "./token-lapse.ts";

/** Returns whether a request was sent but got no response. */
export function isSilence(error: unknown): boolean {
  return hasCode(error, "Unavailable", "DeadlineExceeded") && error.outcome === "unknown";
}

/** The outage policy of one client, shared by all its operations. */
export interface Outages {
  readonly clock: Pick<Clock, "monotonicMs">;
  readonly operationTimeoutMs: number;
  /** The longest wait; 0 turns waiting off. A change also applies to the running waits. */
  limitMs: number;
  /**
   * When a call last found no leader or a silent master. That delays every operation, so all waits
   * are extended.
   */
  leaderlessAtMs: number;
  /** Absent if calls never wait for a new token. */
  readonly lapse?: TokenLapse | undefined;
  /** Asks the masters for the workers. Returns none if they do not respond. */
  workers(): Promise<readonly WorkerInfo[]>;
  /** Asks the leader whether work is waiting for a rate limit, such a UFS or such a lease. Never rejects. */
  isThrottled?(): Promise<boolean>;
}

/** The time that outages add to one operation. Without `outages`, they add none. */
export class OutageWait {
  readonly #outages: Outages | undefined;
  readonly #startMs: number;
  #extendedAtMs = Number.NEGATIVE_INFINITY;

  constructor(outages: Outages | undefined) {
    this.#outages = outages;
    this.#startMs = outages?.clock.monotonicMs() ?? 0;
  }

  /** How much longer the operation may continue, even if its ordinary deadline has passed. */
  get leftMs(): number {
    if (this.#outages === undefined) return 0;
    const { clock, operationTimeoutMs, limitMs, leaderlessAtMs } = this.#outages;
    const seenAtMs = Math.max(this.#extendedAtMs, leaderlessAtMs, this.#lapseEndMs);
    const startMs = Math.max(this.#startMs, this.#lapseEndMs);
    const endMs = Math.min(seenAtMs + operationTimeoutMs, startMs + limitMs);
    return Math.max(0, endMs - clock.monotonicMs());
  }

  /** The most that further evidence could add. */
  get maxLeftMs(): number {
    if (this.#outages === undefined) return 0;
    const { clock, limitMs } = this.#outages;
    return Math.max(0, Math.max(this.#startMs, this.#lapseEndMs) + limitMs - clock.monotonicMs());
  }

  get #lapseEndMs(): number {
    const { limitMs, lapse } = this.#outages!;
    return limitMs > 0 && lapse ? lapse.retryAtMs : Number.NEGATIVE_INFINITY;
  }

  /** Whether evidence of an outage would keep the operation going past its ordinary timeout. */
  get isExtensible(): boolean {
    if (this.#outages === undefined) return false;
    const { clock, operationTimeoutMs, limitMs } = this.#outages;
    const startMs = Math.max(this.#startMs, this.#lapseEndMs);
    return limitMs > Math.max(operationTimeoutMs, clock.monotonicMs() - startMs);
  }

  /** Returns whether an operation that any worker can hold up has no reason to wait longer. */
  async isOver(): Promise<boolean> {
    return this.leftMs === 0 && !(await this.extendIfSilent("any"));
  }

  /** Like `isOver`, for an operation that waits for a UFS and has seen no error. */
  async isUfsWaitOver(): Promise<boolean> {
    return (await this.isOver()) && !(await this.extendIfThrottled());
  }

  /** Extends the wait if a rate limit may explain it, and returns whether it did. */
  async extendIfThrottled(): Promise<boolean> {
    const isThrottled = this.isExtensible && (await this.#outages!.isThrottled?.()) === true;
    if (isThrottled) this.extend();
    return isThrottled;
  }

  /** Records that this operation has just run into an outage. */
  extend(): void {
    this.#extendedAtMs = this.#outages?.clock.monotonicMs() ?? 0;
  }

  /**
   * Extends the wait if the masters report silent workers, and returns whether it did. `needed`
   * selects the workers: any one, all live ones together, or one of a list. One whose NATS server is down
   * counts as silent, except for "all", which is about the leader's tasks.
   */
  async extendIfSilent(needed: "any" | "all" | readonly WorkerId[]): Promise<boolean> {
    if (!this.isExtensible) return false;
    const live = (await this.#outages!.workers()).filter(({ state }) => state === "live");
    const silent = live.filter(
      (worker) => isSilent(worker) || (needed !== "all" && worker.natsProblem !== undefined),
    );
    const isOutage =
      typeof needed === "string"
        ? silent.length > 0 && (needed === "any" || silent.length === live.length)
        : silent.some(({ id }) => needed.includes(id));
    if (isOutage) this.extend();
    return isOutage;
  }
}
