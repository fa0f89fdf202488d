/**
 * Sends the HTTP requests that carry file data, for every backend. The caller signs a request, and
 * checks the head of its response. A data thread owns the connection and both bodies. Credentials,
 * retries, rate limits and the circuit breaker thus stay on the main thread, as for any other request.
 */
import { recycle, retain } from "../../lib/memory/buffer-pool.ts";
import type { PoolSettings } from "./agents.ts";
import { abortError, BulkBody, errorOf, threadEnded } from "./bulk-body.ts";
import type { BulkRequest, ResponseHead } from "./exchange.ts";
import { type Failure, failureOf } from "./intake.ts";
import { acquireMover, type Mover } from "./movers.ts";

/**
 * Connections per UFS. A download keeps its connection between chunks, but counts as a request in
 * flight only while it waits for one. With too few connections, requests that wait for a connection
 * could use up that limit and stall the downloads.
 */
export const maxSockets = 1024;

type BulkResponse = ResponseHead & { body: BulkBody };

let lastId = 0;

export class BulkClient {
  readonly #id = ++lastId;
  readonly #settings: PoolSettings;
  /** The threads that have a pool for this client. The references do not keep those that have ended. */
  readonly #pools = new WeakSet<Mover>();
  readonly #movers = new Set<WeakRef<Mover>>();

  constructor(settings: PoolSettings) {
    this.#settings = settings;
  }

  /**
   * Sends a request once. The caller must read or destroy the response's body.
   * @throws Error with a system code if the connection fails; `AbortError` if `signal` aborts
   */
  async send(request: BulkRequest, signal: AbortSignal | undefined): Promise<BulkResponse> {
    if (signal?.aborted === true) throw abortError();
    const mover = this.#acquire();
    // A server may answer before it has read the request, and the caller then reuses the memory.
    const sent = request.body?.map(retain);
    return await this.#start(
      mover,
      request,
      new BulkBody(mover, signal, () => sent?.forEach(recycle)),
    );
  }

  /**
   * Like `send`, for content that does not fit in memory. The source may reuse a chunk once it is asked
   * for the next one.
   * @throws the errors of `source` too
   */
  async stream(
    request: Omit<BulkRequest, "body">,
    source: AsyncIterable<Uint8Array>,
    signal: AbortSignal | undefined,
  ): Promise<BulkResponse> {
    if (signal?.aborted === true) throw abortError();
    const mover = this.#acquire();
    const body = new BulkBody(mover, signal);
    const responding = this.#start(mover, { ...request, isStreamed: true }, body);
    const feeding = feed(mover, body, source);
    try {
      const response = await Promise.race([responding, feeding.then(() => responding)]);
      // Wait for the source to end even after a successful response. It can still fail after the last
      // expected byte, for example because it has more data than declared.
      if (response.statusCode < 300) await feeding;
      return response;
    } catch (error) {
      body.destroy();
      throw error;
    }
  }

  async #start(mover: Mover, request: BulkRequest, body: BulkBody): Promise<BulkResponse> {
    const head = await new Promise<ResponseHead | Failure>((resolve) => {
      // A request that still waits for a connection does not notice its end.
      body.once("error", (error) => resolve(failureOf(error)));
      mover.call("request", body.id, this.#id, request).then(resolve, (error: unknown) => {
        const failure = failureOf(error);
        resolve(failure.code === "Unavailable" ? threadEnded : failure);
      });
    });
    if ("statusCode" in head) {
      body.expectedBytes = Number(head.headers["content-length"] ?? Infinity);
      return { ...head, body };
    }
    body.destroy();
    throw errorOf(head);
  }

  /** Closes all connections. */
  close(): void {
    for (const reference of this.#movers) {
      const mover = reference.deref();
      mover?.notify("closePool", this.#id);
      if (mover !== undefined) this.#pools.delete(mover);
    }
    this.#movers.clear();
  }

  #acquire(): Mover {
    const mover = acquireMover();
    if (this.#pools.has(mover)) return mover;
    for (const each of this.#movers) if (each.deref() === undefined) this.#movers.delete(each);
    this.#pools.add(mover);
    this.#movers.add(new WeakRef(mover));
    mover.notify("openPool", this.#id, this.#settings);
    return mover;
  }
}

/** Once the request has ended, its response or failure tells why. */
async function feed(mover: Mover, body: BulkBody, source: AsyncIterable<Uint8Array>) {
  const send = (piece?: Uint8Array) => mover.call("sendPiece", body.id, piece).catch(() => false);
  for await (const chunk of source) {
    // A message would copy all of the buffer behind any other view.
    const isShared = chunk.buffer instanceof SharedArrayBuffer;
    const piece = isShared ? retain(chunk) : new Uint8Array(chunk);
    if (!(await send(piece).finally(() => isShared && recycle(piece)))) return;
  }
  await send();
}
