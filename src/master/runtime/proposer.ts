/**
 * Group commit: batches the requests that arrive between two Raft iterations into log entries, and
 * returns each request's results once its entry is applied.
 *
 * Invariants
 * 1. A request gets the results of the entry applied at the (index, term) where it was proposed, or
 *    an error that states whether it may still be applied.
 * 2. If an entry from another term replaces a proposed entry, the proposed requests were not
 *    applied.
 * 3. The cluster time of proposed entries never decreases.
 * 4. Requests that touch the extents of the same file go into different entries.
 * 5. A request that a directory lease blocks is proposed again, but only in the same leader term.
 *    Other requests do not wait for it.
 * 6. An entry uses no addition of a format above the cluster version, so every master can apply it.
 */
import { raced } from "../../lib/abort.ts";
import type { Clock } from "../../lib/clock.ts";
import { toWeirError, WeirError } from "../../lib/errors.ts";
import { type InodeId, maxCommandsPerEntry, type Position } from "../../lib/ids.ts";
import { encode } from "../../lib/codec/schema.ts";
import type { CommandResult } from "../../rpc/protocol/command-result.ts";
import {
  type Command,
  entryPayload,
  ownRequest,
  type Request,
  request as requestSchema,
} from "../../rpc/protocol/commands.ts";
import type { AppliedEvent } from "./machine-host.ts";
import type { Leadership } from "./leadership.ts";
import { abortError } from "./signals.ts";
import { batchesOf } from "../../lib/collections/batches.ts";
import type { LeaseRecall } from "../../rpc/protocol/directory-leases.ts";
import { formatNeededBy } from "../../lib/codec/additions.ts";
import { formatVersion } from "../../lib/codec/format-version.ts";

/** Maximum entry size. Larger entries would delay heartbeats and other entries. */
const maxEntryBytes = 1024 * 1024;
/**
 * Maximum commands per log entry, which limits how long applying an entry blocks the event loop. A
 * single request is never split, so it may exceed this limit.
 */
const commandsPerGroup = 128;
/**
 * After losing leadership, how long to wait to learn whether the next leader commits or discards
 * the entries that this master proposed.
 */
const undecidedMs = 3000;
/** Retry interval for requests that are postponed during a leadership transfer. */
const delayMs = 10;

export interface Outcome {
  /** Log position of the request's first command. A retry gets the position of the original. */
  readonly position: Position;
  readonly results: readonly CommandResult[];
  /** The part of its row budget that the request used. */
  readonly rows: number;
  /** Whether the results come from the response cache. This request's commands did not run. */
  readonly isReplay: boolean;
}

/** A proposed entry whose outcome is not known yet. */
interface Undecided {
  readonly term: number;
  readonly requests: readonly Waiting[];
  readonly proposedMs: number;
}

interface Waiting {
  readonly request: Request;
  /** Shows whether the caller has cancelled the request. */
  readonly caller: { readonly aborted: boolean };
  resolve(outcome: Outcome): void;
  reject(error: WeirError): void;
}

interface ProposerOptions {
  clock: Clock;
  leadership: Leadership;
  propose: (payload: Uint8Array) => { index: number; term: number };
  /** Returns the file whose extents a command accesses. */
  contentOf: (command: Command) => InodeId | undefined;
  isMetastoreFull: () => boolean;
  /** Default: the newest format of this build. */
  clusterVersion?: () => number | undefined;
  /** Whether a leadership transfer is in progress, during which Raft rejects proposals. */
  isHandingOver: () => boolean;
  /** Schedules a callback after pending input is read and before the next Raft iteration. */
  beforeTurn: (callback: () => void) => void;
  /** Waits until clients have given up the recalled directory leases, or leadership is lost. */
  untilAnswered?: (recalls: readonly LeaseRecall[]) => Promise<void> | undefined;
  /** Called with the time from the proposal of an entry until it was applied. */
  onCommitted?: ((durationMs: number) => void) | undefined;
}

export class Proposer {
  /**
   * Called for each client request, so that the leader can add its own commands to the same entry.
   */
  onClientRequest: (() => void) | undefined;
  readonly #options: ProposerOptions;
  readonly #clock: Clock;
  readonly #leadership: Leadership;
  readonly #flushArrived = () => this.#flush();
  /** Requests received since the last Raft iteration. */
  #arrived: Waiting[] = [];
  /** Pending entries by log index. */
  readonly #undecided = new Map<number, Undecided>();
  /** Requests that wait for a leadership transfer to end. They are then redirected or proposed. */
  #delayed: Waiting[] = [];
  #lastClusterTimeMs = 0;
  #requestsTaken = 0;

  constructor(options: ProposerOptions) {
    this.#options = options;
    this.#clock = options.clock;
    this.#leadership = options.leadership;
  }

  /** Number of client requests accepted since startup. */
  get requestsTaken(): number {
    return this.#requestsTaken;
  }

  /** Number of commands in log entries whose outcome is not known yet. */
  get commandsInFlight(): number {
    let count = 0;
    for (const { requests } of this.#undecided.values()) {
      for (const { request } of requests) count += request.commands.length;
    }
    return count;
  }

  /**
   * Proposes a request and resolves when it is applied. A request cancelled before the proposal is
   * dropped. After that, the caller's deadline is ignored.
   * @throws WeirError `NotLeader`, `Busy`, `DiskFull`, `InvalidArgument` (too large) or `NotSupported`
   *   (too new) if nothing was applied; `Unavailable` with outcome `unknown`
   */
  enqueue(request: Request, caller: { readonly aborted: boolean }): Promise<Outcome> {
    return new Promise<Outcome>((resolve, reject) => {
      if (request.commands.length > maxCommandsPerEntry) {
        throw new WeirError(
          "InvalidArgument",
          `Cannot accept a request of ${request.commands.length} commands: expected at most ${maxCommandsPerEntry}`,
        );
      }
      if (this.#leadership.leaderTerm === undefined) throw this.#leadership.error();
      if (this.#options.isMetastoreFull()) {
        throw new WeirError(
          "Busy",
          "Cannot accept a command: metastore writes to disk are falling behind",
        );
      }
      requireEnabled(request, this.#options.clusterVersion?.() ?? formatVersion);
      if (request.session !== 0) {
        this.#requestsTaken++;
        this.onClientRequest?.();
      }
      this.#arrived.push({ request, caller, resolve, reject });
      if (this.#arrived.length === 1) this.#options.beforeTurn(this.#flushArrived);
    });
  }

  /**
   * Like `enqueue`, but waits for the leader term to begin, and stops when `signal` is aborted.
   * @throws WeirError as `enqueue`; `DeadlineExceeded` with outcome `unknown`
   */
  async submit(request: Request, signal: AbortSignal): Promise<Outcome> {
    await this.#leadership.whenLeading(signal);
    if (signal.aborted) throw abortError(signal, "Cannot accept a command");
    return await raced(this.enqueue(request, signal), signal, () => {
      const message = "Timed out waiting for a command to be committed";
      return new WeirError("DeadlineExceeded", message, {
        cause: signal.reason,
        outcome: "unknown",
      });
    });
  }

  /** Proposes the leader's own commands in as few entries as possible. Results are in order. */
  async propose(commands: readonly Command[], signal: AbortSignal): Promise<CommandResult[]> {
    const pages = batchesOf(commands, maxCommandsPerEntry);
    const outcomes = await Promise.all(pages.map((page) => this.submit(ownRequest(page), signal)));
    return outcomes.flatMap((outcome) => outcome.results);
  }

  /** Proposes the commands that begin a leader term, without waiting. Returns false if rejected. */
  begin(commands: readonly Command[]): boolean {
    let accepted = true;
    const reject = () => {
      accepted = false;
    };
    const caller = { aborted: false };
    const request = ownRequest(commands);
    this.#proposeGroup([{ request, caller, resolve: () => undefined, reject }]);
    return accepted;
  }

  /**
   * Called when a log entry is applied. Returns the results to the requests proposed at its index,
   * or rejects them if another leader's entry took their place.
   */
  applied({ index, term, payload, applied }: AppliedEvent): void {
    const entry = this.#undecided.get(index);
    if (entry === undefined) return;
    this.#undecided.delete(index);
    if (entry.term !== term || payload === undefined || applied === undefined) {
      for (const waiting of entry.requests) waiting.reject(this.#leadership.error());
      return;
    }
    this.#options.onCommitted?.(this.#clock.monotonicMs() - entry.proposedMs);
    entry.requests.forEach((waiting, i) => {
      const recalls = applied.blockedBy?.[i];
      const outcome = {
        position: applied.positions[i]!,
        results: applied.results[i]!,
        rows: applied.rows[i]!,
        isReplay: applied.replayed[i]!,
      };
      const repeat = () => this.#repeat(waiting, term);
      if (recalls !== undefined)
        void Promise.resolve(this.#options.untilAnswered?.(recalls)).then(repeat);
      else waiting.resolve(outcome);
    });
  }

  #repeat(waiting: Waiting, term: number): void {
    if (this.#leadership.leaderTerm?.term !== term) {
      waiting.reject(this.#leadership.error());
      return;
    }
    // `omitsChanged` promises that a UFS listing leaves out every name that write-back changed
    // after the listing was taken. Clear the flag, because write-back may have changed more names
    // while this request waited.
    const commands = waiting.request.commands.map((command) =>
      command.kind === "loadPage" ? { ...command, omitsChanged: undefined } : command,
    );
    const request = { ...waiting.request, commands };
    this.#arrived.push({ ...waiting, request });
    if (this.#arrived.length === 1) this.#options.beforeTurn(this.#flushArrived);
  }

  /** Fails the pending entries covered by an installed snapshot. Their outcome is unknown. */
  installed(index: number): void {
    this.#failPending((position) => position <= index);
  }

  /**
   * Rejects the requests that were waiting for a leadership transfer. Requests already proposed
   * fail after `undecidedMs`, unless their outcome is known by then.
   */
  leadershipLost(): void {
    for (const waiting of this.#delayed.splice(0)) waiting.reject(this.#leadership.error());
    // Remember the entry objects, not their log indexes, which a later term may reuse.
    const open = new Set(this.#undecided.values());
    if (open.size > 0)
      this.#clock.after(undecidedMs, () => this.#failPending((_index, entry) => open.has(entry)));
  }

  #failPending(which: (index: number, entry: Undecided) => boolean): void {
    for (const [index, entry] of [...this.#undecided.entries()]) {
      if (!which(index, entry)) continue;
      this.#undecided.delete(index);
      for (const waiting of entry.requests) {
        waiting.reject(
          new WeirError("Unavailable", "Cannot tell whether the command was committed", {
            outcome: "unknown",
          }),
        );
      }
    }
  }

  /** Holds requests during a leadership transfer, until there is a leader to redirect them to. */
  #delay(group: readonly Waiting[]): void {
    if (this.#delayed.length === 0) {
      this.#clock.after(delayMs, () => {
        if (this.#delayed.length === 0) return;
        this.#arrived.unshift(...this.#delayed);
        this.#delayed = [];
        this.#flush();
      });
    }
    this.#delayed.push(...group);
  }

  #flush(): void {
    const arrived = this.#arrived;
    this.#arrived = [];
    let group: Waiting[] = [];
    let commands = 0;
    const contents = new Set<InodeId>();
    for (const waiting of arrived) {
      if (waiting.caller.aborted) {
        waiting.reject(
          new WeirError("Cancelled", "Cannot accept a command: the caller cancelled it"),
        );
        continue;
      }
      const more = waiting.request.commands.length;
      const changed = waiting.request.commands.flatMap(
        (command) => this.#options.contentOf(command) ?? [],
      );
      const isFull =
        commands + more > commandsPerGroup || changed.some((each) => contents.has(each));
      if (group.length > 0 && isFull) {
        this.#proposeGroup(group);
        group = [];
        commands = 0;
        contents.clear();
      }
      group.push(waiting);
      commands += more;
      for (const each of changed) contents.add(each);
    }
    if (group.length > 0) this.#proposeGroup(group);
  }

  #proposeGroup(group: readonly Waiting[]): void {
    try {
      // There is no need to check leadership again here: if it was lost after the requests arrived,
      // Raft rejects the proposal below.
      const clusterTimeMs = Math.max(this.#lastClusterTimeMs, this.#leadership.clusterTimeMs());
      const wallMs = this.#clock.wallMs();
      const payload = encode(entryPayload, {
        clusterTimeMs,
        wallTime: {
          sec: Math.floor(wallMs / 1000),
          nsec: Math.floor((wallMs - Math.floor(wallMs / 1000) * 1000) * 1_000_000),
        },
        requests: group.map(({ request }) => request),
      });
      if (payload.length > maxEntryBytes) {
        throw new WeirError(
          "InvalidArgument",
          `Cannot accept a request of ${payload.length} bytes: expected at most ${maxEntryBytes}`,
        );
      }
      const { index, term } = this.#options.propose(payload);
      this.#lastClusterTimeMs = clusterTimeMs;
      // If an earlier proposal had this same index, the log has been truncated since, so that
      // proposal was never committed.
      for (const lost of this.#undecided.get(index)?.requests ?? []) {
        lost.reject(this.#leadership.error());
      }
      this.#undecided.set(index, { term, requests: group, proposedMs: this.#clock.monotonicMs() });
    } catch (thrown) {
      const error = toWeirError(thrown, "Cannot propose");
      // The entry is too large or cannot be encoded. Split its requests into smaller groups, so
      // that only the request at fault fails.
      if (error.code === "InvalidArgument" && group.length > 1) {
        const middle = group.length >>> 1;
        this.#proposeGroup(group.slice(0, middle));
        this.#proposeGroup(group.slice(middle));
        return;
      }
      const isLeaving =
        error.code === "NotLeader" || (error.code === "Busy" && this.#options.isHandingOver());
      if (isLeaving && this.#leadership.leaderTerm !== undefined) {
        this.#delay(group);
        return;
      }
      const rejection = error.code === "NotLeader" ? this.#leadership.error() : error;
      for (const waiting of group) waiting.reject(rejection);
    }
  }
}

function requireEnabled(request: Request, clusterVersion: number): void {
  if (clusterVersion === formatVersion) return;
  const needed = formatNeededBy(requestSchema, request);
  if (needed <= clusterVersion) return;
  throw new WeirError(
    "NotSupported",
    `Cannot accept a command that needs cluster version ${needed}: the cluster is at version ${clusterVersion}. ` +
      "Hint: complete the upgrade with weir cluster upgrade finalize",
  );
}
