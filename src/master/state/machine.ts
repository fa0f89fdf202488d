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
 * 5. A client's request that exceeds its row budget is rolled back as a whole (core/row-budget.ts).
 * 6. A request that would change a bucket's object during the second of its writing has no effect
 *    (writeback/recent-objects.ts). It too can be proposed again.
 */
import { maxCommandsPerEntry, type Position, positionOf } from "../../lib/ids.ts";
import type { CommandResult } from "../../rpc/protocol/command-result.ts";
import type { Command, EntryPayload, CommandOf, Request } from "../../rpc/protocol/commands.ts";
import { plausibleTime } from "./namespace/times.ts";
import { isLater } from "../../rpc/inode-rules/relatime.ts";
import { ufsAttempt } from "./writeback/base-versions.ts";
import { dismissConflicts, ufsConflict } from "./writeback/conflicts.ts";
import {
  commit,
  lease,
  persist,
  punch,
  release,
  releaseLease,
  truncate,
  retain,
  revert,
} from "./content/commands.ts";
import { createFile } from "./content/create-file.ts";
import { releaseInodes, reserveInodes } from "./sessions/reservations.ts";
import { clearExtentsStep } from "./content/truncation.ts";
import { compactContent, endCompaction, startCompaction } from "./content/compaction.ts";
import { endBlockFileGc, moveExtents, startBlockFileGc } from "./content/block-file-gc.ts";
import { lowerHeight } from "./namespace/heights.ts";
import { publish } from "./namespace/publish.ts";
import { endDraft } from "./writeback/drafts.ts";
import { fenceLease } from "./content/leases.ts";
import { endLockWait, lock, unlock } from "./locks/locks.ts";
import {
  ChangeNotes,
  type Changes,
  type Context,
  Refusal,
  type StateEvent,
  type TransactionalState,
} from "./core/context.ts";
import { dropInputs, expandInputs } from "./lineage/input-commands.ts";
import { deleteDataPolicy, runDataPolicy, setDataPolicy } from "./policies/data-policies.ts";
import { Depths } from "./namespace/depths.ts";
import { clockKey } from "./core/keys.ts";
import { overBudget, RowBudget } from "./core/row-budget.ts";
import {
  acceptOutputs,
  commitAttempt,
  failAttempt,
  resetLineage,
  startAttempt,
} from "./lineage/attempt-commands.ts";
import {
  configureLineage,
  deleteLineage,
  invalidateLineage,
  recordLineage,
} from "./lineage/commands.ts";
import { inheritOutputRights } from "./lineage/output-rights.ts";
import { stepOutputs } from "./lineage/output-work.ts";
import { fillOutputs, stageOutputs } from "./lineage/stage-commands.ts";
import { loadPage } from "./mounts/load-commands.ts";
import { abortUpload, putPart, reapUpload, startUpload } from "./multipart/commands.ts";
import { type StateClock, stateClock } from "./core/model.ts";
import {
  bootstrap,
  mount,
  refuseCommand,
  unmount,
  updateMount,
  markRestored,
} from "./mounts/commands.ts";
import { recordDisks } from "./mounts/disks.ts";
import { create, link, rename, setAttributes } from "./namespace/commands.ts";
import { markPrefixes } from "./writeback/markers.ts";
import { putMarker, rmdirAndPrune, unlinkAndPrune } from "./namespace/implicit-directories.ts";
import { loadAttributes } from "./mounts/pending-attributes.ts";
import { clockOf, clusterOf } from "./core/queries.ts";
import { reapGarbage, reapTrash } from "./namespace/reap-commands.ts";
import { closeSession, openSession, resumeSession, touchSessions } from "./sessions/commands.ts";
import { admit, cacheResponse } from "./sessions/session-table.ts";
import { cancelTreeOp, startDataJob, startTreeOp, stepTreeOp } from "./tree-ops/commands.ts";
import { deleteTree } from "./tree-ops/removal.ts";
import {
  discardWriteback,
  filesRemoved,
  retryWriteback,
  ufsDone,
  ufsFailed,
} from "./writeback/completion.ts";
import { clearPathPolicy, setPathPolicy } from "./policies/commands.ts";
import { limitedCommands, requireQuotas } from "./quotas/quotas.ts";
import { expire, setTtlClock } from "./policies/ttl-commands.ts";
import { UsageLedger } from "./quotas/usage-ledger.ts";
import { touchAtimes } from "./namespace/times.ts";
import {
  addHolder,
  drainWorker,
  forgetWorker,
  holderGone,
  registerWorker,
  workerLost,
  workerSuspect,
} from "./worker-commands.ts";
import { addToken, addUser, removeUser, revokeToken } from "./access/users.ts";
import { removeXattr, setXattr } from "./access/xattr-commands.ts";

export type { StateEvent, TransactionalState } from "./core/context.ts";
export { rangesOf } from "./ranges.ts";
import { finishStaging, forgetStaging, startStaging } from "./writeback/staging.ts";
import { addressedInodes, hiddenReason, isHidden } from "./access/visibility.ts";
import type { LeaseRecall } from "../../rpc/protocol/directory-leases.ts";
import { endTreeContention, markContended, recallsFor } from "./directory-leases/claims.ts";
import {
  acquireDirectories,
  endDirectoryLeases,
  grantDirectory,
  recallDirectories,
  recordRecalls,
  releaseDirectories,
  revokeDirectories,
  affectsCreates,
  leaseCreated,
  recallMoved,
  recallRedeclared,
  reviewOwnLeases,
} from "./directory-leases/commands.ts";
import { ClaimTracker } from "./directory-leases/conflicts.ts";
import { hasOtherHolders } from "./directory-leases/table.ts";
import { setProperties } from "./writeback/properties.ts";
import { changedNames, forgetRecentTimes, postponementMs } from "./writeback/recent-objects.ts";
import { requireNoReservation } from "./writeback/reserved-entries.ts";
import { unlinkConditionally } from "./writeback/conditional-writes.ts";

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
  /** For each request that came too early, how long to wait before it is retried. */
  readonly postponedMs?: readonly (number | undefined)[];
  /** Per request, the part of its row budget that it used. */
  readonly rows: readonly number[];
  /** The inodes and directory entries that changed, to be published on the change feed. */
  readonly changes: Changes;
  readonly events: readonly StateEvent[];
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
  const proposedAt = entry.wallTime;
  const notes = new ChangeNotes();
  const usage = new UsageLedger(state);
  const depths = new Depths(state);
  const outcomes: Outcome[] = [];
  const rows: number[] = [];
  let place = 0;
  for (const request of entry.requests) {
    const meter: RequestScope["meter"] = { budget: undefined };
    const scope = { state, index, clock, proposedAt, notes, usage, depths, place, meter };
    outcomes.push(serve(scope, request));
    rows.push(meter.budget?.spent ?? 0);
    place += request.commands.length;
  }
  usage.write();
  return {
    results: outcomes.map((outcome) => outcome.results),
    positions: outcomes.map((outcome) => outcome.position),
    replayed: outcomes.map((outcome) => outcome.replayed),
    blockedBy: outcomes.map((outcome) => outcome.blockedBy),
    postponedMs: outcomes.map((outcome) => outcome.postponedMs),
    rows,
    changes: notes.changes,
    events: notes.events,
  };
}

function advanceClock(state: TransactionalState, entry: EntryPayload): StateClock {
  const before = clockOf(state);
  const clock = {
    clusterTimeMs: Math.max(before.clusterTimeMs, entry.clusterTimeMs),
    wallTime: isLater(entry.wallTime, before.wallTime) ? entry.wallTime : before.wallTime,
  };
  state.write(stateClock, clockKey, clock);
  return clock;
}

interface Outcome {
  readonly results: readonly CommandResult[];
  readonly position: Position;
  readonly replayed: boolean;
  readonly blockedBy?: readonly LeaseRecall[];
  readonly postponedMs?: number;
}

/** The per-entry context in which a request is applied. */
interface RequestScope {
  readonly state: TransactionalState;
  readonly index: number;
  readonly clock: StateClock;
  /** The leader's wall clock. Unlike `clock`, it does not stand still after a leader that was ahead. */
  readonly proposedAt: EntryPayload["wallTime"];
  readonly notes: ChangeNotes;
  readonly usage: UsageLedger;
  readonly depths: Depths;
  /** Index of the request's first command within the entry. */
  readonly place: number;
  /** Receives the request's budget, if it is executed with one. */
  readonly meter: { budget: RowBudget | undefined };
}

/** Executes a request, replays its cached response or rejects it. */
function serve(scope: RequestScope, request: Request): Outcome {
  const { commands } = request;
  if (scope.place + commands.length > maxCommandsPerEntry) {
    const detail = `the entry has more than ${maxCommandsPerEntry} commands`;
    const position = positionOf(scope.index, maxCommandsPerEntry - 1);
    return {
      results: forAll(commands, { ok: false, code: "Busy", detail }),
      position,
      replayed: false,
    };
  }
  const position = positionOf(scope.index, scope.place);
  const admission = admit(scope.state, request, scope.clock.clusterTimeMs);
  switch (admission.kind) {
    case "refuse":
      return { results: forAll(commands, admission.result), position, replayed: false };
    case "replay":
      return { results: admission.results, position: admission.position, replayed: true };
    case "execute": {
      const results = executeUnlessEarly(scope, request);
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

function forAll(commands: readonly Command[], result: CommandResult): CommandResult[] {
  return commands.map(() => result);
}

const blocked: CommandResult = {
  ok: false,
  code: "Busy",
  detail: "the request must be proposed again",
};

/** Executes a request, and rolls it back if it turns out to change an object that is too recent. */
function executeUnlessEarly(
  scope: RequestScope,
  request: Request,
): CommandResult[] | Pick<Outcome, "blockedBy" | "postponedMs"> {
  const { state, notes, proposedAt } = scope;
  const savepoint = state.savepoint();
  const undo = markOf(scope);
  const eventCount = notes.events.length;
  const results = hasOtherHolders(state, request.session)
    ? executeUnlessLeased(scope, request)
    : executeAll(scope, request);
  const names = Array.isArray(results)
    ? changedNames(state, request.commands, notes.events.slice(eventCount))
    : [];
  const postponedMs = postponementMs(state, names, proposedAt);
  if (postponedMs === 0 || request.isOverdue === true) {
    if (postponedMs > 0) forgetRecentTimes(contextOf(scope, request, 0), names, proposedAt);
    savepoint.commit();
    return results;
  }
  savepoint.rollback();
  undo();
  return { postponedMs };
}

/**
 * Executes a request. If it turns out to conflict with other sessions' directory leases, rolls it
 * back and recalls those leases instead.
 */
function executeUnlessLeased(
  scope: RequestScope,
  request: Request,
): CommandResult[] | { blockedBy: LeaseRecall[] } {
  const savepoint = scope.state.savepoint();
  const undo = markOf(scope);
  const tracker = new ClaimTracker(scope.state, request);
  const results = executeAll({ ...scope, state: tracker }, request);
  const claims = tracker.finish(results);
  const recalls = recallsFor(scope.state, claims, request.session);
  if (recalls.length === 0) {
    endTreeContention(scope.state, claims);
    savepoint.commit();
    return results;
  }
  savepoint.rollback();
  undo();
  const context = contextOf(scope, request, 0);
  markContended(context, claims);
  return { blockedBy: recordRecalls(context, recalls) };
}

function executeAll(scope: RequestScope, request: Request): CommandResult[] {
  const budget = isCleanup(request) ? undefined : new RowBudget(scope.state);
  scope.meter.budget = budget;
  if (request.atomic) return executeAtomic(scope, request, budget);
  if (budget === undefined) return executeEach(scope, request, undefined);
  const savepoint = scope.state.savepoint();
  const undo = markOf(scope);
  const results = executeEach(scope, request, budget);
  if (!budget.isExceeded) {
    savepoint.commit();
    return results;
  }
  savepoint.rollback();
  undo();
  return forAll(request.commands, { ok: false, ...overBudget });
}

/** Commands that only give up what their session holds. Their work is bounded, or done in steps. */
const cleanupCommands = new Set<Command["kind"]>([
  "release",
  "releaseLease",
  "releaseInodes",
  "releaseDirectories",
  "unlock",
  "endLockWait",
  "resumeSession",
]);

/** Returns whether a request has no budget, because refusing it would leave garbage behind. */
function isCleanup({ session, commands }: Request): boolean {
  return session === 0 || commands.every(({ kind }) => cleanupCommands.has(kind));
}

/**
 * Takes a savepoint of the in-memory change list, usage totals and depth cache. Returns a function
 * that rolls them back, for use together with a metastore rollback.
 */
function markOf({ notes, usage, depths }: RequestScope): () => void {
  const [noted, charged, moved] = [notes.mark(), usage.mark(), depths.mark()];
  return () => {
    notes.undo(noted);
    usage.undo(charged);
    depths.undo(moved);
    usage.invalidateAncestors();
    depths.invalidateAncestors();
  };
}

/** Executes commands independently, so that a failure does not affect the others. */
function executeEach(
  scope: RequestScope,
  request: Request,
  budget: RowBudget | undefined,
): CommandResult[] {
  return request.commands.map((command, i) => {
    const savepoint = scope.state.savepoint();
    const mark = scope.notes.mark();
    const charged = scope.usage.mark();
    const moved = scope.depths.mark();
    const { result, undo, afterwards } = execute(
      contextOf(scope, request, i, budget),
      command,
      budget,
    );
    if (undo) {
      savepoint.rollback();
      scope.notes.undo(mark);
      scope.usage.undo(charged);
      scope.depths.undo(moved);
      if (
        command.kind === "putMarker" ||
        (command.kind === "publish" && command.below?.[0] !== undefined)
      ) {
        // The rollback may have undone directories that the command created. Their inode ids will
        // be reused, so drop the ancestor information cached under those ids.
        scope.usage.invalidateAncestors();
        scope.depths.invalidateAncestors();
      }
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
  const savepoint = scope.state.savepoint();
  const undo = markOf(scope);
  const results: CommandResult[] = [];
  for (const [i, command] of request.commands.entries()) {
    const { result, afterwards } = execute(contextOf(scope, request, i, budget), command, budget);
    if (!result.ok) {
      savepoint.rollback();
      undo();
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
  return {
    state: budget ?? scope.state,
    index: scope.index,
    position: positionOf(scope.index, scope.place + i),
    session: request.session,
    caller: request.caller,
    isUntrusted: request.isUntrusted,
    absent: request.absent,
    clusterTimeMs: scope.clock.clusterTimeMs,
    wallTime: scope.clock.wallTime,
    seenAt: command && "seenAt" in command ? plausibleTime(scope.clock, command.seenAt) : undefined,
    blockSizeBytes: clusterOf(scope.state)?.blockSizeBytes ?? 0,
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
    if (context.session !== 0 && command.kind in leaderHandlers) {
      throw new Refusal("NotPermitted", `only the leader proposes ${command.kind}`);
    }
    if (context.isUntrusted === true) requireVisible(context, command);
    requireNoReservation(context, command);
    const isLimited = context.usage.hasQuotas && limitedCommands.has(command.kind);
    const before = isLimited ? context.usage.mark() : undefined;
    const result = dispatch(context, command.kind, command);
    if (before !== undefined) requireQuotas(context, before);
    leaseCreated(context, command, result);
    recallMoved(context, command, result);
    recallRedeclared(context, command, result);
    // Some handlers catch refusals, and must not succeed after one for the budget.
    budget?.spend(0);
    return { result: result.ok ? result : refused(result), undo: false };
  } catch (thrown) {
    if (!(thrown instanceof Refusal)) throw thrown;
    return { result: refused(thrown), undo: true, afterwards: thrown.afterwards };
  }
}

/**
 * Commands that release a lock, lease or open file. They are allowed even if the caller has since
 * lost access to the file.
 */
const releasingCommands = new Set<Command["kind"]>([
  "release",
  "releaseLease",
  "unlock",
  "endLockWait",
  // This command releases nothing, but needs no access check here either, because it skips the
  // directories that the caller cannot access.
  "acquireDirectories",
]);

function requireVisible({ state, caller }: Context, command: Command): void {
  if (caller === undefined || releasingCommands.has(command.kind)) return;
  if (addressedInodes(command).some((id) => isHidden(state, caller, id))) {
    throw new Refusal("PermissionDenied", hiddenReason(caller));
  }
}

/** Builds an error result. The detail may quote client input and is stored, so it is truncated. */
function refused({ code, detail }: Pick<Refusal, "code" | "detail">): CommandResult {
  if (detail.length <= maxDetailLength) return { ok: false, code, detail };
  // Drop a split surrogate pair, which would not survive encoding.
  const cut = detail.slice(0, maxDetailLength).replace(/\p{Surrogate}$/u, "");
  return { ok: false, code, detail: `${cut}…` };
}

/** Commands that only the leader may propose. */
const leaderHandlers = {
  openSession,
  touchSessions,
  closeSession,
  grantDirectory,
  recallDirectories,
  revokeDirectories,
  endDirectoryLeases,
  registerWorker,
  workerSuspect,
  workerLost,
  holderGone,
  addHolder,
  startStaging,
  finishStaging,
  forgetStaging,
  markRestored,
  loadPage,
  loadAttributes,
  markPrefixes,
  ufsDone,
  recordDisks,
  ufsAttempt,
  ufsConflict,
  ufsFailed,
  filesRemoved,
  expandInputs,
  dropInputs,
  startAttempt,
  stageOutputs,
  fillOutputs,
  acceptOutputs,
  stepOutputs,
  inheritOutputRights,
  commitAttempt,
  failAttempt,
  resetLineage,
  fenceLease,
  reapGarbage,
  clearExtents: clearExtentsStep,
  startCompaction,
  compactContent,
  endCompaction,
  startBlockFileGc,
  moveExtents,
  endBlockFileGc,
  reapTrash,
  reapUpload,
  stepTreeOp,
  expire,
  addToken,
  bootstrap,
};

type Handlers = {
  readonly [K in Command["kind"]]: (context: Context, command: CommandOf<K>) => CommandResult;
};

const handlers: Handlers = {
  create,
  createFile,
  reserveInodes,
  releaseInodes,
  link,
  unlink: unlinkAndPrune,
  unlinkConditionally,
  rmdir: rmdirAndPrune,
  deleteTree,
  lowerHeight,
  rename,
  setAttributes,
  startTreeOp,
  startDataJob,
  cancelTreeOp,
  touchAtimes,
  setXattr,
  removeXattr,
  setProperties,
  setPathPolicy,
  clearPathPolicy,
  setTtlClock,
  truncate,
  punch,
  lease,
  commit,
  revert,
  endDraft,
  publish,
  putMarker,
  startUpload,
  putPart,
  abortUpload,
  releaseLease,
  retain,
  release,
  persist,
  lock,
  unlock,
  endLockWait,
  retryWriteback,
  dismissConflicts,
  discardWriteback,
  drainWorker,
  forgetWorker,
  mount,
  unmount,
  updateMount,
  setDataPolicy,
  deleteDataPolicy,
  runDataPolicy,
  recordLineage,
  configureLineage,
  deleteLineage,
  invalidateLineage,
  resumeSession,
  acquireDirectories,
  releaseDirectories,
  addUser,
  removeUser,
  revokeToken,
  refuseCommand,
  ...leaderHandlers,
};

function dispatch<K extends Command["kind"]>(context: Context, kind: K, command: CommandOf<K>) {
  return handlers[kind](context, command);
}
