/**
 * Posts OpenLineage events to `master.openLineage.url`, in order. Lives for one leader term.
 *
 * Invariants
 * 1. `emit` never waits, so an endpoint that is down or hangs cannot delay a job.
 * 2. The queue is bounded. When it is full, its oldest events are dropped.
 */
import { type Clock, timeoutSignal } from "../../../lib/clock.ts";
import type { Config } from "../../../lib/config/config.ts";
import type { Logger } from "../../../lib/logger.ts";
import { proxyFailureIn } from "../../../lib/proxy/connection.ts";
import { createFetch } from "../../../lib/proxy/dispatcher.ts";
import type { RetryPolicy } from "../../../lib/retry/policies.ts";
import { Retry } from "../../../lib/retry/retry.ts";
import type { PointReader } from "../../metastore/types.ts";
import { clusterOf } from "../../state/core/queries.ts";
import { lineageOf } from "../../state/core/lineage-queries.ts";
import { type EventType, type ObservedAttempt, runEventOf } from "./events.ts";

export const maxQueuedEvents = 10_000;
const maxQueuedBytes = 16 * 2 ** 20;
const requestTimeoutMs = 10_000;
/** An event is given up after about 80 s, so that it cannot block the queue forever. */
const delivery: RetryPolicy = { firstMs: 200, maxMs: 30_000, attempts: 10 };

export interface OpenLineageOptions {
  readonly settings: NonNullable<Config["master"]["openLineage"]>;
  readonly reader: PointReader;
  readonly leaderTerm: { readonly signal: AbortSignal };
  readonly clock: Clock;
  readonly logger: Logger;
}

export class OpenLineageEmitter {
  readonly #options: OpenLineageOptions;
  readonly #queue: Buffer[] = [];
  readonly #fetch = createFetch();
  #queuedBytes = 0;
  /** Events dropped from the full queue since the last log message. */
  #dropped = 0;
  #isSending = false;

  constructor(options: OpenLineageOptions) {
    this.#options = options;
  }

  emit(type: EventType, attempt: ObservedAttempt): void {
    const { reader, settings } = this.#options;
    const { clusterId, restoredId, clusterName } = clusterOf(reader)!;
    const source = {
      clusterId: restoredId ?? clusterId,
      clusterName,
      namespace: settings.namespace,
    };
    // The current record has the attempt's result. It is gone if the job was deleted meanwhile.
    const record = lineageOf(reader, attempt.id) ?? attempt.record;
    const event = runEventOf(type, { ...attempt, record }, source, new Date());
    const body = Buffer.from(JSON.stringify(event));
    this.#queue.push(body);
    this.#queuedBytes += body.length;
    while (this.#queue.length > maxQueuedEvents || this.#queuedBytes > maxQueuedBytes) {
      this.#take();
      this.#dropped++;
    }
    if (!this.#isSending) void this.#drain();
  }

  #take(): Buffer | undefined {
    const body = this.#queue.shift();
    this.#queuedBytes -= body?.length ?? 0;
    return body;
  }

  async #drain(): Promise<void> {
    const { leaderTerm, logger } = this.#options;
    this.#isSending = true;
    for (let body = this.#take(); body !== undefined; body = this.#take()) {
      const reason = await this.#deliver(body);
      // A former leader still sends what it has, but only while the endpoint works.
      if (reason !== undefined && leaderTerm.signal.aborted) while (this.#take()) this.#dropped++;
      const events = this.#dropped + (reason === undefined ? 0 : 1);
      this.#dropped = 0;
      if (events === 0) continue;
      logger.warn({ events, reason: reason ?? "queue full" }, "OpenLineage events were dropped");
    }
    this.#isSending = false;
  }

  /** Posts an event, with retries. Returns the reason if it was not accepted. */
  async #deliver(body: Buffer): Promise<string | undefined> {
    const { clock, leaderTerm } = this.#options;
    for (const retry = new Retry(delivery, { clock, signal: leaderTerm.signal }); ;) {
      const status = await this.#post(body).catch(
        (thrown: unknown) => proxyFailureIn(thrown) ?? "no response",
      );
      const hasResponse = typeof status === "number";
      if (hasResponse && status < 300) return undefined;
      const isTransient = !hasResponse || status >= 500 || status === 408 || status === 429;
      if (!isTransient || !(await retry.again())) {
        return hasResponse ? `HTTP status ${status}` : status;
      }
    }
  }

  async #post(body: Buffer): Promise<number> {
    const { url, token } = this.#options.settings;
    const response = await this.#fetch(url, {
      method: "POST",
      headers: {
        "content-type": "application/json",
        ...(token !== undefined && { authorization: `Bearer ${token}` }),
      },
      body: body.toString(),
      // A redirect would send the events to a host that nobody has configured.
      redirect: "manual",
      signal: timeoutSignal(requestTimeoutMs, this.#options.clock),
    });
    await response.body?.cancel();
    return response.status;
  }
}
