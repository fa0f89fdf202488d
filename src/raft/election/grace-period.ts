/**
 * The adaptive part of the election timeout. The election timer of a leader or its follower starts
 * only after the other side has been silent for a grace period. That period is zero on a healthy
 * machine, and grows with the delays that this node has seen: late messages, as in phi-accrual
 * failure detection, and its own stalls, as in Lifeguard (Dadgar et al. 2018).
 *
 * On a busy machine a slow leader looks like a dead one, and an election only adds load. So during
 * the period a follower neither campaigns nor votes, and a leader does not step down. It protects
 * only a known leader: not one whose process has exited, nor the rounds of an election. No
 * guarantee depends on it.
 *
 * Invariants
 * 1. The grace period is at most `maxGraceTicks`.
 * 2. A silence counts as a delay only once it has ended, so it cannot extend its own deadline.
 */

/**
 * The tolerated silence as a multiple of the longest recent delay. Scheduling delays have a heavy
 * tail, and the short ones are the only warning of a long one.
 */
const safetyFactor = 8;
/** The grace period shrinks by one tick in this many: from its maximum to zero in minutes. */
const decayTicks = 100;

interface GraceOptions {
  readonly electionTicks: number;
  readonly heartbeatTicks: number;
  readonly maxGraceTicks?: number | undefined;
}

export class GracePeriod {
  readonly #maxTicks: number;
  readonly #electionTicks: number;
  readonly #heartbeatTicks: number;
  /** Ticks until the grace period has decayed to zero. */
  #remainingTicks = 0;
  /** Ticks since the last contact in this term, or undefined before the first. */
  #silentTicks: number | undefined;

  constructor(options: GraceOptions) {
    this.#maxTicks = options.maxGraceTicks ?? 0;
    this.#electionTicks = options.electionTicks;
    this.#heartbeatTicks = options.heartbeatTicks;
  }

  /** The current length of the grace period. */
  get ticks(): number {
    return Math.ceil(this.#remainingTicks / decayTicks);
  }

  /** Whether the current silence is still within the grace period. */
  get coversSilence(): boolean {
    return this.#silentTicks !== undefined && this.#silentTicks < this.ticks;
  }

  tick(): void {
    if (this.#remainingTicks > 0) this.#remainingTicks--;
    if (this.#silentTicks !== undefined) this.#silentTicks++;
  }

  /** Records contact with the leader or, on the leader, with a quorum. */
  heard(): void {
    const silentTicks = this.#silentTicks ?? 0;
    this.#silentTicks = 0;
    // A silence that no timeout would have outlasted was an outage, such as a partition.
    if (silentTicks > this.#maxTicks + 2 * this.#electionTicks) return;
    this.#observe(silentTicks - this.#heartbeatTicks);
  }

  /** Stops measuring the silence when a term ends, because an election is not a delay. */
  endTerm(): void {
    this.#silentTicks = undefined;
  }

  /** Records that this process missed `ticks` ticks. */
  stalled(ticks: number): void {
    this.#observe(ticks);
    // Short stalls count as silence, or the grace period would last many times longer on a machine
    // where every tick is late. Long ones do not, because the peers may have been stalled as well.
    if (this.#silentTicks !== undefined) this.#silentTicks += Math.min(ticks, this.#heartbeatTicks);
  }

  #observe(delayTicks: number): void {
    const wanted = safetyFactor * delayTicks - this.#electionTicks;
    const ticks = Math.min(wanted, this.#maxTicks);
    this.#remainingTicks = Math.max(this.#remainingTicks, ticks * decayTicks);
  }
}
