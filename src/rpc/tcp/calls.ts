/** A served call as its handler sees it, and the hooks that a server runs around it. */
import { WeirError } from "../../lib/errors.ts";
import type { Leave } from "../../lib/fair-queue.ts";
import type { Logger } from "../../lib/logger.ts";
import type { Credentials } from "../../security/tls/credentials.ts";
import type { Principal, TokenPrincipal } from "../../security/principal.ts";
import type { Bookmark } from "../protocol/cluster-history.ts";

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
