/**
 * The replicated state machine. Applies committed entries deterministically. Invalid client input
 * produces an error result and never throws.
 *
 * Invariants
 * 1. The same state and entry always produce the same state, results and changes.
 * 2. A rejected command is rolled back, along with the rest of an atomic request. A command that
 *    must fail but still change state returns its error, or uses `Refusal.afterwards`.
 * 3. Cluster time and wall time never decrease.
 * 4. A request that conflicts with another session's directory lease has no effect except to recall
 *    that lease. Its response is not cached, so that it can be proposed again.
 * 5. A client's request that exceeds its row budget is rolled back as a whole (context/row-budget.ts).
 */
import { maxCommandsPerEntry, type Position, positionOf } from "../../lib/ids.ts";
import type { CommandResult, Failure } from "../../rpc/protocol/command-result.ts";
import type { Command, EntryPayload, Request } from "../../rpc/protocol/commands.ts";
import { plausibleTime } from "./namespace/times.ts";
import { isLater } from "../../rpc/inode-rules/relatime.ts";
import {
  ChangeNotes,
  type Changes,
  type Context,
  Refusal,
  type StateEvent,
  type TransactionalState,
} from "./context/context.ts";
import { Depths } from "./context/depths.ts";
import { clockKey } from "./core/keys.ts";
import { overBudget, RowBudget } from "./context/row-budget.ts";
import { type StateClock, stateClock } from "./core/model.ts";
import { clockOf, clusterOf } from "./core/queries.ts";
import { noteClockStop } from "./mounts/sync-interval.ts";
import { admit, cacheResponse } from "./sessions/session-table.ts";
import { requireQuotas } from "./policies/quotas.ts";
import { UsageLedger } from "./context/usage-ledger.ts";

export type { StateEvent, TransactionalState } from "./context/context.ts";
import { hiddenReason, isHidden } from "./access/visibility.ts";
import type { LeaseRecall } from "../../rpc/protocol/directory-leases.ts";
import { endTreeContention, markContended, mayHaveBans } from "./directory-leases/bans.ts";
import { recallsFor } from "./directory-leases/claims.ts";
import { recordRecalls, reviewOwnLeases } from "./directory-leases/commands.ts";
import { ClaimTracker } from "./lease-conflicts.ts";
import { hasOtherHolders } from "./directory-leases/table.ts";
import { conflictsOf, recallUsers } from "./directory-leases/user-recalls.ts";
import { exemptContended, ownWideRecalls } from "./directory-leases/wide-leases.ts";
import { requireNoReservation } from "./writeback/reserved-entries.ts";
import { descriptorOf, entriesOf, targetsOf } from "./command-table.ts";
import { RangePlan } from "./ranges.ts";
import type { PointReader, ScanRange } from "../metastore/types.ts";
import { admins } from "./access/roles.ts";
import { requireSuperuser } from "./access/permissions.ts";
import { inodeOfTarget } from "./core/targets.ts";

/** The outcome of a log entry. The lists follow the order of its requests. */
export interface AppliedEntry {
  /** Indexed by request, then by command. */
  readonly results: readonly (readonly CommandResult[])[];
  /** Per request, the log position at which it was first executed. */
  readonly positions: readonly Position[];
  /** Per request, whether it was a duplicate served from the response cache. */
  readonly replayed: readonly boolean[];
  /**
   * For each request that conflicted with directory leases, the lease recalls that must complete
   * before it is retried. Undefined for the other requests.
   */
  readonly blockedBy?: readonly (readonly LeaseRecall[] | undefined)[];
  /** Per request, the part of its row budget that it used. */
  readonly rows: readonly number[];
  /** The inodes and directory entries that changed, to be published on the change feed. */
  readonly changes: Changes;
  readonly events: readonly StateEvent[];
}

/** Returns the ranges to load before `applyEntry`. All earlier entries must have been applied. */
export function rangesOf({ requests }: EntryPayload, reader: PointReader): readonly ScanRange[] {
  if (!requests.some(({ commands }) => commands.some((each) => descriptorOf(each).scan))) return [];
  const plan = new RangePlan(reader, requests);
  for (const { commands, session } of requests) {
    for (const command of commands) {
      const { scan, addsExtents, targets } = descriptorOf(command);
      (scan ?? addsExtents)?.(plan, command, session);
      plan.passed(
        command,
        targets(command).filter((target) => typeof target === "number"),
      );
    }
  }
  return plan.ranges;
}

/**
 * Applies the log entry at `index`. This is synchronous, so the caller must first preload the key
 * ranges that its commands scan (see `rangesOf`).
 */
export function applyEntry(
  state: TransactionalState,
  index: number,
  entry: EntryPayload,
): AppliedEntry {
  const clock = advanceClock(state, entry);
  const notes = new ChangeNotes();
  const usage = new UsageLedger(state);
  const depths = new Depths(state);
  const outcomes: Outcome[] = [];
  const rows: number[] = [];
  let rank = 0;
  for (const request of entry.requests) {
    const meter: RequestScope["meter"] = { budget: undefined };
    const scope = { state, index, clock, notes, usage, depths, rank, meter };
    outcomes.push(serve(scope, request));
    rows.push(meter.budget?.spent ?? 0);
    rank += request.commands.length;
  }
  usage.write();
  return {
    results: outcomes.map((outcome) => outcome.results),
    positions: outcomes.map((outcome) => outcome.position),
    replayed: outcomes.map((outcome) => outcome.replayed),
    blockedBy: outcomes.map((outcome) => outcome.blockedBy),
    rows,
    changes: notes.changes,
    events: notes.events,
  };
}

/**
 * Returns the result that a request's first command would have now, apart from directory leases,
 * which only delay it. The command must not scan.
 * @param scratch Receives the command's writes, and must be dropped afterwards.
 */
export function dryRun(
  scratch: TransactionalState,
  index: number,
  request: Request,
): CommandResult {
  const scope: RequestScope = {
    state: scratch,
    index,
    clock: clockOf(scratch),
    notes: new ChangeNotes(),
    usage: new UsageLedger(scratch),
    depths: new Depths(scratch),
    rank: 0,
    meter: { budget: undefined },
  };
  return execute(contextOf(scope, request, 0), request.commands[0]!, undefined).result;
}

function advanceClock(state: TransactionalState, entry: EntryPayload): StateClock {
  const before = clockOf(state);
  const clock = {
    clusterTimeMs: Math.max(before.clusterTimeMs, entry.clusterTimeMs),
    wallTime: isLater(entry.wallTime, before.wallTime) ? entry.wallTime : before.wallTime,
  };
  state.write(stateClock, clockKey, clock);
  noteClockStop(state, before, clock);
  return clock;
}

interface Outcome {
  readonly results: readonly CommandResult[];
  readonly position: Position;
  readonly replayed: boolean;
  readonly blockedBy?: readonly LeaseRecall[];
}

/** The per-entry context in which a request is applied. */
interface RequestScope {
  readonly state: TransactionalState;
  readonly index: number;
  readonly clock: StateClock;
  readonly notes: ChangeNotes;
  readonly usage: UsageLedger;
  readonly depths: Depths;
  /** Index of the request's first command within the entry. */
  readonly rank: number;
  /** Receives the request's budget, if it is executed with one. */
  readonly meter: { budget: RowBudget | undefined };
}

/** Executes a request, replays its cached response or rejects it. */
function serve(scope: RequestScope, request: Request): Outcome {
  const { commands } = request;
  if (scope.rank + commands.length > maxCommandsPerEntry) {
    const detail = `the entry has more than ${maxCommandsPerEntry} commands`;
    const position = positionOf(scope.index, maxCommandsPerEntry - 1);
    return {
      results: forAll(commands, { ok: false, code: "Busy", detail }),
      position,
      replayed: false,
    };
  }
  const position = positionOf(scope.index, scope.rank);
  const admission = admit(scope.state, request, scope.clock.clusterTimeMs);
  switch (admission.kind) {
    case "refuse":
      return { results: forAll(commands, admission.result), position, replayed: false };
    case "replay":
      return { results: admission.results, position: admission.position, replayed: true };
    case "execute": {
      const { state, clock } = scope;
      const mayConflict =
        hasOtherHolders(state, request.session) || mayHaveBans(state, clock.clusterTimeMs);
      const results = (mayConflict ? executeUnlessLeased : executeAll)(scope, request);
      if (!Array.isArray(results)) {
        return { ...results, results: forAll(commands, blocked), position, replayed: false };
      }
      if (commands.some((command, i) => affectsCreates(command, results[i]!))) {
        reviewOwnLeases(contextOf(scope, request, 0));
      }
      cacheResponse(scope.state, request, { position, results });
      return { results, position, replayed: false };
    }
  }
}

function affectsCreates(command: Command, result: CommandResult): boolean {
  return result.ok && descriptorOf(command).affectsCreates?.(command, result) === true;
}

function forAll(commands: readonly Command[], result: CommandResult): CommandResult[] {
  return commands.map(() => result);
}

const blocked: CommandResult = {
  ok: false,
  code: "Busy",
  detail: "the request must be proposed again",
};

/**
 * Executes a request. If it turns out to conflict with other sessions' directory leases, rolls it
 * back and recalls those leases instead.
 */
function executeUnlessLeased(
  scope: RequestScope,
  request: Request,
): CommandResult[] | { blockedBy: LeaseRecall[] } {
  const savepoint = savepointOf(scope);
  const tracker = new ClaimTracker(scope.state, request);
  const results = executeAll({ ...scope, state: tracker }, request);
  const claims = tracker.finish(results);
  const { recalls, users } = conflictsOf(scope.state, claims, request.session);
  const context = contextOf(scope, request, 0);
  const intrusions = tracker.intrusions(context.clusterTimeMs);
  recalls.push(...recallsFor(scope.state, intrusions, undefined));
  if (recalls.length === 0 && users.length === 0) {
    endTreeContention(context, claims);
    exemptContended(context, claims);
    savepoint.commit();
    return results;
  }
  savepoint.rollback();
  markContended(context, claims.concat(intrusions));
  const blockedBy = [...recallUsers(context, users), ...recordRecalls(context, recalls)];
  recordRecalls(context, ownWideRecalls(context, claims));
  return { blockedBy };
}

function executeAll(scope: RequestScope, request: Request): CommandResult[] {
  const budget = isCleanup(request) ? undefined : new RowBudget(scope.state);
  scope.meter.budget = budget;
  if (request.atomic) return executeAtomic(scope, request, budget);
  if (budget === undefined) return executeEach(scope, request, undefined);
  const savepoint = savepointOf(scope);
  const results = executeEach(scope, request, budget);
  if (!budget.isExceeded) {
    savepoint.commit();
    return results;
  }
  savepoint.rollback();
  return forAll(request.commands, { ok: false, ...overBudget });
}

/** Returns whether a request has no budget, because refusing it would leave garbage behind. */
function isCleanup({ session, commands }: Request): boolean {
  return (
    session === 0 || commands.every((command) => descriptorOf(command).skips?.includes("budget"))
  );
}

/** Takes a savepoint of the metastore and of the in-memory change list, usage totals and depths. */
function savepointOf({ state, notes, usage, depths }: RequestScope) {
  const rows = state.savepoint();
  const [noted, charged, moved] = [notes.mark(), usage.mark(), depths.mark()];
  return {
    commit: () => rows.commit(),
    rollback({ mayHaveDirectories = true } = {}) {
      rows.rollback();
      notes.undo(noted);
      usage.undo(charged);
      depths.undo(moved);
      if (!mayHaveDirectories) return;
      // The inode ids of the undone directories will be reused, so drop the ancestor information
      // cached under those ids.
      usage.invalidateAncestors();
      depths.invalidateAncestors();
    },
  };
}

/** Executes commands independently, so that a failure does not affect the others. */
function executeEach(
  scope: RequestScope,
  request: Request,
  budget: RowBudget | undefined,
): CommandResult[] {
  return request.commands.map((command, i) => {
    const savepoint = savepointOf(scope);
    const context = contextOf(scope, request, i, budget);
    const { result, undo, afterwards } = execute(context, command, budget);
    if (undo) {
      savepoint.rollback({ mayHaveDirectories: entriesOf(command).some(({ below }) => below) });
      afterwards?.(contextOf(scope, request, i));
    } else {
      savepoint.commit();
    }
    return result;
  });
}

/** Executes all commands, or rolls all of them back if one fails. */
function executeAtomic(
  scope: RequestScope,
  request: Request,
  budget: RowBudget | undefined,
): CommandResult[] {
  const savepoint = savepointOf(scope);
  const results: CommandResult[] = [];
  for (const [i, command] of request.commands.entries()) {
    const { result, afterwards } = execute(contextOf(scope, request, i, budget), command, budget);
    if (!result.ok) {
      savepoint.rollback();
      afterwards?.(contextOf(scope, request, i));
      const detail = `command ${i} of the same request was refused: ${result.detail}`;
      const cancelled = forAll(request.commands, { ok: false, code: "Cancelled", detail });
      cancelled[i] = result;
      return cancelled;
    }
    results.push(result);
  }
  savepoint.commit();
  return results;
}

function contextOf(scope: RequestScope, request: Request, i: number, budget?: RowBudget): Context {
  const command = request.commands[i];
  const cluster = clusterOf(scope.state);
  return {
    state: budget ?? scope.state,
    index: scope.index,
    position: positionOf(scope.index, scope.rank + i),
    session: request.session,
    caller: request.caller,
    isUntrusted: request.isUntrusted,
    absent: request.absent,
    clusterTimeMs: scope.clock.clusterTimeMs,
    wallTime: scope.clock.wallTime,
    seenAt: command && "seenAt" in command ? plausibleTime(scope.clock, command.seenAt) : undefined,
    blockSizeBytes: cluster?.blockSizeBytes ?? 0,
    clusterVersion: cluster?.version ?? 0,
    notes: scope.notes,
    usage: scope.usage,
    depths: scope.depths,
  };
}

const maxDetailLength = 1000;

/** Executes one command. `undo` means that its writes must be rolled back. */
function execute(
  context: Context,
  command: Command,
  budget: RowBudget | undefined,
): { result: CommandResult; undo: boolean; afterwards?: Refusal["afterwards"] } {
  try {
    if (context.blockSizeBytes === 0 && command.kind !== "bootstrap") {
      throw new Refusal("Unavailable", "the cluster has not been bootstrapped yet");
    }
    const { apply, roles, isLimited, updatesLeases } = descriptorOf(command);
    if (context.session !== 0 && roles === "leader") {
      throw new Refusal("NotPermitted", `only the leader proposes ${command.kind}`);
    }
    if (context.isUntrusted === true) requireVisible(context, command);
    if (context.session !== 0) requireNoReservation(context, targetsOf(command, "reservations"));
    if (roles === admins) requireSuperuser(context);
    const before = isLimited && context.usage.hasQuotas ? context.usage.mark() : undefined;
    // A handler that returns a failure overwrites `ok`.
    const result = { ok: true, ...(apply(context, command) as object) } as CommandResult;
    if (before !== undefined) requireQuotas(context, before);
    if (result.ok) updatesLeases?.(context, command, result);
    // Some handlers catch refusals, and must not succeed after one for the budget.
    budget?.spend(0);
    return { result: result.ok ? result : refused(result), undo: false };
  } catch (thrown) {
    if (!(thrown instanceof Refusal)) throw thrown;
    return { result: refused(thrown), undo: true, afterwards: thrown.afterwards };
  }
}

function requireVisible({ state, caller }: Context, command: Command): void {
  if (caller === "superuser") return;
  const ids = new Set(targetsOf(command, "visibility").map(inodeOfTarget));
  if ([...ids].some((id) => isHidden(state, caller, id))) {
    throw new Refusal("PermissionDenied", hiddenReason(caller));
  }
}

/** Builds an error result. The detail may quote client input and is stored, so it is truncated. */
function refused({ code, detail, queued }: Omit<Failure, "ok">): CommandResult {
  if (queued !== undefined) return { ok: false, code, detail, queued };
  if (detail.length <= maxDetailLength) return { ok: false, code, detail };
  // Drop a split surrogate pair, which would not survive encoding.
  const cut = detail.slice(0, maxDetailLength).replace(/\p{Surrogate}$/u, "");
  return { ok: false, code, detail: `${cut}…` };
}
