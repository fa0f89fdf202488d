/**
 * A connection to one NATS server. A disconnect loses in-flight messages, so it fails all open
 * streams. It reconnects when a caller waits for it, and in the background if it `staysConnected`.
 *
 * Invariants
 * 1. Nothing is queued while NATS is down: sends fail with `Unavailable`.
 * 2. Beyond `maxUnsentBytes`, block data is not buffered here: its sender waits until the socket has
 *    taken it.
 */
import { errors, type Msg, type NatsConnection, nuid, type Subscription } from "nats";
import { raced } from "../../lib/abort.ts";
import { systemClock, waitAtMost } from "../../lib/clock.ts";
import { WeirError } from "../../lib/errors.ts";
import type { Logger } from "../../lib/logger.ts";
import { policies, type RetryPolicy } from "../../lib/retry/policies.ts";
import { backoffMs } from "../../lib/retry/retry.ts";
import { scopedWait } from "../../lib/scoped-wait.ts";
import type { NatsLogin } from "../../security/nats-logins/account.ts";
import { CreditPool } from "../flow-control/credit.ts";
import { encodeMessage, type Header, headerReserveBytes } from "../messages.ts";
import { connectTimeoutMs, type NatsAccess, natsOptions } from "./access.ts";
import {
  coalesceWrites,
  connectInBulk,
  forgetPings,
  publishPieces,
  unsentBytes,
} from "./transport.ts";

export interface ConnectBlocksOptions extends NatsAccess {
  /** The client name shown in the NATS server's monitoring. */
  readonly name: string;
  readonly logger: Logger;
  /** The flow control budget for incoming data. Default: one of its own. */
  readonly credit?: CreditPool | undefined;
  /** Reconnects without being asked, as a worker must in order to receive requests. */
  readonly staysConnected?: boolean | undefined;
  /** What a closed connection to the same server has left. At most one connection may use it. */
  readonly resume?: Resumption | undefined;
}

/** A login, and the number of stream subjects that it has used, which must not be used again. */
export interface Resumption {
  readonly login: NatsLogin;
  readonly streams: number;
}

/** Callbacks for the messages and failures that arrive on a stream's NATS reply subject. */
export interface InboxHandler {
  message(body: Uint8Array): void;
  /** The destination subject has no subscriber. */
  noResponders(): void;
  /** The connection broke. */
  disconnected(error: WeirError): void;
}

/** The reply subject of one stream. */
export interface Inbox {
  readonly subject: string;
  close(): void;
}

interface StandingSubscription {
  readonly subject: string;
  readonly callback: (message: Msg) => void;
  live?: Subscription;
}

const largestChunkBytes = 512 * 1024;
const maxUnsentBytes = 1024 * 1024;
/** The timeout doubles, because a starved machine may need longer for a handshake. */
const connectTimeouts: RetryPolicy = { firstMs: connectTimeoutMs, maxMs: 8000 };
/**
 * After this many attempts in a row have timed out, callers no longer wait for the next one. One is
 * not enough, because this process may have been too busy for the handshake.
 */
const silentAfterAttempts = 2;
const isSubject = /^[^ \t\r\n]+$/;

/** Starts connecting when it is created. */
export class BlockConnection {
  /** The flow control budget, for all streams that receive data over this connection. */
  readonly credit: CreditPool;
  /** When the latest message arrived, by `performance.now()`. */
  heardAt = Number.NEGATIVE_INFINITY;
  readonly #options: ConnectBlocksOptions;
  readonly #closing = new AbortController();
  readonly #loop: Promise<void>;
  readonly #subscriptions = new Set<StandingSubscription>();
  readonly #inboxes = new Map<string, InboxHandler>();
  /** Maps each subject prefix used for inboxes to the function that unsubscribes from it. */
  readonly #inboxRoots = new Map<string, () => void>();
  readonly #broken = new Set<(error: WeirError) => void>();
  /**
   * Identifies this connection in NATS subjects. In a secure cluster, the id that comes with the
   * login replaces this random one.
   */
  #id = nuid.next();
  /**
   * The cached NATS login, issued by a master. It is reused until NATS rejects it, so that
   * reconnect attempts during an outage put no load on the masters.
   */
  #login: NatsLogin | undefined;
  #streams = 0;
  #hasConnected = false;
  #wasGreeted = false;
  /** The connection, once it is ready for use. */
  #nats: NatsConnection | undefined;
  /** The latest connection. It is set before `#nats`, so that subscriptions can attach early. */
  #newest: NatsConnection | undefined;
  /** The error message of the last connection attempt, if it failed. */
  #connectError: string | undefined;
  /** The number of the latest attempts that all timed out. */
  #timeouts = 0;
  /** Ends the pause before the next attempt. */
  #endPause: (() => void) | undefined;
  /** Each function settles one call of `ready`, and removes itself. */
  readonly #waiting = new Set<() => void>();

  constructor(options: ConnectBlocksOptions) {
    this.#options = options;
    this.credit = options.credit ?? new CreditPool();
    if (options.resume !== undefined) {
      this.#login = options.resume.login;
      this.#id = this.#login.connectionId;
      this.#streams = options.resume.streams;
    }
    this.#loop = this.#run();
  }

  get server(): NatsAccess["server"] {
    return this.#options.server;
  }

  get logger(): Logger {
    return this.#options.logger;
  }

  get connected(): boolean {
    return this.#nats !== undefined;
  }

  /** Whether the network reaches the server, but one side is too busy to finish a handshake in time. */
  get isSlow(): boolean {
    return this.#wasGreeted && this.#timeouts > 0;
  }

  /** Whether so much waits for the socket that block data must not use `sendSoon`. */
  get isBacklogged(): boolean {
    return this.#nats !== undefined && unsentBytes(this.#nats) > maxUnsentBytes;
  }

  /** Why the server is unreachable. Undefined while connected, and during the first attempt. */
  get problem(): string | undefined {
    const isDown = !this.connected && (this.#hasConnected || this.#connectError !== undefined);
    return isDown ? this.unreachable().message : undefined;
  }

  /** Lets the next connection to this server do without a master. */
  get resumption(): Resumption | undefined {
    return this.#login && { login: this.#login, streams: this.#streams };
  }

  get hasStreams(): boolean {
    return this.#inboxes.size > 0 || this.#waiting.size > 0;
  }

  /** Largest payload of one message, in bytes. */
  get maxChunkBytes(): number {
    const limit = this.#nats?.info?.max_payload ?? largestChunkBytes;
    return Math.max(1024, Math.min(largestChunkBytes, limit - headerReserveBytes));
  }

  /** Returns the error with which calls fail while NATS is down. */
  unreachable(cause?: unknown): WeirError {
    const { url } = this.#options.server;
    const text = `NATS at ${url} cannot be reached`;
    // A login can fail with the error of another connection to this server.
    const reason = this.#connectError === undefined ? "" : `: ${this.#connectError}`;
    return new WeirError("Unavailable", text + reason.replace(`: ${text}`, ""), { cause });
  }

  /**
   * Connects if necessary, and waits for the connection.
   * @throws WeirError `Unavailable` if the server refuses it, is known to be silent, or `waitMs`
   *   has passed; the signal's reason
   */
  async ready(waitMs: number, signal?: AbortSignal): Promise<void> {
    signal?.throwIfAborted();
    if (this.#nats !== undefined) return;
    this.#endPause?.();
    if (this.#timeouts >= silentAfterAttempts || this.#closing.signal.aborted) {
      throw this.unreachable();
    }
    await scopedWait(({ resolve, reject, onEnd, onAbort }) => {
      const onReady = () => (this.#nats === undefined ? reject(this.unreachable()) : resolve());
      this.#waiting.add(onReady);
      onEnd(() => this.#waiting.delete(onReady));
      onEnd(systemClock.after(waitMs, onReady));
      onAbort(signal, () => reject(signal!.reason as Error));
    });
  }

  /**
   * Waits until the NATS server has registered all earlier subscriptions.
   * @throws WeirError `Unavailable` if there is no connection within `waitMs`
   */
  async subscribed(waitMs: number): Promise<void> {
    await this.ready(waitMs);
    const flushed = raced(Promise.resolve(this.#nats?.flush()), this.#closing.signal);
    await waitAtMost(waitMs, flushed).catch(() => undefined);
  }

  /**
   * Sends a small message.
   * @throws WeirError `Unavailable`; `InvalidArgument` if a subject is empty or has white space
   */
  send(subject: string, body: Uint8Array, reply?: string): void {
    const nats = this.#connectionFor(subject, reply);
    try {
      nats.publish(subject, body, reply === undefined ? {} : { reply });
    } catch (cause) {
      // While connected, a publish error means a bad message, not an outage.
      throw new WeirError("Internal", `Cannot send over NATS to "${subject}": ${String(cause)}`, {
        cause,
      });
    }
  }

  /** Like `send`, for frequent messages: those of a few event loop iterations share one write. */
  sendSoon(subject: string, body: Uint8Array): void {
    if (this.#nats !== undefined) coalesceWrites(this.#nats);
    this.send(subject, body);
  }

  /**
   * Sends block data without copying it. The payload may be reused once the call has ended.
   * @throws WeirError as `send`
   */
  async sendChunk(
    subject: string,
    header: Header,
    payload: Uint8Array | readonly Uint8Array[],
    reply?: string,
  ): Promise<void> {
    const nats = this.#connectionFor(subject, reply);
    await publishPieces(nats, { subject, reply }, [encodeMessage(header), payload].flat());
  }

  /**
   * Waits until the server has routed all earlier messages. NATS keeps the order of one connection
   * only, so a stream needs this before it continues on another.
   * @throws WeirError `Unavailable`
   */
  flush(): Promise<void> {
    return new Promise((resolve, reject) => {
      if (this.#nats === undefined) throw this.unreachable();
      // The library's promise never settles if the connection closes.
      const end = (error?: unknown): void => {
        this.#broken.delete(end);
        if (error === undefined) resolve();
        else reject(this.unreachable(error));
      };
      this.#broken.add(end);
      this.#nats.flush().then(() => end(), end);
    });
  }

  /** Subscribes to a subject, across reconnects, until the returned function is called. */
  subscribe(subject: string, callback: (message: Msg) => void): () => void {
    const subscription: StandingSubscription = { subject, callback };
    this.#subscriptions.add(subscription);
    if (this.#newest !== undefined) this.#attach(this.#newest, subscription);
    return () => {
      this.#subscriptions.delete(subscription);
      if (this.#newest !== undefined) subscription.live?.unsubscribe();
    };
  }

  /**
   * Creates a reply subject for one stream under the subject prefix `root`. Call it only once
   * connected. All inboxes with the same prefix share one NATS subscription.
   */
  openInbox(root: string, handler: InboxHandler): Inbox {
    if (!this.#inboxRoots.has(root)) {
      const unsubscribe = this.subscribe(`${root}.${this.#id}.*`, (message) => {
        const handler = this.#inboxes.get(message.subject);
        if (message.headers?.code === 503) handler?.noResponders();
        else handler?.message(message.data);
      });
      this.#inboxRoots.set(root, unsubscribe);
    }
    this.#streams += 1;
    const subject = `${root}.${this.#id}.${this.#streams}`;
    this.#inboxes.set(subject, handler);
    return {
      subject,
      close: () => {
        this.#inboxes.delete(subject);
      },
    };
  }

  /** Calls back when the connection breaks, until the returned function is called. */
  onBroken(callback: (error: WeirError) => void): () => void {
    this.#broken.add(callback);
    return () => {
      this.#broken.delete(callback);
    };
  }

  /** Breaks the connection, like a failure of the network. */
  disconnect(): void {
    this.#nats?.close().catch(() => undefined);
  }

  async close(): Promise<void> {
    if (this.#closing.signal.aborted) return;
    this.#closing.abort();
    this.#endPause?.();
    this.#wakeReady();
    // Flush the last messages, but do not wait long for a dead server.
    const nats = this.#nats;
    if (nats !== undefined) {
      await waitAtMost(500, nats.flush()).catch(() => undefined);
      await nats.close();
    }
    await waitAtMost(connectTimeoutMs, this.#loop);
  }

  #connectionFor(subject: string, reply: string | undefined): NatsConnection {
    if (!isSubject.test(subject) || !isSubject.test(reply ?? subject)) {
      const text = `Cannot send over NATS to "${subject}": a subject is empty, or has white space`;
      throw new WeirError("InvalidArgument", text);
    }
    if (this.#nats === undefined || this.#nats.isClosed()) throw this.unreachable();
    return this.#nats;
  }

  async #run(): Promise<void> {
    const { logger, server } = this.#options;
    const { url } = server;
    const { signal } = this.#closing;
    let failures = 0;
    while (!signal.aborted) {
      // Only an attempt that starts after a caller arrives can tell it that the server is down.
      const waiting = [...this.#waiting];
      const hadLogin = this.#login !== undefined;
      const startMs = performance.now();
      try {
        const timeoutMs = backoffMs(connectTimeouts, this.#timeouts);
        const nats = await this.#connect(timeoutMs);
        if (signal.aborted) {
          await nats.close();
          return;
        }
        failures = 0;
        this.#timeouts = 0;
        this.#connectError = undefined;
        this.#newest = nats;
        for (const subscription of this.#subscriptions) this.#attach(nats, subscription);
        // Wait until the server confirms our subscriptions. Also wait for `closed`, because `flush`
        // never settles if the connection closes.
        await Promise.race([nats.flush(), nats.closed()]);
        if (nats.isClosed())
          throw new WeirError("Unavailable", "the server closed the connection immediately");
        // If `close` was called while we were connecting, it missed this connection, so close it
        // here.
        if (signal.aborted) {
          await nats.close();
          return;
        }
        this.#nats = nats;
        this.#hasConnected = true;
        logger.debug({ url }, "NATS connected");
        this.#wakeReady();
        const reason = await nats.closed();
        this.#dropRejectedLogin(reason);
        this.#lost(reason instanceof Error ? reason : undefined);
        if (!signal.aborted) logger.warn({ url, err: reason }, "NATS connection lost");
      } catch (err) {
        this.#newest = undefined;
        this.#dropRejectedLogin(err);
        this.#connectError = err instanceof Error ? err.message : String(err);
        if (failures++ === 0 && !signal.aborted)
          logger.warn({ url, err }, "NATS cannot be reached");
        const isTimeout = performance.now() - startMs > connectTimeoutMs / 2;
        this.#timeouts = isTimeout ? this.#timeouts + 1 : 0;
        const needsNewLogin = hadLogin && this.#login === undefined;
        if (this.#timeouts >= silentAfterAttempts) this.#wakeReady();
        else if (!isTimeout && !needsNewLogin) this.#wakeReady(waiting);
      }
      if (this.#waiting.size === 0 && !signal.aborted) await this.#pause();
    }
  }

  async #pause(): Promise<void> {
    let timer: NodeJS.Timeout | undefined;
    await new Promise<void>((resolve) => {
      this.#endPause = resolve;
      // Callers do not wait for a silent server, so its return must be noticed without them.
      if (this.#options.staysConnected === true || this.#timeouts > 0)
        timer = setTimeout(resolve, policies.reconnect.firstMs);
    });
    clearTimeout(timer);
  }

  async #connect(timeout: number): Promise<NatsConnection> {
    const { server, security, name } = this.#options;
    if (security !== undefined && (this.#login === undefined || this.#login.isSingleUse)) {
      this.#login = await security.login(server.name, this.#closing.signal);
      this.#id = this.#login.connectionId;
      for (const unsubscribe of this.#inboxRoots.values()) unsubscribe();
      this.#inboxRoots.clear();
    }
    return connectInBulk({
      ...natsOptions(server, security?.credentials, this.#login),
      name,
      timeout,
      onGreeting: () => (this.#wasGreeted = true),
    });
  }

  #dropRejectedLogin(error: unknown): void {
    const isExpired = error instanceof errors.UserAuthenticationExpiredError;
    if (isExpired || error instanceof errors.AuthorizationError) this.#login = undefined;
  }

  #attach(nats: NatsConnection, subscription: StandingSubscription): void {
    subscription.live = nats.subscribe(subscription.subject, {
      callback: (error, message) => {
        this.heardAt = performance.now();
        forgetPings(nats);
        if (error === null) subscription.callback(message);
        else this.#options.logger.warn({ err: error }, "NATS refused a subscription");
      },
    });
  }

  #lost(cause: Error | undefined): void {
    this.#nats = undefined;
    this.#newest = undefined;
    const error = this.unreachable(cause);
    for (const handler of [...this.#inboxes.values()]) handler.disconnected(error);
    for (const callback of [...this.#broken]) callback(error);
  }

  #wakeReady(waiting = [...this.#waiting]): void {
    for (const wake of waiting) wake();
  }
}
