/**
 * The rate limits of one UFS on one worker. A call pays for one request before it starts. Its further
 * requests, such as retries, are counted as they are sent and paid for afterwards. They must not
 * wait, because the call has already checked its lease and the object's version.
 */
import type { Priority, Resource } from "../../lib/ufs-rate-limits.ts";
import type { Allowance } from "./allowance.ts";

/** Some calls send nothing, and their payments must not add up to a large burst. */
const maxPrepaid = 256;

export class Throttle {
  readonly bytes: Allowance;
  readonly requests: Allowance;
  /** Requests that are paid for and not sent yet. */
  #prepaid = 0;

  constructor(allowanceOf: (resource: Resource) => Allowance) {
    this.bytes = allowanceOf("bytes");
    this.requests = allowanceOf("requests");
  }

  get isLimited(): boolean {
    return this.bytes.isLimited || this.requests.isLimited;
  }

  /** Waits until a call may start. @throws WeirError if `signal` aborts */
  async admit(
    { bytes = 0, requests = 1 }: Partial<Record<Resource, number>>,
    priority: () => Priority,
    signal: AbortSignal | undefined,
  ): Promise<void> {
    await this.bytes.take(bytes, priority, signal);
    if (!this.requests.isLimited) return;
    await this.requests.take(requests, priority, signal);
    this.#prepaid = Math.min(maxPrepaid, this.#prepaid + requests);
  }

  /** Counts a request to the server. */
  readonly onRequest = (): void => {
    if (this.#prepaid > 0) this.#prepaid--;
    else if (this.requests.isLimited) this.requests.charge(1);
  };
}
