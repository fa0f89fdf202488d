/** Serves the calls of one client. server.ts lists the invariants. */
import type { Socket } from "node:net";
import { TLSSocket } from "node:tls";
import { untrustedFrameBytes } from "../../lib/codec/framing.ts";
import { takeServerWaitMs } from "../../lib/waits.ts";
import { DeadlineSweep } from "../../lib/deadline-sweep.ts";
import { toWeirError, WeirError } from "../../lib/errors.ts";
import { type Leave, Overloaded } from "../../lib/fair-queue.ts";
import type { Logger } from "../../lib/logger.ts";
import { durationText } from "../../lib/units.ts";
import { FrameConnection } from "./connection.ts";
import { authenticate, type Method, parseWireName } from "./method.ts";
import {
  type Body,
  decodeBody,
  encodeBody,
  type Frame,
  maxDeadlineMs,
  refusalId,
  streamWindow,
  announcementId,
  ufsWait,
} from "./wire.ts";
import { type Principal, refusedToken } from "../../security/principal.ts";
import { type UserBudget, UserBudgets } from "./user-budgets.ts";
import { CallerCheck } from "./version-check.ts";
import { thisBuild } from "../../lib/package.ts";
import { type Bookmark, bookmark } from "../protocol/cluster-history.ts";
import type { CallContext, ClusterGuard, RpcServerOptions } from "./calls.ts";

/** Maximum number of running handlers per connection. Control calls may double it. */
const maxInFlight = 1024;
/** A request or response costs at least one unit for each this many bytes. */
export const bytesPerUnit = 1024;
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

export type Handler =
  | {
      readonly kind: "call";
      readonly isControl?: boolean | undefined;
      readonly isPublic?: true;
      readonly since?: number | undefined;
      run(body: Body, context: ServedCall): unknown;
      encode(response: unknown): Body;
    }
  | { readonly kind: "stream"; run(body: Body, context: ServedCall): AsyncIterable<Body> };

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

  takeWaitMs(cause: "ufs" | "worker"): number | undefined {
    return this.#controller && takeServerWaitMs(this.#controller.signal, cause);
  }

  charge(cost: number): void {
    this.cost = Math.max(this.cost, cost);
  }

  abort(reason: WeirError): void {
    this.#reason = reason;
    this.#controller?.abort(reason);
  }
}

export class ServedConnection {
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
    if (call.receivedMs === undefined) return;
    const [workerMs, ufsMs] = [call.takeWaitMs("worker"), call.takeWaitMs("ufs")];
    if ((workerMs ?? ufsMs) === undefined) return;
    for (const ms of workerMs === undefined ? [ufsMs!] : [workerMs, ufsMs ?? 0])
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
