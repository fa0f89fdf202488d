/**
 * The client's session with the masters, which gives commands exactly-once semantics. It is opened
 * at the first command, kept alive, and replaced when it expires.
 *
 * Invariants
 * 1. A retry uses the original session and sequence number, unless the command was certainly not
 *    applied.
 * 2. `acknowledgedBelow` is the lowest sequence number that still awaits a response.
 * 3. Leases acquired under a session are void once `current` changes.
 */
import { type Clock, sleepOn } from "../../lib/clock.ts";
import { hasCode, WeirError, withOutcomeUnknown } from "../../lib/errors.ts";
import { type InodeId, indexOfPosition, type Position, type SessionId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry, withRetries } from "../../lib/retry/retry.ts";
import type { ClientCommand } from "../../rpc/protocol/client-commands.ts";
import { type CommandResult, type Done, unwrap } from "../../rpc/protocol/command-result.ts";
import type { LeaseGrant } from "../../rpc/protocol/directory-leases.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { MasterConnection } from "../../rpc/leader-discovery/master-connection.ts";
import type { ResponseFreshness, PostOpAttributesListener } from "../metadata/cache.ts";
import { OutageWait } from "../../rpc/leader-discovery/outages.ts";
import type { ResultOf } from "../../rpc/protocol/commands.ts";
import { publicApi } from "../../rpc/protocol/master/logins.ts";
import { thisBuild } from "../../lib/package.ts";

/**
 * How far a new sequence number may be ahead of the oldest unanswered one. This must stay below the
 * 4,096 results that the masters remember per session to deduplicate retries.
 */
const maxOutstanding = 2048;

/**
 * When a new process takes over a session, its first sequence number is this much higher than the
 * previous process's first, so that their numbers never overlap.
 */
const sequencesPerProcess = 2 ** 38;

const patientTimeoutMs = 24 * 3600_000;

/** The information that another process needs to take over a session. */
export interface SessionTicket {
  readonly session: SessionId;
  readonly timeoutMs: number;
  readonly firstSequence: number;
  /** Keeps the session alive while the client has no valid token. */
  readonly holdKey?: string | undefined;
}

interface OpenSession {
  readonly id: SessionId;
  readonly timeoutMs: number;
  nextSequence: number;
  /** Sequence numbers that await a response, in ascending order. */
  readonly outstanding: Set<number>;
  lastHeardMs: number;
  clusterVersion?: number | undefined;
  stopKeeping: () => void;
}

/**
 * The results of a request and the log position of its first command. `requestedAtMs` is when the
 * request was first sent, since the response to a retry may repeat results from that time.
 */
export interface Mutated extends ResponseFreshness {
  readonly position: Position;
  readonly results: readonly CommandResult[];
  readonly leases?: readonly LeaseGrant[] | undefined;
}

/** The result of a command that succeeded. */
export type Executed<C extends ClientCommand> = ResultOf<C["kind"]> &
  Pick<Done, "ok" | "token"> &
  ResponseFreshness;

export interface SentRequest {
  readonly session: SessionId;
  readonly sequence: number;
  readonly acknowledgedBelow: number;
  readonly commands: readonly ClientCommand[];
}

/** A listener that is told the outcome of every request, before the request's caller is. */
export interface SessionObserver {
  onResponse(request: SentRequest, response: Mutated): void;
  /** The request failed, but it may have been applied or may still be. */
  onUnknownOutcome(request: SentRequest): void;
}

interface SessionOptions {
  readonly masters: MasterConnection;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly clientName: string;
  /** Called for each new session before it is used. */
  readonly onOpened?: ((ticket: SessionTicket) => void) | undefined;
  /** Called when a keep-alive fails because the credential is refused. */
  readonly onRefused?: (() => void) | undefined;
  /**
   * Called with the updated inode attributes that the masters attach to a response, before the
   * caller gets the command's results.
   */
  readonly onPostOpAttributes?: PostOpAttributesListener;
  /** Deadline of one request, retries included. */
  readonly operationTimeoutMs: number;
  readonly isPatient?: boolean;
}

/** State shared by all callers of one session. */
interface SharedSession {
  open?: OpenSession | undefined;
  opening?: Promise<OpenSession> | undefined;
  waiters: (() => void)[];
  closed: boolean;
  resumed?: SessionId;
  observer?: SessionObserver;
  readonly onExpired: ((session: SessionId) => void)[];
}

export class Session {
  readonly #options: SessionOptions;
  readonly #clock: Clock;
  readonly #logger: Logger;
  readonly #timeoutMs: number;
  readonly #shared: SharedSession;

  /** Pass `shared` to use the session of another instance. */
  constructor(options: SessionOptions, shared?: SharedSession) {
    this.#options = options;
    this.#clock = options.clock;
    this.#logger = options.logger;
    this.#timeoutMs = options.operationTimeoutMs;
    this.#shared = shared ?? { waiters: [], closed: false, onExpired: [] };
  }

  /** Returns a view of this session that sends commands as another user, through `masters`. */
  through(masters: MasterConnection): Session {
    return new Session({ ...this.#options, masters }, this.#shared);
  }

  /**
   * Returns a view of this session that retries commands for up to a day. It is meant for
   * background commits, on which no program is blocked.
   */
  patient(): Session {
    return new Session({ ...this.#options, isPatient: true }, this.#shared);
  }

  /** The id of the session that is open, if any. */
  get current(): SessionId | undefined {
    return this.#shared.open?.id;
  }

  /**
   * The cluster version as of the last renewal, or 0 if it is not known yet. Commands may use what a
   * format has added only from that version on.
   */
  get clusterVersion(): number {
    return this.#shared.open?.clusterVersion ?? 0;
  }

  /** Whether the open session is one that `resume` took over. */
  get isResumed(): boolean {
    return this.current !== undefined && this.current === this.#shared.resumed;
  }

  /**
   * Takes over the session of a process that has exited, unless the session has expired. Call this
   * before any command. The sequence number jumps ahead, so that the masters reject requests of the
   * old process that are still in flight.
   * @param keptDrafts The unfinished files that this process will continue to write.
   */
  async resume(ticket: SessionTicket, keptDrafts: readonly InodeId[]): Promise<void> {
    const { session, firstSequence } = ticket;
    const open = this.#begin({ ...ticket, firstSequence: firstSequence + sequencesPerProcess });
    this.#shared.resumed = session;
    const command = { kind: "resumeSession", keptDrafts, build: thisBuild } as const;
    try {
      while ((await this.execute(command, "Cannot resume the session", { session })).hasMore);
      // Learns the cluster version. After a failure, the next renewal does.
      await this.#keepAlive(open, this.#timeoutMs).catch(() => undefined);
    } catch (error) {
      if (!hasCode(error, "SessionExpired")) throw error;
    }
  }

  observe(observer: SessionObserver): void {
    this.#shared.observer = observer;
  }

  /** Calls `listener` when a session expires, before the next session is used. */
  whenExpired(listener: (session: SessionId) => void): void {
    this.#shared.onExpired.push(listener);
  }

  /**
   * Executes commands in order, exactly once; with `atomic`, all or none. If `session` is given,
   * they run only under that session.
   * @throws WeirError `SessionExpired`; `Unavailable` or `DeadlineExceeded` if no leader responded
   */
  async mutate(
    commands: readonly ClientCommand[],
    options: { atomic?: boolean; session?: SessionId | undefined } = {},
  ): Promise<Mutated> {
    const { isPatient = false } = this.#options;
    const endMs = this.#clock.monotonicMs() + (isPatient ? patientTimeoutMs : this.#timeoutMs);
    const wait = new OutageWait(this.#options.masters.outages);
    const leftMs = () => Math.max(endMs - this.#clock.monotonicMs(), wait.leftMs);
    for (let retry: Retry | undefined; ;) {
      const open = await (isPatient ? this.#usableBy(endMs) : this.#usable());
      if (options.session !== undefined && options.session !== open.id)
        throw expired(options.session);
      const sequence = open.nextSequence++;
      open.outstanding.add(sequence);
      try {
        const sent = await this.#send(open, sequence, commands, options.atomic ?? false, {
          leftMs,
          wait,
        });
        if (!meetsReservation(commands, sent.results)) return sent;
        // The request has to wait for a conditional write.
        const pauseMs = (retry ??= new Retry(policies.poll)).nextPauseMs();
        if (leftMs() <= 2 * pauseMs) return sent;
        await sleepOn(this.#clock, pauseMs);
      } catch (error) {
        if (!hasCode(error, "SessionExpired")) throw error;
        this.#expire(open);
        if (error.outcome === "unknown" || options.session !== undefined) throw error;
        if (leftMs() <= 0) throw error;
      } finally {
        open.outstanding.delete(sequence);
        for (const wake of this.#shared.waiters.splice(0)) wake();
      }
    }
  }

  /** Executes one command and returns its result. `operation` is the prefix of error messages. */
  async execute<C extends ClientCommand>(
    command: C,
    operation: string,
    options: { session?: SessionId | undefined } = {},
  ): Promise<Executed<C>> {
    const { results, index, requestedAtMs } = await this.mutate([command], options);
    const done = unwrap(results[0]!, operation) as Done & ResultOf<C["kind"]>;
    return { index, requestedAtMs, ...done };
  }

  /** Returns the session id, opening a session if necessary. */
  async ensure(): Promise<SessionId> {
    return (await this.#usable()).id;
  }

  /** Ends the session. The masters release its remaining leases. */
  async close(): Promise<void> {
    this.#shared.closed = true;
    const open = this.#shared.open;
    if (open === undefined) return;
    this.#shared.open = undefined;
    open.stopKeeping();
    await this.#options.masters
      .call(
        masterApi.closeSession,
        { session: open.id },
        { deadlineMs: Math.min(2000, this.#timeoutMs), idempotent: true, failsFast: true },
      )
      .catch((error: unknown) => {
        this.#logger.debug({ error: String(error) }, "session not closed, it will expire");
      });
  }

  /**
   * Sends a request, retrying with the same sequence number. The first attempt is sent as
   * non-idempotent, so that the RPC layer reports a lost response instead of silently retrying.
   * After that, all errors are marked as "outcome unknown", which stops `mutate` from running the
   * commands a second time under a new session.
   */
  async #send(
    open: OpenSession,
    sequence: number,
    commands: readonly ClientCommand[],
    atomic: boolean,
    { leftMs, wait }: { readonly leftMs: () => number; readonly wait: OutageWait },
  ): Promise<Mutated> {
    const requestedAtMs = this.#clock.monotonicMs();
    let mayBeApplied = false;
    for (;;) {
      const [lowest] = open.outstanding;
      const request = {
        session: open.id,
        sequence,
        acknowledgedBelow: lowest ?? sequence,
        atomic,
        commands,
      };
      const deadlineMs = Math.max(1, leftMs());
      try {
        const { position, results, postOpAttributes, writeTokens, leases } =
          await this.#options.masters.call(masterApi.mutate, request, {
            deadlineMs,
            idempotent: mayBeApplied,
            wait,
          });
        // The state machine reports an expired session as a command result.
        const [first] = results;
        if (first?.ok === false && first.code === "SessionExpired") throw expired(open.id);
        open.lastHeardMs = this.#clock.monotonicMs();
        const withTokens = writeTokens?.map((token, rank) => ({ ...results[rank]!, token }));
        const response = {
          index: indexOfPosition(position),
          requestedAtMs,
          position,
          results: withTokens ?? results,
          ...(leases && { leases }),
        };
        this.#shared.observer?.onResponse(request, response);
        if (postOpAttributes !== undefined) {
          this.#options.onPostOpAttributes?.(postOpAttributes, {
            commands,
            results,
            requestedAtMs,
          });
        }
        return response;
      } catch (error) {
        if (!(error instanceof WeirError)) throw error;
        const retry =
          !mayBeApplied &&
          error.outcome === "unknown" &&
          hasCode(error, "Unavailable", "NotLeader", "Busy") &&
          leftMs() > 0;
        if (!retry) {
          if (mayBeApplied || error.outcome === "unknown") {
            this.#shared.observer?.onUnknownOutcome(request);
          }
          if (!mayBeApplied || error.outcome === "unknown") throw error;
          throw withOutcomeUnknown(error);
        }
        mayBeApplied = true;
      }
    }
  }

  /** Returns a live session with a free sequence number, waiting if necessary. */
  async #usable(): Promise<OpenSession> {
    for (;;) {
      if (this.#shared.closed) {
        throw new WeirError("Unavailable", "Cannot send a command: the client is closed");
      }
      const open = this.#shared.open ?? (await this.#start());
      const [lowest] = open.outstanding;
      if (lowest !== undefined && open.nextSequence - lowest >= maxOutstanding) {
        await new Promise<void>((resolve) => this.#shared.waiters.push(resolve));
      } else if (this.#clock.monotonicMs() - open.lastHeardMs > open.timeoutMs / 2) {
        // The masters have not responded for half the session timeout, so the session may have
        // expired. Check that first, since a command sent under an expired session can have an
        // unknown outcome.
        await this.#keepAlive(open, this.#timeoutMs);
      } else if (open === this.#shared.open) {
        return open;
      }
    }
  }

  #usableBy(endMs: number): Promise<OpenSession> {
    const retryIf = (error: unknown) =>
      hasCode(error, "Unavailable", "DeadlineExceeded", "NotLeader", "Busy") &&
      !this.#shared.closed;
    const options = { clock: this.#clock, timeoutMs: endMs - this.#clock.monotonicMs(), retryIf };
    return withRetries(policies.reconnect, options, () => this.#usable());
  }

  #start(): Promise<OpenSession> {
    this.#shared.opening ??= this.#openNew().finally(() => {
      this.#shared.opening = undefined;
    });
    return this.#shared.opening;
  }

  async #openNew(): Promise<OpenSession> {
    const { session, timeoutMs, holdKey, clusterVersion } = await this.#options.masters.call(
      masterApi.openSession,
      { clientName: this.#options.clientName },
      // Retrying is safe: if a lost response leaves an unused session behind, that session just
      // expires.
      { deadlineMs: this.#timeoutMs, idempotent: true },
    );
    const open = this.#begin({ session, timeoutMs, firstSequence: 1, holdKey });
    return Object.assign(open, { clusterVersion });
  }

  #begin(ticket: SessionTicket): OpenSession {
    const { session, timeoutMs } = ticket;
    const open: OpenSession = {
      id: session,
      timeoutMs,
      nextSequence: ticket.firstSequence,
      outstanding: new Set(),
      lastHeardMs: this.#clock.monotonicMs(),
      stopKeeping: () => undefined,
    };
    const scheduleKeepAlive = (delayMs = timeoutMs / 3) => {
      open.stopKeeping = this.#clock.after(delayMs, () => {
        // The interval counts from here, so that a slow renewal does not also delay the next one.
        let dueMs = this.#clock.monotonicMs() + timeoutMs / 3;
        const deadlineMs = Math.min(this.#timeoutMs, timeoutMs / 3);
        // A call that waited out a stalled master would leave no time to hold the session.
        this.#keepAlive(open, deadlineMs, { failsFast: true })
          .catch((error: unknown) => this.#hold(open, ticket, deadlineMs, error))
          .catch((error: unknown) => {
            this.#logger.warn({ error: String(error) }, "session keep-alive failed");
            // After another full interval, the session would have expired.
            dueMs = this.#clock.monotonicMs() + timeoutMs / 30;
            if (hasCode(error, "Unauthenticated")) this.#options.onRefused?.();
          })
          .finally(() => {
            if (this.#shared.open === open)
              scheduleKeepAlive(Math.max(0, dueMs - this.#clock.monotonicMs()));
          });
      });
    };
    this.#options.onOpened?.(ticket);
    this.#shared.open = open;
    scheduleKeepAlive();
    return open;
  }

  /** Renews the session without a token if writes are waiting for one. Otherwise throws `cause`. */
  async #hold(
    open: OpenSession,
    { session, holdKey }: SessionTicket,
    deadlineMs: number,
    cause: unknown,
  ): Promise<void> {
    const { masters } = this.#options;
    // Any error may hide a lapse: a master delays its refusal while it waits for the provider.
    if (holdKey === undefined || masters.outages?.lapse?.isWorthWaiting !== true) throw cause;
    try {
      await masters.callPublic(publicApi.holdSession, { session, holdKey }, deadlineMs);
    } catch (error) {
      if (!hasCode(error, "SessionExpired") || !hasCode(cause, "Unauthenticated")) throw error;
      this.#expire(open);
    }
  }

  async #keepAlive(
    open: OpenSession,
    deadlineMs: number,
    { failsFast = false } = {},
  ): Promise<void> {
    try {
      const { clusterVersion } = await this.#options.masters.call(
        masterApi.keepSession,
        { session: open.id },
        { deadlineMs, idempotent: true, failsFast },
      );
      open.lastHeardMs = this.#clock.monotonicMs();
      open.clusterVersion = clusterVersion;
    } catch (error) {
      if (!hasCode(error, "SessionExpired")) throw error;
      this.#expire(open);
    }
  }

  #expire(open: OpenSession): void {
    open.stopKeeping();
    if (this.#shared.open !== open) return;
    this.#shared.open = undefined;
    this.#logger.warn({ session: open.id }, "the session expired");
    for (const listener of this.#shared.onExpired) listener(open.id);
  }
}

function expired(session: SessionId): WeirError {
  return new WeirError(
    "SessionExpired",
    `Cannot continue: session ${session}, under which the file was opened, has expired`,
  );
}

/** Returns whether a request had no effect, because a conditional write has reserved its file. */
function meetsReservation(
  commands: readonly ClientCommand[],
  results: readonly CommandResult[],
): boolean {
  return (
    results.every(({ ok }) => !ok) &&
    results.some((each, i) => !each.ok && each.code === "Locked" && commands[i]!.kind !== "lock")
  );
}
