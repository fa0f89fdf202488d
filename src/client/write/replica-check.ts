/**
 * Decides whether a flushed block file has enough replicas for its commit.
 *
 * Invariant: failed workers are replaced before a commit if possible. If there are still too few
 * replicas, the commit proceeds and the leader adds the rest later; with `isStrict`, it fails instead.
 */
import { WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import { asWait } from "../../lib/waits.ts";
import type { Attempts } from "./attempts.ts";
import type { OpenBlockFile } from "./open-block-file.ts";
import type { SpaceWait } from "./space-wait.ts";
import type { WriteTargets } from "./targets.ts";

/**
 * How often in a row the data is resent to a worker that drops out of the chain but responds. Each
 * thread of the largest default pool may crash once before the main thread takes over.
 */
const maxResends = 8;

/** A flush has succeeded, but not on all workers of its chain. */
export class TooFewReplicas extends WeirError {}

export interface ReplicaParts {
  readonly inode: InodeId;
  readonly targets: WriteTargets;
  /** Returns the number of write replicas currently required. */
  readonly writeReplicas: () => number;
  /** Whether the write fails if there are too few replicas. */
  readonly isStrict: () => boolean;
}

export class ReplicaCheck {
  readonly #inode: InodeId;
  readonly #parts: ReplicaParts;
  /** The number of resends to healthy workers since a flush was last accepted. */
  #resends = 0;

  constructor(parts: ReplicaParts) {
    this.#inode = parts.inode;
    this.#parts = parts;
  }

  /** Records that a flush was accepted. */
  reset(): void {
    this.#resends = 0;
  }

  /** @throws WeirError `Unavailable` or `NoSpace` if the caller should retry to get more replicas */
  async require(
    { writer, chain }: OpenBlockFile,
    { retry, endMs }: Attempts,
    spaceWait: SpaceWait | undefined,
  ): Promise<void> {
    const required = this.#parts.writeReplicas();
    if (writer.workers.length >= required) return;
    const { targets } = this.#parts;
    const { clock, operationTimeoutMs } = targets;
    const isStrict = this.#parts.isStrict();
    const dropped = chain.filter((each) => !writer.workers.includes(each));
    const warnOfLoss = (): void => {
      if (dropped.length === 0) return;
      targets.logger.warn({ inode: this.#inode, dropped }, "committing with fewer replicas");
    };
    // If retries approach the deadline, accept fewer replicas rather than fail the write.
    if (!isStrict && retry.failures > 0 && clock.monotonicMs() > endMs - operationTimeoutMs / 2) {
      if (this.#resends > 0) targets.avoid(dropped);
      warnOfLoss();
      return;
    }
    const [isFull, isHealthy] = await Promise.all([
      targets.isAnyFull(dropped),
      this.#resends < maxResends && targets.isAnyHealthy(dropped),
    ]);
    if (isFull) {
      // Full tiers are normal under heavy writes. Wait for space instead of dropping a replica.
      const isComing = isStrict || (await targets.spaceOutlook(this.#inode)).space === "coming";
      if (isComing || spaceWait?.isLeaderInformed !== true) {
        throw new WeirError("NoSpace", `Cannot write inode ${this.#inode}: a worker is full`);
      }
    }
    // A worker can drop out of the chain and still be healthy, as when a data thread ends on either
    // side. If no other worker can take its place, avoiding it would commit the data with a replica
    // too few. The data is sent to it again instead, up to `maxResends` times.
    if (isHealthy && !isFull && !(await targets.hasOthers(chain))) this.#resends++;
    else {
      targets.avoid(dropped);
      const timeoutMs = endMs - clock.monotonicMs();
      const polls = new Retry(policies.reconnect, { clock, timeoutMs });
      while (!(await targets.hasOthers(chain))) {
        if (!isStrict) {
          warnOfLoss();
          return;
        }
        if (!(await asWait({ cause: "worker" }, polls.again()))) break;
      }
    }
    const reason = `only ${writer.workers.length} of ${required} required replicas were written`;
    throw new TooFewReplicas("Unavailable", `Cannot write inode ${this.#inode}: ${reason}`);
  }
}
