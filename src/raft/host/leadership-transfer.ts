/** Tracks a leadership transfer's target and waits for its outcome. */
import type { Clock } from "../../lib/clock.ts";
import { WeirError } from "../../lib/errors.ts";
import { scopedWait } from "../../lib/scoped-wait.ts";
import type { RaftCore } from "../core.ts";
import type { TransferStarted } from "../election/transfer.ts";
import type { NodeId } from "../types.ts";

export class LeadershipTransfer {
  readonly #clock: Clock;
  readonly #longestMs: number;
  #target: { readonly nodeId: NodeId; readonly untilMs: number } | undefined;
  readonly #waiting = new Set<() => void>();

  /** `longestMs` is the transfer timeout. */
  constructor(options: { readonly clock: Clock; readonly longestMs: number }) {
    this.#clock = options.clock;
    this.#longestMs = options.longestMs;
  }

  /** The transfer target, until a new leader is known or the transfer times out. */
  get successor(): NodeId | undefined {
    const target = this.#target;
    return target === undefined || this.#clock.monotonicMs() > target.untilMs
      ? undefined
      : target.nodeId;
  }

  /**
   * Transfers leadership to `target` or the best follower. Resolves when this node steps down.
   * @throws WeirError the core's rejection, or `Unavailable` on timeout
   */
  async begin(
    driver: { readonly core: RaftCore; transfer(to: NodeId | undefined): TransferStarted },
    target: NodeId | undefined,
  ): Promise<void> {
    const started = driver.transfer(target);
    if (!started.ok) throw new WeirError(started.code, started.reason);
    this.#target = {
      nodeId: started.target,
      untilMs: this.#clock.monotonicMs() + this.#longestMs,
    };
    await scopedWait(({ resolve, reject, onEnd }) => {
      const check = () => {
        if (driver.core.role !== "leader") resolve();
      };
      this.#waiting.add(check);
      onEnd(() => this.#waiting.delete(check));
      const message = "Cannot hand over: no follower became leader in time";
      onEnd(
        this.#clock.after(this.#longestMs, () => reject(new WeirError("Unavailable", message))),
      );
    });
  }

  /**
   * Forgets the transfer target once another node is the leader. Call when the role, term or leader
   * changes, before notifying status listeners.
   */
  observe(core: RaftCore): void {
    if (core.leader !== undefined && core.leader !== core.id) this.#target = undefined;
  }

  /**
   * Resolves the pending `begin` calls if this node has stepped down. Call after notifying status
   * listeners.
   */
  release(): void {
    for (const check of this.#waiting) check();
  }
}
