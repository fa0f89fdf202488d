/**
 * Connects a client or worker to all masters: finds the leader, follows redirects, and retries
 * calls when that is safe.
 *
 * A frozen or unreachable master does not close its connections. After about 300 ms of silence the
 * other masters are probed. Pending calls fail over only if one of them reports a new leader.
 */
import { masterApi } from "../protocol/master-api.ts";
import { publicApi } from "../protocol/master/logins.ts";
import { sleep, type Clock } from "../../lib/clock.ts";
import { VersionMismatch } from "../../lib/codec/version-mismatch.ts";
import { hasCode, toWeirError, WeirError, withOutcomeUnknown } from "../../lib/errors.ts";
import type { Logger } from "../../lib/logger.ts";
import { RpcClient } from "../tcp/client.ts";
import type { SessionId } from "../../lib/ids.ts";
import { durationText } from "../../lib/units.ts";
import type { RetryPolicy } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import { asWait } from "../../lib/waits.ts";
import type { Method } from "../tcp/method.ts";
import type { Actor, Caller } from "../protocol/namespace.ts";
import { askMaster } from "./ask-master.ts";
import { otherLeader } from "./leader-probe.ts";
import { isRemote, leaderAddressOf } from "../tcp/wire.ts";
import type { Credentials } from "../../security/tls/credentials.ts";
import { readKnownMasters } from "../../security/joining/known-masters.ts";
import { type Outages, OutageWait } from "./outages.ts";
import { ReaderChoice } from "./reader-choice.ts";
import { ClusterPin } from "../tcp/cluster-pin.ts";

/** Shorter than `policies.busy`, because the last pause adds to every failover. */
const failover: RetryPolicy = { firstMs: 5, maxMs: 100 };
/**
 * The maximum number of master addresses to remember. It leaves space for the new addresses that a
 * client learns even if every configured master is replaced.
 */
const maxKnown = 32;
/** How often the list of a joined host is read while it is needed. */
const listedForMs = 500;

export interface CallOptions {
  readonly deadlineMs: number;
  readonly signal?: AbortSignal | undefined;
  /**
   * Whether the call may be retried after it might have been applied. This holds for reads, and for
   * commands that the masters deduplicate by session id and sequence number.
   */
  readonly idempotent: boolean;
  /**
   * The master to try first. `any` spreads reads over the masters without weakening the requested
   * consistency.
   */
  readonly from?: "leader" | "any" | undefined;
  /**
   * Keeps `deadlineMs` even during an outage, and never waits for a new token (see `TokenLapse`).
   * For cleanup, for calls that a timer repeats, and for reports on that outage.
   */
  readonly failsFast?: boolean | undefined;
  /** The wait of the operation that this call is a part of. Default: a wait of its own. */
  readonly wait?: OutageWait | undefined;
}

/** Answers some calls in place of the masters. */
export interface CallRouter {
  /** Returns undefined to leave the call to the masters. It may also `send` the call itself. */
  route<Q, S>(
    masters: MasterConnection,
    method: Method<Q, S>,
    request: Q,
    options: CallOptions,
  ): Promise<S> | undefined;
}

export interface MasterConnectionOptions {
  readonly router?: CallRouter | undefined;
  readonly masters: readonly { host: string; port: number }[];
  readonly logger: Logger;
  readonly clock: Clock;
  /**
   * Returns the session that holds this client's directory leases. It is sent with each request, so
   * that the client's own reads do not cause those leases to be recalled.
   */
  readonly holder?: (() => SessionId | undefined) | undefined;
  /** Index of the master for `from: "any"` reads. Default: a random one. */
  readonly reader?: number | undefined;
  /** Absent for a cluster that runs without security. */
  readonly credentials?: Credentials | undefined;
  /** Absent if calls end at their deadline even during an outage. */
  readonly outages?: Outages | undefined;
  /** Set without a credential, because a master would answer a probe by ending the connection. */
  readonly skipsProbes?: true;
}

export class MasterConnection {
  /** One connection per configured master, in the order of the configuration file. */
  readonly each: readonly RpcClient[];
  /** The cluster that these connections are tied to. */
  readonly pin: ClusterPin;
  /** The configured masters, followed by newer members learned from redirects. */
  readonly #known: RpcClient[];
  readonly #options: MasterConnectionOptions;
  readonly #clock: Clock;
  /** The index into `#known` of the last known leader, or of the next master to try. */
  readonly #targets: { current: number };
  /** The masters that this host's agent lists, as of `atMs`. None unless the host has joined. */
  readonly #listed: { atMs: number; masters: readonly RpcClient[] };
  /** Chooses among the configured masters, never one that was learned from a redirect. */
  readonly #readers: ReaderChoice;
  /** Unresponsive masters for which a leader probe is running. */
  readonly #suspects: Set<RpcClient>;
  /** The user that calls claim to act for. If undefined, the credential decides. */
  readonly #caller: Caller | undefined;

  /** With `params`, shares another instance's connections and calls as `params.caller`. */
  constructor(
    options: MasterConnectionOptions,
    params?: { readonly shared: MasterConnection; readonly caller: Caller | undefined },
  ) {
    this.#options = options;
    this.#clock = options.clock;
    this.#caller = params?.caller;
    this.pin = params?.shared.pin ?? new ClusterPin();
    if (params === undefined) {
      this.each = options.masters.map(({ host, port }) => this.#clientOf(host, port));
      this.#known = [...this.each];
      this.#suspects = new Set();
      this.#targets = { current: 0 };
      this.#listed = { atMs: Number.NEGATIVE_INFINITY, masters: [] };
      this.#readers = new ReaderChoice(this.each.length, options.clock, options.reader);
    } else {
      this.each = params.shared.each;
      this.#known = params.shared.#known;
      this.#suspects = params.shared.#suspects;
      this.#targets = params.shared.#targets;
      this.#listed = params.shared.#listed;
      this.#readers = params.shared.#readers;
    }
  }

  /** Returns a view that shares these connections and makes calls as `actor`. */
  as(actor: Actor): MasterConnection {
    // The superuser cannot be claimed: the masters grant it to the credentials that have it.
    const caller = actor === "superuser" ? undefined : actor;
    return new MasterConnection(this.#options, { shared: this, caller });
  }

  get caller(): Caller | undefined {
    return this.#caller;
  }

  get credentials(): Credentials | undefined {
    return this.#options.credentials;
  }

  get outages(): Outages | undefined {
    return this.#options.outages;
  }

  /** The masters of today: those that a joined host lists, and otherwise the configured ones. */
  get members(): readonly RpcClient[] {
    const listed = this.#listed;
    const nowMs = this.#clock.monotonicMs();
    if (this.credentials !== undefined && nowMs - listed.atMs >= listedForMs) {
      listed.atMs = nowMs;
      listed.masters = readKnownMasters(this.credentials.settings.security.certsDir).flatMap(
        ({ host, rpcPort }) => this.at(`${host}:${rpcPort}`) ?? [],
      );
    }
    return listed.masters.length > 0 ? listed.masters : this.each;
  }

  /** The masters, in the order in which this client prefers them for reads. */
  get preferred(): readonly RpcClient[] {
    return [
      ...new Set([...this.#readers.order.map((index) => this.each[index]!), ...this.members]),
    ];
  }

  /** The connection to the master that is believed to lead. */
  get leader(): RpcClient {
    return this.#known[this.#targets.current]!;
  }

  /** Sends the next calls to `master`, which has just responded as the leader to a direct call. */
  noteLeader(master: RpcClient): void {
    this.#targets.current = this.#indexOf(master.address) ?? this.#targets.current;
  }

  /**
   * Calls the leader. Retries until the deadline after `NotLeader` or `Busy`, and after a lost
   * connection or leadership if the call is `idempotent` or was certainly not applied. An outage
   * extends the deadline (see `Outages`).
   * @throws WeirError the leader's error, or `Unavailable` if no leader was found in time.
   *   `Unauthenticated` once authentication has failed with a majority of the masters,
   *   `WrongCluster` once a majority has refused this client's bookmark, and a `VersionMismatch`
   *   once a majority has turned out to be incompatible.
   *   `outcome` is `unknown` if any attempt may have been applied.
   */
  call<Q, S>(method: Method<Q, S>, request: Q, options: CallOptions): Promise<S> {
    const routed = this.#options.router?.route(this, method, request, options);
    return routed ?? this.send(method, request, options);
  }

  /** Like `call`, without the router. */
  send<Q, S>(method: Method<Q, S>, request: Q, options: CallOptions): Promise<S> {
    const startMs = this.#clock.monotonicMs();
    const holder = this.#options.holder?.();
    const own = holder === undefined ? request : { ...request, holder };
    const asked = this.#caller === undefined ? own : { ...own, caller: this.#caller };
    const reader = options.from === "any" ? this.#readers.next() : undefined;
    const tried = reader ?? this.#targets.current;
    // Fast path: retry state is allocated only after a failure.
    const { deadlineMs, signal } = options;
    const wait = options.wait ?? new OutageWait(options.failsFast ? undefined : this.outages);
    const watched = { deadlineMs, signal, watched: true };
    return this.#known[tried]!.call(method, asked, watched).catch((thrown: unknown) =>
      this.#retry({ method, request: asked, options, startMs, wait, reader }, tried, thrown),
    );
  }

  /**
   * Calls an idempotent public method without a credential. Each call has its own connections,
   * because masters close unauthenticated ones after a few seconds.
   */
  async callPublic<Q, S>(method: Method<Q, S>, request: Q, deadlineMs: number): Promise<S> {
    const { logger, clock } = this.#options;
    const masters = this.#known.map(({ address }) => {
      const colon = address.lastIndexOf(":");
      return { host: address.slice(0, colon), port: Number(address.slice(colon + 1)) };
    });
    const credentials = this.credentials?.anonymous();
    const own = new MasterConnection({ masters, logger, clock, credentials, skipsProbes: true });
    // Start with a master that responds, because a frozen one would hold the call to its deadline.
    const greet = (each: RpcClient) =>
      each.call(publicApi.loginOptions, {}, { deadlineMs }).then(() => each);
    own.noteLeader(await Promise.any(own.each.map(greet)).catch(() => own.leader));
    return own.call(method, request, { deadlineMs, idempotent: true }).finally(() => own.close());
  }

  async #retry<Q, S>(call: Call<Q, S>, firstTried: number, firstThrown: unknown): Promise<S> {
    const { method, request, options, startMs, wait } = call;
    const elapsedMs = () => this.#clock.monotonicMs() - startMs;
    const leftMs = () => Math.max(options.deadlineMs - elapsedMs(), wait.leftMs);
    const { signal, idempotent } = options;
    const retry = new Retry(failover);
    let mayBeApplied = false;
    let hintsFollowed = 0;
    let tried = firstTried;
    let thrown = firstThrown;
    let triedAtMs = startMs;
    /** The error that caused the latest retry. */
    let lastFailure: WeirError | undefined;
    /**
     * Why each master has refused the connection. The call gives up only when a majority has failed,
     * because individual masters may be misconfigured.
     */
    const refusals = new Map<number, string>();
    const reasons = ({ message }: WeirError) =>
      [...new Set([message, ...refusals.values()])].join("; ");
    const tooLate = (failure: WeirError) =>
      new WeirError(
        ["NotLeader", "Unauthenticated"].includes(failure.code) ? "Unavailable" : failure.code,
        `Cannot finish "${method.name}" within ${durationText(Math.max(options.deadlineMs, elapsedMs()))}: ${reasons(failure)}`,
        { cause: failure, outcome: mayBeApplied ? "unknown" : "notApplied" },
      );
    for (;;) {
      let failure = toWeirError(thrown, `Cannot call "${method.name}"`);
      // This also adds the masters that have joined since to those that are tried.
      const minority = this.members.length / 2;
      const isRefused = isRefusedConnection(failure);
      if (isRefused) refusals.set(tried, failure.message);
      else refusals.delete(tried);
      if (isRefused && failure.code === "WrongCluster") {
        failure = this.#afterMismatch(failure, request, refusals.size);
      }
      // A follower redirects calls all the time. If the leader is silent, the next attempt shows it.
      const isRedirect = lastFailure === undefined && leaderAddressOf(failure) !== undefined;
      const mayWait = wait.isExtensible && this.#hasContact && !isRedirect;
      // The leader does not give up because of a rate limit, so its own timeouts have other causes.
      const isLate = failure.code === "DeadlineExceeded" && (!isRemote(failure) || leftMs() <= 0);
      const isOutage = mayWait && (await this.#isOutage(failure, { tried, triedAtMs }, wait));
      const isThrottled = mayWait && isLate && !isOutage && (await wait.extendIfThrottled());
      if ((isOutage || isThrottled) && failure.code === "DeadlineExceeded") {
        // The attempt has timed out, but the call has not. Treat that like a lost connection.
        const { message, outcome } = failure;
        failure = new WeirError("Unavailable", message, { cause: failure, outcome });
      }
      const unknown = failure.outcome === "unknown";
      // A follower that learns of a revocation during a read refuses the call, not the connection.
      const isLapsed = isRefused
        ? failure.code === "Unauthenticated" && refusals.size > minority
        : isRevokedRead(failure, request);
      const tokenPauseMs = isLapsed ? this.#pauseForToken(failure, options) : undefined;
      const isRetryable = isRemote(failure)
        ? failure.code === "NotLeader" ||
          failure.code === "Busy" ||
          (failure.code === "Unavailable" && (unknown || isOutage))
        : failure.code === "Unavailable" || (isRefused && refusals.size <= minority);
      if ((!isRetryable && tokenPauseMs === undefined) || (unknown && !idempotent)) {
        // If a retry timed out, on the client or on the master, report the error that caused the
        // retry, which explains more than the timeout does.
        if (failure.code === "DeadlineExceeded" && lastFailure !== undefined) {
          mayBeApplied ||= unknown;
          throw tooLate(lastFailure);
        }
        if (isRemote(failure)) throw failure;
        mayBeApplied ||= unknown;
        throw mayBeApplied && !unknown ? withOutcomeUnknown(failure) : failure;
      }
      const isFromReader = lastFailure === undefined && call.reader !== undefined;
      if (isFromReader && failure.code !== "Busy")
        this.#readers.failed(tried, { isRedirect, tookMs: elapsedMs() });
      lastFailure = failure;
      mayBeApplied ||= unknown;

      let pauses = true;
      if (isFromReader && tried !== this.#targets.current) {
        // Fall back to the leader.
        pauses = false;
      } else {
        const hinted = this.#indexOf(leaderAddressOf(failure));
        const followHint = failure.code === "NotLeader" && hinted !== undefined && hinted !== tried;
        // A concurrent call may already have switched masters; use its choice.
        const follows = followHint || this.#targets.current !== tried;
        if (failure.code !== "Busy" && this.#targets.current === tried) {
          this.#targets.current = followHint ? hinted : (tried + 1) % this.#known.length;
        }
        if (follows && hintsFollowed++ < 2) pauses = false;
        else hintsFollowed = 0;
      }
      if (pauses || tokenPauseMs !== undefined) {
        const pauseMs = retry.nextPauseMs();
        // The leader responds with `Busy` while the data that it needs is on suspect workers.
        if (pauseMs >= leftMs() && failure.code === "Busy") await wait.extendIfSilent("any");
        if (pauseMs >= leftMs()) throw tooLate(failure);
        try {
          const paused = {
            cause: "master",
            method: method.name,
            isContinued: isThrottled,
          } as const;
          await asWait(paused, sleep(tokenPauseMs ?? pauseMs, signal, this.#clock));
        } catch (cause) {
          throw new WeirError("Cancelled", `Cannot finish "${method.name}": it was cancelled`, {
            cause,
            outcome: mayBeApplied ? "unknown" : "notApplied",
          });
        }
      }

      tried = this.#targets.current;
      triedAtMs = this.#clock.monotonicMs();
      try {
        // Each attempt queues again for a rate limit, so short ones might never reach the front.
        const deadlineMs = Math.max(leftMs(), isThrottled ? wait.maxLeftMs : 0);
        const watched = { deadlineMs, signal, watched: true };
        return await this.#known[tried]!.call(method, request, watched);
      } catch (next) {
        thrown = next;
      }
    }
  }

  /**
   * Returns the error that a call gets after masters of another history have refused it. A session's
   * call may carry the only copy of a program's data, and an operator may yet bring the right masters back,
   * so it waits as in an outage. Other calls fail once a majority has refused.
   */
  #afterMismatch(refusal: WeirError, request: unknown, refusalCount: number): WeirError {
    const isMajority = refusalCount > this.members.length / 2;
    if (isMajority) this.pin.noteRefusal(refusal, this.#options.logger);
    const waits = !isMajority || (!this.pin.isRestored && "session" in (request as object));
    return waits ? new WeirError("Unavailable", refusal.message, { cause: refusal }) : refusal;
  }

  /** Returns the pause before a refused call is repeated, or undefined if it must fail. */
  #pauseForToken(refusal: WeirError, { failsFast }: CallOptions): number | undefined {
    if (!this.outages?.limitMs) return undefined;
    // Even a call that fails records the lapse, which gives its operation more time.
    const pauseMs = this.outages.lapse?.pauseAfter(refusal);
    return failsFast ? undefined : pauseMs;
  }

  get #hasContact(): boolean {
    return this.#known.some(({ hasResponded }) => hasResponded);
  }

  /** Returns whether an outage explains the failure of a call, and if so extends `wait`. */
  async #isOutage(
    failure: WeirError,
    { tried, triedAtMs }: { readonly tried: number; readonly triedAtMs: number },
    wait: OutageWait,
  ): Promise<boolean> {
    const { code } = failure;
    if (code === "NotLeader" && (await this.#hasNoCluster(tried))) return false;
    const isUnanswered =
      code === "Unavailable" || (code === "DeadlineExceeded" && this.#known[tried]!.isSilent);
    const isLeaderless =
      code === "NotLeader" ||
      (isUnanswered && !isRemote(failure)) ||
      (code === "DeadlineExceeded" && !(await this.#knowsLeader(tried)));
    if (isLeaderless) {
      this.outages!.leaderlessAtMs = this.#clock.monotonicMs();
      return true;
    }
    // Part of the attempt's time may have gone to an outage that has just ended.
    if (code === "DeadlineExceeded" && this.outages!.leaderlessAtMs >= triedAtMs) {
      wait.extend();
      return true;
    }
    // The leader reads the UFS through a worker. It may still be waiting for a silent one, but it
    // gives up only if no other responds; any other `Unavailable` comes from the UFS itself.
    if (code === "DeadlineExceeded") return wait.extendIfSilent("any");
    return code === "Unavailable" && wait.extendIfSilent("all");
  }

  /** Returns whether a master is empty, and this client has never seen a cluster that could return. */
  async #hasNoCluster(master: number): Promise<boolean> {
    if (this.pin.bookmark !== undefined) return false;
    const status = await askMaster(this.#known[master]!, masterApi.status, { exact: false }, 1000);
    return !(status instanceof Error) && status.nodeId === "";
  }

  /** A master that has lost its quorum still answers pings, and holds the calls that it has logged. */
  #knowsLeader(master: number): Promise<boolean> {
    return this.#known[master]!.call(masterApi.status, { exact: false }, { deadlineMs: 1000 }).then(
      ({ role, leaderAddress }) => role === "leader" || leaderAddress !== undefined,
      () => false,
    );
  }

  /** Returns the connection to any master by `host:port`; undefined if that is invalid. */
  at(address: string): RpcClient | undefined {
    const index = this.#indexOf(address);
    return index === undefined ? undefined : this.#known[index];
  }

  /** Leaves all calls, including the running ones, only their ordinary deadline. */
  endOutageWaits(): void {
    if (this.outages !== undefined) this.outages.limitMs = 0;
  }

  /** Ends all connections; calls in flight fail. */
  close(): void {
    // A closed connection fails like a master that is down.
    this.endOutageWaits();
    this.#listed.atMs = Number.POSITIVE_INFINITY;
    for (const client of this.#known) client.close();
  }

  /** Returns the index in `#known` of the master at `address`, adding it if it is new. */
  #indexOf(address: string | undefined): number | undefined {
    if (address === undefined) return undefined;
    const index = this.#known.findIndex((client) => client.address === address);
    if (index >= 0) return index;
    const colon = address.lastIndexOf(":");
    const port = Number(address.slice(colon + 1));
    if (colon < 1 || !Number.isInteger(port) || this.#known.length >= maxKnown) return undefined;
    const host = address.slice(0, colon);
    return this.#known.push(this.#clientOf(host, port)) - 1;
  }

  #clientOf(host: string, port: number): RpcClient {
    const onSilent = () => void this.#probe(client);
    const { credentials } = this.#options;
    const client = new RpcClient({
      host,
      port,
      logger: this.#options.logger,
      onSilent,
      credentials,
      pin: this.pin,
    });
    return client;
  }

  /** Fails over from an unresponsive master if the others report a different leader. */
  async #probe(suspect: RpcClient): Promise<void> {
    if (this.outages && this.#hasContact) this.outages.leaderlessAtMs = this.#clock.monotonicMs();
    if (this.#suspects.has(suspect) || this.#options.skipsProbes) return;
    this.#suspects.add(suspect);
    const others = [...new Set([...this.members, ...this.#known])].filter(
      (each) => each !== suspect,
    );
    const address = await otherLeader(suspect, others);
    this.#suspects.delete(suspect);
    const leader = this.#indexOf(address);
    if (address === undefined || leader === undefined || !suspect.isSilent) return;
    if (this.leader === suspect) this.#targets.current = leader;
    this.#options.logger.info(
      { silent: suspect.address, leader: address },
      "failing over from an unresponsive master",
    );
    suspect.abandon(`it is unresponsive, and the other masters follow ${address}`);
  }
}

/** Returns whether a master would refuse any other call of this client too. */
function isRefusedConnection(failure: WeirError): boolean {
  if (failure instanceof VersionMismatch) return true;
  return hasCode(failure, "Unauthenticated", "WrongCluster") && !isRemote(failure);
}

function isRevokedRead({ code }: WeirError, request: unknown): boolean {
  return code === "Unauthenticated" && "consistency" in (request as object);
}

/** A call that is being retried. */
interface Call<Q, S> {
  readonly method: Method<Q, S>;
  readonly request: Q;
  readonly options: CallOptions;
  readonly startMs: number;
  readonly wait: OutageWait;
  /** The master of the first attempt, if that was not sent to the leader on purpose. */
  readonly reader: number | undefined;
}
