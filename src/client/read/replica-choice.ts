/**
 * Selects the replica to read: healthy workers first, then the nearest, then the one with the
 * fewest reads from this client. If the first byte is unusually late, the read is hedged, that is,
 * also sent to another replica.
 *
 * Invariant: on average, at most one read in `readsPerHedge` is hedged (in bursts of up to
 * `maxHedgeTokens`), so hedging adds little load to an overloaded cluster.
 */
import type { Replicas, ReplicaRead } from "../../blocks/read/hedged-read.ts";
import type { Clock, Random } from "../../lib/clock.ts";
import type { WorkerId } from "../../lib/ids.ts";
import { hostname, networkInterfaces } from "node:os";
import { addCount } from "../../lib/collections/counts.ts";

/** The hedging delay, as a multiple of the 95th percentile of time to first byte. */
const hedgeDelayFactor = 2;
const shortestTimeoutMs = 50;
const longestTimeoutMs = 2000;
/** The hedging delay until there are enough samples. */
const firstTimeoutMs = 250;
const samplesPerUpdate = 16;
const maxSamples = 128;
/** After a slow or failed read, other workers are preferred over that worker for this long. */
const avoidMs = 5000;
const readsPerHedge = 25;
const maxHedgeTokens = 4;

export interface ReplicaChoiceOptions {
  readonly clock: Clock;
  readonly random: Random;
  /** How far away a worker is: lower is nearer. */
  readonly distance: (worker: WorkerId) => number;
  /** Whether a worker is known to be unhealthy. */
  readonly distrusts: (worker: WorkerId) => boolean;
}

export class ReplicaChoice implements Replicas {
  readonly #options: ReplicaChoiceOptions;
  readonly #inFlight = new Map<WorkerId, number>();
  readonly #slowUntilMs = new Map<WorkerId, number>();
  readonly #failedUntilMs = new Map<WorkerId, number>();
  /** Recent times to first byte, in milliseconds, oldest first. */
  readonly #samples: number[] = [];
  #sampled = 0;
  #hedgeDelayMs = firstTimeoutMs;
  /** Token bucket for hedged reads. */
  #hedgeTokens = maxHedgeTokens;

  constructor(options: ReplicaChoiceOptions) {
    this.#options = options;
  }

  avoids(worker: WorkerId): boolean {
    return this.isDown(worker) || this.#isBefore(this.#slowUntilMs.get(worker));
  }

  /** Returns whether the worker has recently failed or is known to be unhealthy. */
  isDown(worker: WorkerId): boolean {
    return this.#options.distrusts(worker) || this.#isBefore(this.#failedUntilMs.get(worker));
  }

  /** Sorts workers by preference. */
  inOrder(workers: readonly WorkerId[]): readonly WorkerId[] {
    if (workers.length < 2) return workers;
    const { random, distance } = this.#options;
    return workers
      .map((worker) => ({
        worker,
        isAvoided: Number(this.avoids(worker)),
        distance: distance(worker),
        inFlight: this.#inFlight.get(worker) ?? 0,
        lot: random.below(2 ** 30),
      }))
      .sort(
        (a, b) =>
          a.isAvoided - b.isAvoided ||
          a.distance - b.distance ||
          a.inFlight - b.inFlight ||
          a.lot - b.lot,
      )
      .map(({ worker }) => worker);
  }

  begin(worker: WorkerId): ReplicaRead {
    const { clock } = this.#options;
    let beganMs = clock.monotonicMs();
    this.#hedgeTokens = Math.min(maxHedgeTokens, this.#hedgeTokens + 1 / readsPerHedge);
    addCount(this.#inFlight, worker, 1);
    return {
      sent: () => {
        beganMs = clock.monotonicMs();
      },
      answered: () => {
        this.#sample(clock.monotonicMs() - beganMs);
      },
      ended: (outcome) => {
        addCount(this.#inFlight, worker, -1);
        if (outcome === "done") return;
        // A read that was cancelled for being slow never got its first byte. Record the time waited
        // so far as a lower bound on its latency.
        if (outcome === "late") this.#sample(clock.monotonicMs() - beganMs);
        const untilMs = outcome === "late" ? this.#slowUntilMs : this.#failedUntilMs;
        untilMs.set(worker, clock.monotonicMs() + avoidMs);
      },
    };
  }

  whenLate(onLate: () => void): () => void {
    return this.#options.clock.after(this.#hedgeDelayMs, onLate);
  }

  tryHedge(): boolean {
    if (this.#hedgeTokens < 1) return false;
    this.#hedgeTokens -= 1;
    return true;
  }

  #isBefore(untilMs: number | undefined): boolean {
    return untilMs !== undefined && this.#options.clock.monotonicMs() < untilMs;
  }

  #sample(ms: number): void {
    this.#samples.push(ms);
    if (this.#samples.length > maxSamples) this.#samples.shift();
    if (++this.#sampled % samplesPerUpdate !== 0) return;
    const sorted = this.#samples.toSorted((a, b) => a - b);
    const p95 = sorted[Math.floor(sorted.length * 0.95)]!;
    this.#hedgeDelayMs = Math.min(
      longestTimeoutMs,
      Math.max(shortestTimeoutMs, hedgeDelayFactor * p95),
    );
  }
}

let cachedOwnNames: ReadonlySet<string> | undefined;

/**
 * Returns the distance to the worker at `address` (`host:port`): 0 if this client can read its
 * files directly, 1 if it is merely on the same machine, and 2 if it is remote.
 */
export function distanceTo(address: string | undefined, isShared: boolean): 0 | 1 | 2 {
  if (isShared) return 0;
  cachedOwnNames ??= ownNames();
  return cachedOwnNames.has(address?.slice(0, address.lastIndexOf(":")) ?? "") ? 1 : 2;
}

/** Returns this machine's names and addresses. They rarely change, so the caller caches them. */
function ownNames(): ReadonlySet<string> {
  const addresses = Object.values(networkInterfaces()).flatMap((each) => each ?? []);
  return new Set(["localhost", hostname(), ...addresses.map(({ address }) => address)]);
}
