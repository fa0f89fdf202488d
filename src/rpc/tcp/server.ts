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
import type { AddressInfo } from "node:net";
import { untrustedFrameBytes } from "../../lib/codec/framing.ts";
import { WeirError } from "../../lib/errors.ts";
import type { Leave } from "../../lib/fair-queue.ts";
import type { Logger } from "../../lib/logger.ts";
import { authenticate, type Method, type StreamMethod } from "./method.ts";
import { type Body, decodeBody, encodeBody, maxMessageBytes, announcement } from "./wire.ts";
import { isSameUser } from "../../security/principal.ts";
import { Listener } from "../../security/tls/listener.ts";
import { UserBudgets } from "./user-budgets.ts";
import { CallerCheck } from "./version-check.ts";
import type { Revocations } from "../../security/revocations.ts";
import type { CallContext, PublicCall, CallScheduler, RpcServerOptions } from "./calls.ts";
import { bytesPerUnit, type Handler, ServedConnection } from "./served-connection.ts";

/** Limits on the number and total memory of connections without a complete first frame. */
const maxNewConnections = 256;
const maxFirstFrameBytes = 4 * maxMessageBytes;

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
