/**
 * The RPC server: accepts connections, validates requests and runs handlers under a deadline.
 *
 * Invariants
 * 1. No client input causes an exception. A bad field gets `ProtocolError`, a bad frame closes the
 *    connection, and an oversized response fails only its own call.
 * 2. A call gets at most one response. On timeout, cancellation or disconnect its signal aborts and
 *    the handler's result is dropped; a timeout responds with `DeadlineExceeded`.
 * 3. Waiting and running calls are limited per connection. Excess calls get `Busy`.
 * 4. Connections without a complete first frame are limited in number, memory and time. The oldest
 *    is closed first.
 * 5. An unauthenticated peer may send a few small frames, with one token and calls of public
 *    methods. `Listener` limits its time. With a valid token it becomes subject to its user's budget.
 * 6. No call runs for a client whose bookmark the `ClusterGuard` refuses, or whose build is
 *    incompatible.
 */
import { once } from "node:events";
import type { AddressInfo, Socket } from "node:net";
import { TLSSocket } from "node:tls";
import { untrustedFrameBytes } from "../../lib/codec/framing.ts";
import { takeUfsWaitMs } from "../../lib/waits.ts";
import { DeadlineSweep } from "../../lib/deadline-sweep.ts";
import { toWeirError, WeirError } from "../../lib/errors.ts";
import { type Leave, Overloaded } from "../../lib/fair-queue.ts";
import type { Logger } from "../../lib/logger.ts";
import { durationText } from "../../lib/units.ts";
import { FrameConnection } from "./connection.ts";
import { authenticate, type Method, parseWireName, type StreamMethod } from "./method.ts";
import {
  type Body,
  decodeBody,
  encodeBody,
  type Frame,
  maxDeadlineMs,
  maxMessageBytes,
  refusalId,
  streamWindow,
  announcement,
  announcementId,
  ufsWait,
} from "./wire.ts";
import type { Credentials } from "../../security/tls/credentials.ts";
import {
  isSameUser,
  type Principal,
  refusedToken,
  type TokenPrincipal,
} from "../../security/principal.ts";
import { Listener } from "../../security/tls/listener.ts";
import { type UserBudget, UserBudgets } from "./user-budgets.ts";
import { CallerCheck } from "./version-check.ts";
import type { Revocations } from "../../security/revocations.ts";
import { thisBuild } from "../../lib/package.ts";
import { type Bookmark, bookmark } from "../protocol/cluster-history.ts";

export interface CallContext {
  /** Aborts on disconnect, cancellation or timeout. Created lazily, so use it only if needed. */
  readonly signal: AbortSignal;
  /** Same as `signal.aborted`, without creating the signal. */
  readonly aborted: boolean;
  /** The time that was left until the caller's deadline when the call arrived. */
  readonly deadlineMs: number;
  /** `host:port` of the client. */
  readonly peer: string;
  /** The authenticated client. */
  readonly principal: Principal;
  /** Reports the cost of the call, which is charged to its user's fair share. */
  charge(cost: number): void;
  /**
   * Identifies the connection, for handlers that keep per-connection state. `isByPeer` is false if
   * this server closed it, or it timed out.
   */
  readonly connection: {
    readonly id: number;
    onClose(callback: (isByPeer: boolean) => void): void;
  };
}

/** A call whose client need not be authenticated. */
export type PublicCall = Pick<CallContext, "signal" | "peer">;

/** Decides when calls start. Costs are in the units of lib/fair-queue.ts. */
export interface CallScheduler {
  /** Returns whether a method must stay available to a client that has too many calls running. */
  isControl(method: string): boolean;
  /** Waits for an authorized call's turn. Returns undefined for a call that needs none. */
  enter(
    method: string,
    request: object,
    call: CallContext,
    sizeCost: number,
  ): Leave | Promise<Leave> | undefined;
}

/** Compares clients' bookmarks with the server's cluster. See `ClusterPin`. */
export interface ClusterGuard {
  /** Returns the bookmark that clients should advance to, if there is one. */
  announcement(): Bookmark | undefined;
  /** Returns undefined if a client that has seen this bookmark may be served. */
  refusalOf(seen: Bookmark, principal: Principal, peer: string): Refusal | undefined;
}

export interface Refusal {
  readonly error: WeirError;
  /** Sent first, to tell the client of a restore. */
  readonly announcement?: Bookmark;
}

/** Maximum number of running handlers per connection. Control calls may double it. */
const maxInFlight = 1024;
/** A request or response costs at least one unit for each this many bytes. */
const bytesPerUnit = 1024;
/** Limits on the number and total memory of connections without a complete first frame. */
const maxNewConnections = 256;
const maxFirstFrameBytes = 4 * maxMessageBytes;
/** Timeout for the first frame. It restarts after each `firstFrameProgressBytes` received. */
const firstFrameTimeoutMs = 5000;
const firstFrameProgressBytes = 64 * 1024;
/**
 * The number of frames that a client may send before it is authenticated. The limit allows for the
 * pings that a client sends while the server is still verifying its token.
 */
const maxUnauthenticatedFrames = 256;
/** Running calls of an unauthenticated connection. This bounds the memory that it can occupy. */
const maxPublicCalls = 2;
const tokenCheckMs = 1000;

export interface RpcServerOptions {
  readonly host: string;
  readonly port: number;
  readonly logger: Logger;
  /** Without credentials, the server uses no TLS and accepts everyone. */
  readonly credentials?: Credentials | undefined;
  /** Returns the user of a token, or throws `Unauthenticated`. Absent if no tokens are accepted. */
  readonly verifyToken?: (token: string, signal: AbortSignal) => Promise<Principal>;
  /** Checks a verified token again, before each call and once a second. */
  readonly isRevoked?: (principal: TokenPrincipal) => boolean;
  readonly cluster?: ClusterGuard;
  /** Until it is known, callers must support one of this build's formats. */
  readonly clusterVersion?: () => number | undefined;
  /** Checks the client's latest bookmark before each call. It may delay the call, or throw. */
  readonly admitBookmark?: (seen: Bookmark) => Promise<void> | undefined;
  /** Without a scheduler, calls start as they arrive. Streams always do. */
  readonly scheduler?: CallScheduler;
  /** Wraps the handler of each authorized call that is not a stream. */
  readonly intercept?: (request: object, call: CallContext, run: () => unknown) => unknown;
  /** Runs before each handler. Throws to deny the call, or returns the request to execute. */
  readonly authorize?: <Q>(method: string, request: Q, call: CallContext) => Q;
  /**
   * Called with the result of each call, even if the client has disconnected or the call was
   * rejected as unauthenticated.
   */
  readonly onOutcome?: (outcome: CallOutcome) => void;
}

export interface CallOutcome {
  readonly method: string;
  readonly peer: string;
  /** Undefined if the client is not authenticated. */
  readonly principal: Principal | undefined;
  /** The request as it arrived, if it was decoded. */
  readonly request: unknown;
  /** The response or a `WeirError`. Undefined at the end of a stream. */
  readonly result: unknown;
  /**
   * When the request arrived, by `performance.now`. Undefined for streams and unauthenticated
   * calls.
   */
  readonly receivedMs?: number | undefined;
}

type Handler =
  | {
      readonly kind: "call";
      readonly isControl?: boolean | undefined;
      readonly isPublic?: true;
      readonly since?: number | undefined;
      run(body: Body, context: ServedCall): unknown;
      encode(response: unknown): Body;
    }
  | { readonly kind: "stream"; run(body: Body, context: ServedCall): AsyncIterable<Body> };

export class RpcServer {
  #port = 0;
  readonly #scheduler: CallScheduler | undefined;
  readonly #server: Listener;
  readonly #logger: Logger;
  readonly #intercept: NonNullable<RpcServerOptions["intercept"]>;
  readonly #authorize: NonNullable<RpcServerOptions["authorize"]>;
  readonly #handlers = new Map<string, Handler>();
  readonly #connections = new Set<ServedConnection>();
  /** Buffered bytes of each connection without a complete first frame, oldest first. */
  readonly #newConnections = new Map<ServedConnection, number>();
  readonly #budgets = new UserBudgets();
  #isCrowded = false;
  /** The encoded revocations, if this server is a master and there are any. */
  #announcement: Body | undefined;
  #nextConnection = 1;

  /**
   * Starts listening. Register all handlers in the same event loop iteration: clients are told to
   * retry only until the first one exists, and then get `NotSupported` for any missing method.
   * @throws WeirError `Unavailable`
   */
  static async listen(options: RpcServerOptions): Promise<RpcServer> {
    const { host, port } = options;
    const rpc = new RpcServer(options);
    const server = rpc.#server.listen({ host, port, backlog: 1024 });
    await once(server, "listening").catch((thrown: unknown) => {
      const cause = thrown as NodeJS.ErrnoException;
      const reason =
        cause.code === "EADDRINUSE" ? "the port is in use by another process" : cause.message;
      throw new WeirError("Unavailable", `Cannot listen on ${host}:${port}: ${reason}`, { cause });
    });
    server.on("error", (error) => rpc.#logger.error({ error: error.message }, "RPC server"));
    rpc.#port = (server.address() as AddressInfo).port;
    return rpc;
  }

  get port(): number {
    return this.#port;
  }

  private constructor({
    logger,
    credentials,
    verifyToken,
    isRevoked,
    authorize,
    intercept,
    onOutcome,
    scheduler,
    cluster,
    clusterVersion = () => undefined,
    admitBookmark,
  }: RpcServerOptions) {
    this.#scheduler = scheduler;
    this.#logger = logger;
    this.#intercept = intercept ?? ((_request, _call, run) => run());
    this.#authorize = authorize ?? ((_method, request) => request);
    this.#handlers.set(authenticate.name, {
      kind: "call",
      run: async (body, { connection, signal }) => {
        if (verifyToken === undefined) {
          throw new WeirError("Unauthenticated", "Cannot accept a token on this connection");
        }
        const { token } = decodeBody(authenticate.request, body, authenticate.name);
        const holder = await verifyToken(token, signal);
        if (
          !(connection.identity instanceof WeirError || isSameUser(connection.identity, holder))
        ) {
          throw new WeirError("Conflict", "Cannot change the user of a connection");
        }
        signal.throwIfAborted();
        if (connection.identity instanceof WeirError) {
          const mismatch = connection.checkBookmark(holder);
          if (mismatch !== undefined) throw mismatch;
          connection.join(this.#budgets, holder.name);
          this.#server.admit(connection.socket);
          connection.announce(this.#announcement);
        }
        connection.identity = holder;
        connection.watchToken(isRevoked);
      },
      encode: () => encodeBody(authenticate.response, {}),
    });
    this.#server = new Listener(credentials, (socket, identity) => {
      const peer = `${socket.remoteAddress ?? "?"}:${String(socket.remotePort ?? 0)}`;
      const served = new ServedConnection(
        this.#nextConnection++,
        identity,
        new CallerCheck(clusterVersion),
        this.#handlers,
        this.#logger,
      );
      served.onOutcome = onOutcome;
      served.cluster = cluster;
      served.admitBookmark = admitBookmark;
      this.#connections.add(served);
      // Track only authenticated connections here, because `Listener` already limits the number and
      // lifetime of unauthenticated ones.
      if (!(identity instanceof WeirError)) this.#newConnections.set(served, 0);
      served.start(socket, peer, {
        onPart: (bytes) => {
          this.#newConnections.set(served, bytes);
          this.#limitNewConnections();
        },
        onKnown: () => this.#newConnections.delete(served),
        onClose: () => {
          this.#connections.delete(served);
          this.#newConnections.delete(served);
        },
      });
      if (!(identity instanceof WeirError)) this.#server.admit(socket);
      // If only the built-in `authenticate` handler is registered, the server is still starting.
      // Refuse the connection with an error that makes the client retry.
      if (this.#handlers.size === 1) {
        served.reject(new WeirError("Unavailable", "Cannot accept calls: the server is starting"));
      } else if (!(identity instanceof WeirError)) served.announce(this.#announcement);
      this.#limitNewConnections();
    });
    if (credentials?.role === "master") this.#keepAnnouncing(credentials.revocations);
  }

  /** Call it when the cluster's history has changed. Ends the connections that it now refuses. */
  checkBookmarks(): void {
    for (const each of [...this.#connections]) each.endIfOtherCluster();
  }

  /** Tells authenticated clients about revocations, before any response that follows them. */
  #keepAnnouncing(revocations: Revocations): void {
    const announce = () => {
      this.#announcement = encodeBody(announcement, revocations.confirmed);
      for (const each of this.#connections) {
        if (!(each.identity instanceof WeirError)) each.announce(this.#announcement);
      }
    };
    if (revocations.confirmed.length > 0) announce();
    this.#server.once("close", revocations.onChange(announce));
  }

  /** Drops the oldest connections that have sent no complete frame, if they exceed the limits. */
  #limitNewConnections(): void {
    let bytes = 0;
    for (const held of this.#newConnections.values()) bytes += held;
    const { size } = this.#newConnections;
    if (size <= maxNewConnections / 2 && bytes <= maxFirstFrameBytes / 2) this.#isCrowded = false;
    if (size > maxNewConnections) {
      const [oldest] = this.#newConnections.keys();
      this.#drop(
        oldest!,
        `more than ${String(maxNewConnections)} connections have sent nothing yet`,
      );
    }
    if (bytes <= maxFirstFrameBytes) return;
    for (const [connection, held] of this.#newConnections) {
      if (held === 0) continue;
      this.#drop(connection, `first frames take more than ${String(maxFirstFrameBytes)} bytes`);
      bytes -= held;
      if (bytes <= maxFirstFrameBytes) return;
    }
  }

  #drop(connection: ServedConnection, reason: string): void {
    connection.drop(
      new WeirError(
        "Busy",
        `Closed a new connection before its first message was received: ${reason}`,
      ),
    );
    if (!this.#isCrowded) this.#logger.warn({ error: reason }, "closed a connection");
    this.#isCrowded = true;
  }

  /** Registers a handler. A result that is not a promise is sent without waiting. */
  handle<Q, S extends object>(
    method: Method<Q, S>,
    handler: (request: Q, context: CallContext) => S | Promise<S>,
  ): void {
    this.#handlers.set(method.name, {
      kind: "call",
      isControl: this.#scheduler?.isControl(method.name),
      since: method.since,
      run: (body, context) => {
        const request = this.#authorize(method.name, context.decode(method, body), context);
        const start = (leave: Leave | undefined) => {
          context.leave = leave;
          if (context.aborted) context.signal.throwIfAborted();
          return this.#intercept(request as object, context, () => handler(request, context));
        };
        const sizeCost = body.length / bytesPerUnit;
        const entered = this.#scheduler?.enter(method.name, request as object, context, sizeCost);
        return entered instanceof Promise ? entered.then(start) : start(entered);
      },
      encode: (response) => encodeBody(method.response, response as S),
    });
  }

  /** Registers a handler for any client with TLS. Its calls are not authorized or scheduled. */
  handlePublic<Q, S extends object>(
    method: Method<Q, S>,
    handler: (request: Q, context: PublicCall) => S | Promise<S>,
  ): void {
    this.#handlers.set(method.name, {
      kind: "call",
      isPublic: true,
      run: (body, context) => {
        // A user with a token could otherwise have large requests processed outside the scheduler.
        if (body.length > untrustedFrameBytes) {
          const expected = `expected at most ${untrustedFrameBytes} bytes`;
          throw new WeirError("TooLarge", `Cannot call "${method.name}": ${expected}`);
        }
        return handler(decodeBody(method.request, body, method.name), context);
      },
      encode: (response) => encodeBody(method.response, response as S),
    });
  }

  handleStream<Q, I>(
    method: StreamMethod<Q, I>,
    handler: (request: Q, context: CallContext) => AsyncIterable<I>,
  ): void {
    const authorize = this.#authorize;
    this.#handlers.set(method.name, {
      kind: "stream",
      run: async function* (body, context) {
        const request = authorize(method.name, context.decode(method, body), context);
        for await (const item of handler(request, context)) yield encodeBody(method.item, item);
      },
    });
  }

  /** Stops listening, flushes queued responses and closes all connections. */
  async close(): Promise<void> {
    const closed = new Promise<void>((resolve) => this.#server.close(() => resolve()));
    for (const connection of [...this.#connections]) connection.end();
    await closed;
  }
}

/** One call, as its handler sees it. */
class ServedCall implements CallContext {
  readonly id: number;
  readonly method: string;
  readonly deadlineMs: number;
  readonly connection: ServedConnection;
  /** Deadline on the `performance.now` clock; infinite for streams without one. */
  readonly endMs: number;
  /** Stream flow control: the number of items that may still be sent. */
  credit = streamWindow;
  /** The bytes reserved for this call in its user's memory limit, until the handler ends. */
  reservedBytes = 0;
  /** Ends the call's turn. Undefined while it waits, or if it needs none. */
  leave: Leave | undefined;
  cost = 0;
  receivedMs: number | undefined;
  request: unknown;
  wake: (() => void) | undefined;
  #controller: AbortController | undefined;
  #reason: WeirError | undefined;

  constructor(
    frame: { id: number; method: string },
    connection: ServedConnection,
    limits: { deadlineMs: number; endMs: number },
  ) {
    this.id = frame.id;
    this.method = frame.method;
    this.connection = connection;
    this.deadlineMs = limits.deadlineMs;
    this.endMs = limits.endMs;
  }

  get peer(): string {
    return this.connection.peer;
  }

  get principal(): Principal {
    const { identity } = this.connection;
    if (identity instanceof WeirError) throw identity;
    return identity;
  }

  get aborted(): boolean {
    return this.#reason !== undefined;
  }

  get signal(): AbortSignal {
    if (this.#controller === undefined) {
      this.#controller = new AbortController();
      if (this.#reason !== undefined) this.#controller.abort(this.#reason);
    }
    return this.#controller.signal;
  }

  decode<Q>(method: Pick<Method<Q, object>, "name" | "request">, body: Body): Q {
    return (this.request = decodeBody(method.request, body, method.name));
  }

  takeUfsWaitMs(): number | undefined {
    return this.#controller && takeUfsWaitMs(this.#controller.signal);
  }

  charge(cost: number): void {
    this.cost = Math.max(this.cost, cost);
  }

  abort(reason: WeirError): void {
    this.#reason = reason;
    this.#controller?.abort(reason);
  }
}

class ServedConnection {
  readonly id: number;
  /** The client, or the reason why it is not authenticated. */
  identity: Principal | WeirError;
  onOutcome: RpcServerOptions["onOutcome"];
  cluster: ClusterGuard | undefined;
  admitBookmark: RpcServerOptions["admitBookmark"];
  socket!: Socket;
  /** The latest bookmark that the client has presented. */
  #seen: Bookmark | undefined;
  #announcedIndex = 0;
  readonly #caller: CallerCheck;
  readonly #handlers: ReadonlyMap<string, Handler>;
  readonly #logger: Logger;
  readonly #calls = new Map<number, ServedCall>();
  readonly #deadlines = new DeadlineSweep<ServedCall>({
    open: () => this.#calls.values(),
    deadlineMs: (call) => call.endMs,
    onLate: (call) => this.#late(call),
  });
  readonly #closeCallbacks: ((isByPeer: boolean) => void)[] = [];
  #isRevoked: RpcServerOptions["isRevoked"];
  #tokenTimer: NodeJS.Timeout | undefined;
  #budget: UserBudget | undefined;
  #mayPresentToken = false;
  #unauthenticatedFrames = 0;
  #running = 0;
  #closed = false;
  #connection!: FrameConnection;

  constructor(
    id: number,
    identity: Principal | WeirError,
    caller: CallerCheck,
    handlers: ReadonlyMap<string, Handler>,
    logger: Logger,
  ) {
    this.id = id;
    this.identity = identity;
    this.#caller = caller;
    this.#handlers = handlers;
    this.#logger = logger;
  }

  get peer(): string {
    return this.#connection.peer;
  }

  /**
   * Starts reading from a socket. Calls `onPart` with the bytes buffered so far while the first
   * frame is incomplete, and `onKnown` once it has fully arrived.
   */
  start(
    socket: Socket,
    peer: string,
    owner: { onPart: (bytes: number) => void; onKnown: () => void; onClose: () => void },
  ) {
    const late = setTimeout(() => {
      const reason = `it sent no whole frame within ${durationText(firstFrameTimeoutMs)}`;
      this.#connection.close(new WeirError("ProtocolError", `Cannot take a connection: ${reason}`));
    }, firstFrameTimeoutMs);
    this.socket = socket;
    this.#mayPresentToken = socket instanceof TLSSocket;
    let isKnown = false;
    let nextProgressBytes = firstFrameProgressBytes;
    this.#connection = new FrameConnection(socket, {
      peer,
      isUntrusted: this.identity instanceof WeirError,
      onPart: (bytes) => {
        if (this.identity instanceof WeirError) {
          if (bytes > untrustedFrameBytes) this.reject(this.identity);
          return;
        }
        if (isKnown) return;
        if (bytes >= nextProgressBytes) {
          nextProgressBytes = bytes + firstFrameProgressBytes;
          late.refresh();
        }
        owner.onPart(bytes);
      },
      onFrame: (frame) => {
        if (!isKnown) {
          isKnown = true;
          clearTimeout(late);
          owner.onKnown();
        }
        this.#receive(frame);
      },
      onClose: (error) => {
        this.#closed = true;
        clearTimeout(late);
        this.#deadlines.stop();
        if (error.code === "ProtocolError") {
          this.#logger.warn({ peer, error: error.message }, "closed a connection");
        }
        const gone = new WeirError("Cancelled", "the client is gone", { outcome: "unknown" });
        for (const call of [...this.#calls.values()]) this.#finish(call, gone);
        for (const callback of this.#closeCallbacks.splice(0))
          callback(this.#connection.isClosedByPeer);
        owner.onClose();
      },
    });
  }

  announce(body: Body | undefined): void {
    if (body !== undefined) this.#connection.send({ kind: "item", id: announcementId, body });
  }

  /**
   * Starts a timer that ends the connection once its token expires or is revoked. Checking on each
   * request is not enough, because a client that only receives a stream sends no requests.
   */
  watchToken(isRevoked: RpcServerOptions["isRevoked"]): void {
    if (this.#tokenTimer !== undefined) return;
    this.#isRevoked = isRevoked;
    this.#tokenTimer = setInterval(() => this.#endIfLapsed(), tokenCheckMs);
    this.onClose(() => clearInterval(this.#tokenTimer));
  }

  /**
   * Ends the connection and returns true if its token or certificate has expired or was revoked.
   * Running calls fail with `Unavailable`, so the client reconnects and retries. It then either
   * presents a renewed credential or gets `Unauthenticated`.
   */
  #endIfLapsed(): boolean {
    const { identity } = this;
    if (identity instanceof WeirError || identity.kind === "insecure") return false;
    const isToken = identity.kind === "token";
    const isExpired = identity.expiresAtMs <= Date.now();
    if (!isExpired && !(isToken && this.#isRevoked?.(identity) === true)) return false;
    const message = isToken
      ? refusedToken(isExpired ? "has expired" : "was revoked").message
      : "Cannot continue: the client's certificate has expired. Hint: run weir cert issue";
    this.#interrupt(message);
    return true;
  }

  /** Ends the connection so that the client retries its running calls on a new one. */
  #interrupt(message: string): void {
    const error = new WeirError("Unavailable", message, { outcome: "unknown" });
    for (const id of this.#calls.keys()) this.#refuse(id, error);
    this.#connection.end(error);
  }

  /** Returns the error with which the connection must end, if the client's bookmark is refused. */
  checkBookmark(principal: Principal): WeirError | undefined {
    const refusal = this.#seen && this.cluster?.refusalOf(this.#seen, principal, this.peer);
    if (refusal?.announcement !== undefined) this.#sendBookmark(refusal.announcement);
    return refusal?.error;
  }

  endIfOtherCluster(): void {
    const error =
      this.identity instanceof WeirError ? undefined : this.checkBookmark(this.identity);
    if (error !== undefined) this.#interrupt(error.message);
  }

  #takeBookmark(body: Body): void {
    try {
      this.#seen = decodeBody(bookmark, body, "bookmark");
    } catch (thrown) {
      this.#connection.close(toWeirError(thrown, "Cannot read the client's bookmark"));
      return;
    }
    // A client with a token learns nothing about the cluster until that is verified.
    const error =
      this.identity instanceof WeirError ? undefined : this.checkBookmark(this.identity);
    if (error !== undefined) this.reject(error);
  }

  /** Called before a response, whose ids the client must be able to tie to this history. */
  #announceBookmark(): void {
    if (this.cluster === undefined || this.identity instanceof WeirError) return;
    const current = this.cluster.announcement();
    if (current !== undefined && current.index !== this.#announcedIndex)
      this.#sendBookmark(current);
  }

  #sendBookmark(current: Bookmark): void {
    this.#announcedIndex = current.index;
    this.#connection.send({ kind: "bookmark", id: 0, body: encodeBody(bookmark, current) });
  }

  /**
   * Counts this connection against its user's resource limits.
   * @throws WeirError `Busy` if the user has too many connections
   */
  join(budgets: UserBudgets, user: string): void {
    const connection = this.#connection;
    const budget = budgets.join(user, connection);
    this.#budget = budget;
    connection.onBuffered = () => budget.limitBuffers(connection);
    this.onClose(() => budgets.leave(budget, connection));
  }

  /** Ends a connection that has executed no call, and tells the client why. */
  reject(error: WeirError): void {
    this.#refuse(refusalId, error);
    this.#connection.end(error, { waitsForPeer: true });
  }

  drop(error: WeirError): void {
    this.#connection.close(error);
  }

  end(): void {
    this.#connection.end(new WeirError("Cancelled", "the server is stopping"));
  }

  onClose(callback: (isByPeer: boolean) => void): void {
    if (this.#closed) callback(this.#connection.isClosedByPeer);
    else this.#closeCallbacks.push(callback);
  }

  #receive(frame: Frame): void {
    const { identity } = this;
    if (identity instanceof WeirError && ++this.#unauthenticatedFrames > maxUnauthenticatedFrames) {
      this.reject(identity);
      return;
    }
    switch (frame.kind) {
      case "request":
        if (!this.#endIfLapsed()) this.#accept(frame);
        return;
      case "cancel": {
        const call = this.#calls.get(frame.id);
        if (call === undefined) return;
        this.#finish(
          call,
          new WeirError("Cancelled", "the client cancelled the call", { outcome: "unknown" }),
        );
        return;
      }
      case "credit": {
        const call = this.#calls.get(frame.id);
        if (call === undefined) return;
        call.credit = Math.min(call.credit + frame.count, streamWindow);
        call.wake?.();
        return;
      }
      case "ping":
        if (frame.build !== undefined) this.#caller.introduce(frame.build);
        this.#connection.send({ kind: "pong", id: frame.id });
        return;
      case "bookmark":
        this.#takeBookmark(frame.body);
        return;
      case "reply":
      case "error":
      case "item":
      case "end":
      case "pong":
        this.#connection.close(
          new WeirError("ProtocolError", `Unexpected "${frame.kind}" frame from a client`),
        );
    }
  }

  #accept(frame: Extract<Frame, { kind: "request" }>, format = 0): void {
    const { id, method } = frame;
    const handler = this.#handlers.get(method);
    const versioned = handler === undefined ? parseWireName(method) : undefined;
    if (versioned !== undefined && versioned.format <= thisBuild.newestFormat) {
      this.#accept({ ...frame, method: versioned.name }, versioned.format);
      return;
    }
    // A caller without a credential must also learn that its format is too new.
    const named = handler ?? (versioned && this.#handlers.get(versioned.name));
    const isPublic = named?.kind === "call" && named.isPublic === true;
    const mayCall = isPublic && this.#mayPresentToken && this.#running < maxPublicCalls;
    if (this.identity instanceof WeirError && !mayCall) {
      if (method !== authenticate.name || !this.#mayPresentToken) {
        this.#report({ method }, this.identity);
        this.reject(this.identity);
        return;
      }
      this.#mayPresentToken = false;
    }
    // A failed `authenticate` would end the connection, and the client would try again.
    const mismatch =
      method === authenticate.name ? undefined : this.#caller.refusalOf(method, frame.body);
    if (mismatch !== undefined) {
      this.#refuse(id, mismatch);
      return;
    }
    if (handler === undefined) {
      const lacking = versioned ? `format version ${versioned.format}` : "such method";
      const reason = `the server runs release ${thisBuild.release}, which has no ${lacking}`;
      const message = `Cannot call "${versioned?.name ?? method}": ${reason}. Hint: upgrade the cluster first`;
      this.#refuse(id, new WeirError("NotSupported", message));
      return;
    }
    if (handler.kind === "call" && format < (handler.since ?? 0)) {
      const hint = `restart this process with release ${thisBuild.release}`;
      const message = `Cannot call "${method}": the server runs a newer release. Hint: ${hint}`;
      this.#refuse(id, new WeirError("NotSupported", message));
      return;
    }
    const isControl = handler.kind === "call" && handler.isControl === true;
    if (this.#running >= (isControl ? 2 : 1) * maxInFlight) {
      const reason = `Cannot call "${method}": ${String(maxInFlight)} calls of this connection are in flight`;
      const error = new Overloaded(reason);
      this.#report({ method }, error);
      this.#refuse(id, error);
      return;
    }
    if (this.#calls.has(id)) {
      this.#connection.close(
        new WeirError("ProtocolError", `Cannot take call ${String(id)}: its id is in use`),
      );
      return;
    }
    const deadlineMs = frame.deadlineMs === 0 ? maxDeadlineMs : frame.deadlineMs;
    const limitMs = Math.min(deadlineMs, maxDeadlineMs);
    const endMs =
      handler.kind === "stream" && frame.deadlineMs === 0
        ? Number.POSITIVE_INFINITY
        : this.#connection.receivedMs + limitMs;
    const call = new ServedCall(frame, this, { deadlineMs: limitMs, endMs });
    this.#calls.set(id, call);
    this.#deadlines.watch(endMs);
    this.#running++;
    try {
      call.reservedBytes = this.#budget?.reserve(method, frame.body, isControl) ?? 0;
      if (handler.kind === "stream") {
        void this.#stream(handler, frame.body, call);
        return;
      }
      call.receivedMs = this.#connection.receivedMs;
      const response =
        (this.#seen && this.admitBookmark?.(this.#seen))?.then(() => {
          call.signal.throwIfAborted();
          return handler.run(frame.body, call);
        }) ?? handler.run(frame.body, call);
      if (response instanceof Promise) {
        response.then(
          (value) => this.#respond(call, handler, value),
          (thrown: unknown) => this.#fail(call, thrown),
        );
      } else {
        this.#respond(call, handler, response);
      }
    } catch (thrown) {
      this.#fail(call, thrown);
    }
  }

  #respond(call: ServedCall, handler: Extract<Handler, { kind: "call" }>, value: unknown): void {
    this.#report(call, value);
    if (call.aborted) {
      this.#release(call);
      return;
    }
    try {
      const body = handler.encode(value);
      call.charge(body.length / bytesPerUnit);
      this.#sendUfsWait(call);
      this.#announceBookmark();
      this.#connection.send({ kind: "reply", id: call.id, body });
    } catch (thrown) {
      this.#fail(call, thrown);
      return;
    }
    this.#release(call);
    this.#finish(call, undefined);
  }

  async #stream(
    handler: Extract<Handler, { kind: "stream" }>,
    body: Body,
    call: ServedCall,
  ): Promise<void> {
    const { id } = call;
    try {
      for await (const item of handler.run(body, call)) {
        if (call.aborted) break;
        this.#announceBookmark();
        this.#connection.send({ kind: "item", id, body: item });
        call.credit--;
        while (call.credit <= 0 && !call.aborted) {
          await new Promise<void>((resolve) => {
            call.wake = resolve;
          });
        }
        if (call.aborted) break;
      }
      this.#report(call, undefined);
      if (!call.aborted) this.#connection.send({ kind: "end", id });
      this.#release(call);
      this.#finish(call, undefined);
    } catch (thrown) {
      this.#fail(call, thrown);
    }
  }

  /** Reports an error from a handler or from encoding its response. */
  #fail(call: ServedCall, thrown: unknown): void {
    this.#release(call);
    const error = toWeirError(thrown, `Cannot answer "${call.method}"`);
    this.#report(call, error);
    if (error.code === "Internal") {
      this.#logger.error(
        {
          method: call.method,
          error: error.message,
          stack: thrown instanceof Error ? thrown.stack : "",
        },
        "a call failed",
      );
    }
    if (this.identity instanceof WeirError && call.method === authenticate.name) this.reject(error);
    else if (this.#finish(call, undefined)) {
      this.#sendUfsWait(call);
      this.#refuse(call.id, error);
    }
  }

  #sendUfsWait(call: ServedCall): void {
    // A stream has no `receivedMs`, and its client would take the frame for one of its items.
    const ms = call.receivedMs === undefined ? undefined : call.takeUfsWaitMs();
    if (ms === undefined) return;
    this.#connection.send({ kind: "item", id: call.id, body: encodeBody(ufsWait, ms) });
  }

  #release(call: ServedCall): void {
    this.#running--;
    call.leave?.(call.cost);
    this.#budget?.release(call.reservedBytes);
  }

  #report(call: Pick<ServedCall, "method"> & Partial<ServedCall>, result: unknown): void {
    const { method, request, receivedMs } = call;
    const principal = this.identity instanceof WeirError ? undefined : this.identity;
    this.onOutcome?.({ method, peer: this.peer, principal, request, result, receivedMs });
  }

  #late(call: ServedCall): void {
    const error = new WeirError(
      "DeadlineExceeded",
      `Cannot answer "${call.method}" within ${durationText(call.deadlineMs)}`,
      { outcome: "unknown" },
    );
    if (this.#finish(call, error)) this.#refuse(call.id, error);
  }

  /** Sends an error response. Never throws, because no caller could handle it. */
  #refuse(id: number, error: WeirError): void {
    try {
      this.#connection.send({ kind: "error", id, error });
    } catch (thrown) {
      this.#connection.close(toWeirError(thrown, "Cannot answer with an error"));
    }
  }

  /** Removes a call, aborting it if `reason` is given. Returns false if it had already ended. */
  #finish(call: ServedCall, reason: WeirError | undefined): boolean {
    if (this.#calls.get(call.id) !== call) return false;
    this.#calls.delete(call.id);
    if (reason !== undefined) call.abort(reason);
    call.wake?.();
    return true;
  }
}
