/** One connection of an `RpcClient`: its login, its calls in flight, and its liveness checks. */
import type { TLSSocket } from "node:tls";
import { DeadlineSweep } from "../../lib/deadline-sweep.ts";
import { endWait, startWait, waitChannel } from "../../lib/waits.ts";
import { hasCode, toWeirError, WeirError } from "../../lib/errors.ts";
import { thisBuild } from "../../lib/package.ts";
import { durationText } from "../../lib/units.ts";
import { FrameConnection } from "./connection.ts";
import { PingLimit } from "./ping-limit.ts";
import { authenticate, type Method, wireNameOf } from "./method.ts";
import {
  type Body,
  decodeBody,
  decodeResponse,
  encodeBody,
  type Frame,
  refusalId,
  announcement,
  announcementId,
  ufsWait,
} from "./wire.ts";
import { peerId } from "../../security/tls/certificates.ts";
import type { Credentials } from "../../security/tls/credentials.ts";
import { connectTo, handshakeProblem } from "../../security/tls/tls.ts";
import { type Bookmark, bookmark } from "../protocol/cluster-history.ts";
import { publicApi } from "../protocol/master/logins.ts";
import type { ClusterPin } from "./cluster-pin.ts";
import { mismatchOfPublicCall, mismatchShownBy } from "./version-check.ts";
import type { VersionMismatch } from "../../lib/codec/version-mismatch.ts";

const connectTimeoutMs = 3000;
const probeEveryMs = 500;
/**
 * Unanswered pings allowed before the peer's first frame. The limit is high because after a
 * failover all clients wait in the new leader's accept queue, and a client that reconnected would
 * go to the back of that queue.
 */
const firstFrameProbes = 60;
const authenticateTimeoutMs = firstFrameProbes * probeEveryMs;
const renewEveryMs = 1000;
const watchEveryMs = 100;
/** Consecutive checks without a frame from the peer (about 300 ms) before `onSilent` is called. */
const silentChecks = 3;

interface Pending {
  readonly method: string;
  /** Deadline on the `performance.now` clock; infinite for streams. */
  endMs: number;
  /** Whether `onSilent` is called if the peer sends nothing for about 300 ms during this call. */
  readonly isWatched: boolean;
  /**
   * Whether this is an `authenticate` call, which is sent at once while other calls wait for
   * authentication to finish.
   */
  readonly isFirst: boolean;
  reply(body: Body | undefined): void;
  /** Receives each item of a streaming call, or the `ufsWait` of an ordinary one. */
  item(body: Body): void;
  fail(error: WeirError): void;
  late(): void;
}

/** The server to connect to. */
export interface Target {
  readonly host: string;
  readonly port: number;
  /** Absent for a cluster that runs without security. */
  readonly credentials?: Credentials | undefined;
  /** The role that the server's certificate must have. Default: `master`. */
  readonly serverRole?: "master" | "worker";
  /** Absent if the calls name nothing by id, so that any cluster may answer them. */
  readonly pin?: ClusterPin | undefined;
}

type RequestStart = { method: string; deadlineMs: number; body: Body };

export class PendingCall<S> implements Pending {
  endMs = Number.POSITIVE_INFINITY;
  readonly isWatched: boolean;
  readonly isFirst: boolean;
  readonly #link: Link;
  readonly #method: Method<unknown, S>;
  readonly #deadlineMs: number;
  readonly #resolve: (answer: S) => void;
  readonly #reject: (error: WeirError) => void;
  readonly #start = startWait();
  #ufsMs = 0;
  #workerMs = 0;
  #id = 0;
  #signal: AbortSignal | undefined;
  #onAbort: (() => void) | undefined;

  constructor(
    link: Link,
    method: Method<unknown, S>,
    limits: { deadlineMs: number; isWatched: boolean; isFirst: boolean },
    resolve: (answer: S) => void,
    reject: (error: WeirError) => void,
  ) {
    this.#link = link;
    this.#method = method;
    this.#deadlineMs = limits.deadlineMs;
    this.isWatched = limits.isWatched;
    this.isFirst = limits.isFirst;
    this.#resolve = resolve;
    this.#reject = reject;
  }

  get method(): string {
    return this.#method.name;
  }

  start(request: unknown, signal: AbortSignal | undefined): void {
    const link = this.#link;
    const { name } = this.#method;
    const deadlineMs = this.#deadlineMs;
    const body = encodeBody(this.#method.request, request);
    // Formats 15 and 16 would report any other name for `authenticate` as a missing credential.
    const method = wireNameOf(this.#method, request, this.isFirst || link.isServerKnown);
    this.#id = link.start({ method, deadlineMs, body }, this);
    if (signal === undefined) return;
    this.#signal = signal;
    this.#onAbort = () => link.cancel(this.#id, cancelled(name, link.outcome));
    signal.addEventListener("abort", this.#onAbort, { once: true });
  }

  item(body: Body): void {
    if (!waitChannel.hasSubscribers) return;
    [this.#workerMs, this.#ufsMs] = [this.#ufsMs, decodeBody(ufsWait, body, "UFS wait")];
  }

  reply(body: Body | undefined): void {
    this.#end();
    const { name, response } = this.#method;
    try {
      if (body === undefined)
        throw new WeirError("ProtocolError", `Cannot read the response: unexpected end of stream`);
      this.#resolve(decodeResponse(response, body, name));
    } catch (thrown) {
      this.#reject(toWeirError(thrown, `Cannot read the response to "${name}"`));
    }
  }

  fail(error: WeirError): void {
    // A server that is alive has had no chance to say what the call was waiting for.
    this.#end(error.code === "DeadlineExceeded" && this.#link.answersPings);
    this.#reject(error);
  }

  late(): void {
    const { name } = this.#method;
    const link = this.#link;
    const reason = `Cannot call "${name}" at ${link.address}: no answer within ${durationText(this.#deadlineMs)}`;
    link.cancel(this.#id, new WeirError("DeadlineExceeded", reason, { outcome: link.outcome }));
  }

  #end(isContinued = false): void {
    if (waitChannel.hasSubscribers) {
      const parts = { ufsMs: this.#ufsMs, workerMs: this.#workerMs, isContinued };
      endWait(this.#start, { cause: this.#link.serverRole, method: this.#method.name, ...parts });
    }
    if (this.#onAbort !== undefined) this.#signal?.removeEventListener("abort", this.#onAbort);
  }
}

export function cancelled(method: string, outcome: "notApplied" | "unknown"): WeirError {
  return new WeirError("Cancelled", `Cannot finish "${method}": it was cancelled`, { outcome });
}

/** One connection of a client, from the attempt to connect to its end. */
export class Link {
  readonly address: string;
  readonly serverRole: "master" | "worker";
  readonly #connection: FrameConnection;
  readonly #pending = new Map<number, Pending>();
  readonly #deadlines = new DeadlineSweep<Pending>({
    open: () => this.#pending.values(),
    deadlineMs: (pending) => pending.endMs,
    onLate: (pending) => pending.late(),
  });
  #nextId = 1;
  #connected = false;
  readonly #hasTls: boolean;
  readonly #hasSentBookmark: boolean;
  #presented: Bookmark | undefined;
  /** A master's history cannot change under a connection, but a worker can outlive its masters. */
  readonly #workerPin: ClusterPin | undefined;
  /** Whether the peer has sent a frame, which proves that it accepted the connection. */
  isAccepted = false;
  /** Whether the peer has answered a call, which proves that it has this build's oldest format. */
  isServerKnown = false;
  #silentProbes = 0;
  readonly #pingLimit: PingLimit;
  #prober: NodeJS.Timeout | undefined;
  readonly #onSilent: () => void;
  /**
   * Requests waiting for authentication to finish. Undefined if no authentication is in progress.
   */
  #delayed: { readonly id: number; readonly request: RequestStart }[] | undefined;
  /** Whether a frame arrived since the last silence check. */
  #wasHeard = false;
  #silentChecks = 0;
  #renewer: NodeJS.Timeout | undefined;
  #watcher: NodeJS.Timeout | undefined;

  constructor(
    to: Target,
    pingLimit: PingLimit,
    callbacks: {
      onClose: (error: WeirError) => void;
      onSilent: () => void;
      findMismatch: () => Promise<VersionMismatch | undefined>;
    },
  ) {
    const { host, port, credentials, pin, serverRole = "master" } = to;
    const token = credentials?.token();
    const address = `${host}:${String(port)}`;
    this.address = address;
    this.serverRole = serverRole;
    this.#hasTls = credentials !== undefined;
    this.#pingLimit = pingLimit;
    this.#onSilent = callbacks.onSilent;
    const giveUp = () => {
      if (!socket.connecting) return;
      const reason = `no answer within ${durationText(connectTimeoutMs)}`;
      this.close(new WeirError("Unavailable", `Cannot connect to ${address}: ${reason}`));
    };
    // Poll for I/O first: if this process was stalled, the connection may be waiting for it.
    const connecting = setTimeout(() => setImmediate(giveUp), connectTimeoutMs);
    const socket = connectTo(to, credentials, serverRole, () => {
      this.#connected = true;
    });
    // The connect timeout covers only TCP. The TLS handshake can wait a long time in a busy
    // server's accept queue, so it gets the longer `firstFrameProbes` limit instead.
    socket.once("connect", () => clearTimeout(connecting));
    socket.once("error", (cause) => {
      const problem = handshakeProblem(socket, cause);
      if (problem === undefined) return;
      this.close(
        new WeirError("Unauthenticated", `Cannot connect to ${address}: ${problem}`, { cause }),
      );
    });
    this.#connection = new FrameConnection(socket, {
      peer: address,
      onFrame: (frame) => {
        if (frame.kind === "item" && frame.id === announcementId && serverRole === "master") {
          this.#learn(credentials, socket as TLSSocket, frame.body);
        } else if (frame.kind === "bookmark") this.#follow(pin, frame.body);
        else this.#receive(frame);
      },
      onClose: (error) => {
        clearTimeout(connecting);
        clearInterval(this.#prober);
        clearInterval(this.#watcher);
        clearInterval(this.#renewer);
        callbacks.onClose(error);
        const { message, code } = error;
        const lost = new WeirError(code, message, { cause: error.cause, outcome: this.outcome });
        // A server of format 15 or 16 hangs up on a bookmark before it has answered anything.
        const mayBeOld = this.#hasSentBookmark && this.#connected && !this.isAccepted;
        if (mayBeOld && this.#connection.isClosedByPeer && this.#pending.size > 0) {
          void callbacks.findMismatch().then((mismatch) => this.#failAll(mismatch ?? lost));
        } else this.#failAll(lost);
      },
    });
    this.#connection.send({ kind: "ping", id: 0, build: thisBuild });
    this.#hasSentBookmark = pin?.bookmark !== undefined;
    this.#presentBookmark(pin?.bookmark);
    this.#workerPin = serverRole === "worker" ? pin : undefined;
    if (token === undefined) return;
    this.#authenticate(token);
    this.#renewFrom(credentials!, token);
  }

  #failAll(error: WeirError): void {
    this.#deadlines.stop();
    const pending = [...this.#pending.values()];
    this.#pending.clear();
    for (const each of pending) each.fail(error);
  }

  #presentBookmark(latest: Bookmark | undefined): void {
    if (latest === undefined || latest === this.#presented) return;
    this.#presented = latest;
    this.#connection.send({ kind: "bookmark", id: 0, body: encodeBody(bookmark, latest) });
  }

  #present(token: string): Promise<unknown> {
    return new Promise((resolve, reject) => {
      const limits = { deadlineMs: authenticateTimeoutMs, isWatched: false, isFirst: true };
      const known = authenticate as Method<unknown, unknown>;
      new PendingCall(this, known, limits, resolve, reject).start({ token }, undefined);
    });
  }

  /**
   * Checks periodically whether the user's token was replaced, and sends the new one to the server,
   * so that the connection and its open block files survive the old token's expiry. A failure is
   * ignored here: the client reconnects when the old token expires, and reports any error then.
   * A valid token of another user needs a new connection, which ends the former user's rights now.
   */
  #renewFrom(credentials: Credentials, first: string): void {
    let presented = first;
    const renew = async () => {
      const token = credentials.token()!;
      if (token === presented || this.#delayed !== undefined) return;
      presented = token;
      await this.#present(token).catch((error: unknown) => {
        if (!hasCode(error, "Conflict")) return;
        const reason = "the token file now has another user's token";
        this.close(
          new WeirError("Unavailable", `Cannot stay connected to ${this.address}: ${reason}`),
        );
      });
    };
    this.#renewer = setInterval(() => void renew().catch(() => undefined), renewEveryMs).unref();
  }

  /** Presents the token. Other calls wait for the result, and fail if it is refused. */
  #authenticate(token: string): void {
    this.#delayed = [];
    this.#present(token).then(
      () => {
        const delayed = this.#delayed ?? [];
        this.#delayed = undefined;
        this.#presentBookmark(this.#workerPin?.bookmark);
        for (const { id, request } of delayed) {
          if (!this.#pending.has(id)) continue;
          try {
            this.#connection.send({ kind: "request", id, ...request });
          } catch (thrown) {
            // An oversized request fails without affecting the others.
            this.cancel(id, toWeirError(thrown, `Cannot call "${request.method}"`));
          }
        }
      },
      (thrown: unknown) => this.#refused(toWeirError(thrown, `Cannot talk to ${this.address}`)),
    );
  }

  /**
   * Handles a refused connection by failing all calls as not applied. Every cause except bad
   * credentials and a wrong cluster is reported as `Unavailable`, so that callers retry.
   */
  #refused(cause: WeirError): void {
    this.#connected = false;
    const code = hasCode(cause, "Unauthenticated", "WrongCluster") ? cause.code : "Unavailable";
    this.close(new WeirError(code, cause.message, { cause }));
  }

  /** Reports a version mismatch if the server has refused calls that need no credential. */
  #failPublicCalls(refusal: WeirError): void {
    // Without TLS, every server demands a credential.
    if (refusal.code !== "Unauthenticated" || this.isServerKnown || !this.#hasTls) return;
    const calls = [...this.#pending];
    if (!calls.every(([, { method }]) => Object.hasOwn(publicApi, method))) return;
    for (const [id] of calls) this.cancel(id, mismatchOfPublicCall(this.address));
  }

  /** The outcome to report for a call that fails without a response. */
  get outcome(): "notApplied" | "unknown" {
    return this.#connected && this.#delayed === undefined ? "unknown" : "notApplied";
  }

  /** Sends a request; `deadlineMs` is 0 for streams, which have none. */
  start(request: RequestStart, pending: Pending): number {
    const id = this.#nextId++;
    const { method, deadlineMs, body } = request;
    const isDelayed = this.#delayed !== undefined && !pending.isFirst;
    this.#pending.set(id, pending);
    try {
      if (this.#delayed === undefined) this.#presentBookmark(this.#workerPin?.bookmark);
      if (isDelayed) this.#delayed!.push({ id, request });
      else this.#connection.send({ kind: "request", id, method, deadlineMs, body });
    } catch (error) {
      this.#pending.delete(id);
      throw error;
    }
    if (deadlineMs > 0) {
      pending.endMs = (isDelayed ? performance.now() : this.#connection.sentMs) + deadlineMs;
      this.#deadlines.watch(pending.endMs);
    }
    this.#prober ??= setInterval(() => this.#probe(), probeEveryMs);
    if (pending.isWatched) this.#watcher ??= setInterval(() => this.#checkSilence(), watchEveryMs);
    return id;
  }

  get answersPings(): boolean {
    return this.isAccepted && this.#silentProbes <= 1;
  }

  get isSilent(): boolean {
    return !this.#wasHeard && this.#silentChecks >= silentChecks;
  }

  send(frame: Frame): void {
    this.#connection.send(frame);
  }

  /** Fails a pending call and notifies the server. */
  cancel(id: number, error: WeirError): void {
    const pending = this.#pending.get(id);
    if (pending === undefined) return;
    this.#pending.delete(id);
    if (this.#delayed === undefined) this.#connection.send({ kind: "cancel", id });
    pending.fail(error);
  }

  close(error: WeirError): void {
    this.#connection.close(error);
  }

  #learn(credentials: Credentials | undefined, socket: TLSSocket, body: Body): void {
    // A master takes revocations from the replicated state, never from a peer's word.
    if (credentials === undefined || credentials.role === "master" || socket.destroyed) return;
    try {
      const from = { address: this.address, certificateId: peerId(socket.getPeerCertificate()) };
      credentials.revocations.noteAnnouncement(from, decodeBody(announcement, body, "revocations"));
    } catch (thrown) {
      this.close(toWeirError(thrown, `Cannot talk to ${this.address}`));
    }
  }

  /** Takes a master's bookmark, which precedes the responses that depend on it. */
  #follow(pin: ClusterPin | undefined, body: Body): void {
    try {
      if (pin === undefined || pin.note(decodeBody(bookmark, body, "bookmark"))) return;
      // A master that got this client's bookmark sends its refusal next, which says more.
      if (this.#hasSentBookmark) return;
      // Two connections were opened before any master had answered, and reached different clusters.
      const reason = "it belongs to another cluster than the other masters";
      this.close(new WeirError("Unavailable", `Cannot talk to ${this.address}: ${reason}`));
    } catch (thrown) {
      this.close(toWeirError(thrown, `Cannot talk to ${this.address}`));
    }
  }

  #receive(frame: Exclude<Frame, { kind: "bookmark" }>): void {
    this.isAccepted = true;
    this.#silentProbes = 0;
    this.#wasHeard = true;
    switch (frame.kind) {
      case "pong":
        return;
      case "item":
        this.#pending.get(frame.id)?.item(frame.body);
        return;
      case "reply":
      case "end":
      case "error": {
        if (frame.kind === "error" && frame.id === refusalId) {
          this.#failPublicCalls(frame.error);
          this.#refused(frame.error);
          return;
        }
        const pending = this.#pending.get(frame.id);
        if (pending === undefined) return;
        this.#pending.delete(frame.id);
        if (frame.kind === "error") {
          pending.fail(mismatchShownBy(frame.error, this.address) ?? frame.error);
          return;
        }
        this.isServerKnown ||= !pending.isFirst;
        pending.reply(frame.kind === "reply" ? frame.body : undefined);
        return;
      }
      case "request":
      case "cancel":
      case "credit":
      case "ping":
        this.close(
          new WeirError("ProtocolError", `Unexpected "${frame.kind}" frame from a server`),
        );
    }
  }

  #probe(): void {
    if (this.#pending.size === 0) {
      clearInterval(this.#prober);
      this.#prober = undefined;
      this.#silentProbes = 0;
      return;
    }
    if (this.#silentProbes++ >= (this.isAccepted ? this.#pingLimit.count : firstFrameProbes)) {
      this.#pingLimit.reached();
      this.close(
        new WeirError(
          "Unavailable",
          `Cannot talk to ${this.#connection.peer}: it does not respond to keepalive probes`,
        ),
      );
      return;
    }
    if (this.#connected) this.#connection.send({ kind: "ping", id: 0 });
  }

  #checkSilence(): void {
    const wasHeard = this.#wasHeard;
    this.#wasHeard = false;
    if (wasHeard) this.#silentChecks = 0;
    if (!this.#isWatched()) {
      clearInterval(this.#watcher);
      this.#watcher = undefined;
      this.#silentChecks = 0;
    } else if (!wasHeard && ++this.#silentChecks === silentChecks) {
      this.#onSilent();
    } else if (this.#silentChecks === 1 && this.#connected) {
      this.#connection.send({ kind: "ping", id: 0 });
    }
  }

  #isWatched(): boolean {
    for (const pending of this.#pending.values()) if (pending.isWatched) return true;
    return false;
  }
}
