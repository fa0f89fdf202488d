/**
 * The RPC client: one TCP connection to one address, opened and reopened on demand. It never
 * retries; an error's `outcome` tells the caller whether a retry is safe.
 *
 * Invariants
 * 1. Every call ends by its deadline, whatever the peer does.
 * 2. A call that fails before connecting has the outcome `notApplied`; after that, `unknown`.
 * 3. While calls are pending, the peer is pinged. The connection closes after `PingLimit`
 *    unanswered pings, or `firstFrameProbes` if the peer has never responded. Calls made with
 *    `watched` also trigger the `onSilent` callback, after about 300 ms.
 * 4. No call runs on a server of an incompatible build (version-check.ts).
 */
import { WeirError } from "../../lib/errors.ts";
import { VersionMismatch } from "../../lib/codec/version-mismatch.ts";
import { type Logger, silentLogger } from "../../lib/logger.ts";
import { PingLimit } from "./ping-limit.ts";
import { type Method, type StreamMethod, wireNameOf } from "./method.ts";
import { type Body, decodeResponse, encodeBody, maxDeadlineMs, streamWindow } from "./wire.ts";
import { versionProbe } from "./version-check.ts";
import { type Target, PendingCall, cancelled, Link } from "./link.ts";

const versionProbeMs = 1000;

export class RpcClient {
  /** `host:port`, as given. */
  readonly address: string;
  readonly #target: Target;
  readonly #logger: Logger;
  readonly #onSilent: () => void;
  #link: Link | undefined;
  readonly #pingLimit = new PingLimit();
  #closed = false;
  #hasResponded = false;

  /**
   * `onSilent` is called when the peer sends nothing for 300 ms while a call made with the
   * `watched` option is pending.
   */
  constructor(options: Target & { logger: Logger; onSilent?: () => void }) {
    this.#target = options;
    this.#logger = options.logger;
    this.#onSilent = options.onSilent ?? (() => undefined);
    this.address = `${options.host}:${String(options.port)}`;
  }

  /** Creates a client for the server at `host:port`. */
  static at(
    address: string,
    options: Omit<Target, "host" | "port"> & { logger: Logger },
  ): RpcClient {
    const colon = address.lastIndexOf(":");
    const [host, port] = [address.slice(0, colon), Number(address.slice(colon + 1))];
    return new RpcClient({ host, port, ...options });
  }

  /**
   * Calls a method. `deadlineMs` is relative to now. `watched` enables `onSilent`.
   * @throws WeirError the server's error; `Unavailable` if the connection fails;
   *   `DeadlineExceeded`; `Cancelled` if `signal` aborts; `ProtocolError` for a malformed response
   */
  call<Q, S>(
    method: Method<Q, S>,
    request: Q,
    options: { deadlineMs: number; signal?: AbortSignal | undefined; watched?: boolean },
  ): Promise<S> {
    const isWatched = options.watched === true;
    const deadlineMs = Math.max(1, Math.min(Math.ceil(options.deadlineMs), maxDeadlineMs));
    const { signal } = options;
    // Throwing inside the executor rejects the promise.
    return new Promise<S>((resolve, reject) => {
      if (signal?.aborted === true) throw cancelled(method.name, "notApplied");
      const link = this.#connected();
      const known = method as Method<unknown, S>;
      const limits = { deadlineMs, isWatched, isFirst: false };
      new PendingCall(link, known, limits, resolve, reject).start(request, signal);
    });
  }

  /**
   * Items of a stream until the server ends it or `signal` is aborted. The server is at most
   * `streamWindow` items ahead.
   * @throws WeirError as `call` does, from the iterator
   */
  async *stream<Q, I>(
    method: StreamMethod<Q, I>,
    request: Q,
    options: { signal: AbortSignal },
  ): AsyncGenerator<I, void, undefined> {
    const { signal } = options;
    if (signal.aborted) throw cancelled(method.name, "notApplied");
    const link = this.#connected();
    const items: Body[] = [];
    let ended: { error: WeirError | undefined } | undefined;
    let wake: (() => void) | undefined;
    const end = (error: WeirError | undefined) => {
      ended ??= { error };
      wake?.();
    };
    const id = link.start(
      {
        method: wireNameOf(method, request, link.isServerKnown),
        deadlineMs: 0,
        body: encodeBody(method.request, request),
      },
      {
        method: method.name,
        endMs: Number.POSITIVE_INFINITY,
        isWatched: false,
        isFirst: false,
        late: () => undefined,
        item: (item) => {
          items.push(item);
          wake?.();
        },
        reply: () => end(undefined),
        fail: end,
      },
    );
    const onAbort = () => link.cancel(id, cancelled(method.name, link.outcome));
    signal.addEventListener("abort", onAbort, { once: true });
    let consumed = 0;
    try {
      for (;;) {
        const item = items.shift();
        if (item !== undefined) {
          yield decodeResponse(method.item, item, method.name);
          if (++consumed >= streamWindow / 2) {
            link.send({ kind: "credit", id, count: consumed });
            consumed = 0;
          }
        } else if (ended !== undefined) {
          if (ended.error !== undefined) throw ended.error;
          return;
        } else {
          await new Promise<void>((resolve) => {
            wake = resolve;
          });
        }
      }
    } finally {
      signal.removeEventListener("abort", onAbort);
      link.cancel(id, cancelled(method.name, "unknown"));
    }
  }

  /** Opaque identity of the current connection, if any. Changes on reconnect. */
  get link(): object | undefined {
    return this.#link;
  }

  /** Whether the peer has ever sent a frame to this client. */
  get hasResponded(): boolean {
    return this.#hasResponded || this.#link?.isAccepted === true;
  }

  /** Whether the peer is still connected and has sent nothing since `onSilent`. */
  get isSilent(): boolean {
    return this.#link?.isSilent ?? false;
  }

  /** Drops the connection. Pending calls fail with `Unavailable`; the next call reconnects. */
  abandon(reason: string): void {
    this.#link?.close(new WeirError("Unavailable", `Cannot talk to ${this.address}: ${reason}`));
  }

  /** Ends the connection; calls in flight fail, and later ones too. */
  close(): void {
    this.#closed = true;
    this.#link?.close(
      new WeirError(
        "Unavailable",
        `Cannot talk to ${this.address}: this client closed the connection`,
      ),
    );
  }

  #connected(): Link {
    if (this.#closed) {
      throw new WeirError("Unavailable", `Cannot talk to ${this.address}: this client is closed`);
    }
    if (this.#link === undefined) {
      const onClose = (error: WeirError) => {
        if (this.#link === link) this.#link = undefined;
        this.#hasResponded ||= link.isAccepted;
        this.#logger.debug({ address: this.address, error: error.message }, "connection lost");
      };
      const link = new Link(this.#target, this.#pingLimit, {
        onClose,
        onSilent: this.#onSilent,
        findMismatch: () => findMismatch(this.#target),
      });
      this.#link = link;
    }
    return this.#link;
  }
}

/** Asks a server, on a connection without a bookmark, whether its build is incompatible. */
async function findMismatch(to: Target): Promise<VersionMismatch | undefined> {
  const client = new RpcClient({ ...to, pin: undefined, logger: silentLogger });
  const answer = await client
    .call(versionProbe(), {}, { deadlineMs: versionProbeMs })
    .catch((error: unknown) => error);
  client.close();
  return answer instanceof VersionMismatch ? answer : undefined;
}
