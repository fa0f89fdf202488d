/**
 * Commands that grant, recall and end directory leases. A recall asks a client to release a lease.
 *
 * Invariant: a lease ends only if the client releases it, has exited, or has not responded to a
 * recall in time. A client whose session has ended may still be running, so its leases are recalled
 * rather than dropped.
 */
import type { InodeId, SessionId } from "../../../lib/ids.ts";
import { defaultAclName } from "../../../rpc/inode-rules/acl.ts";
import type { CommandResult } from "../../../rpc/protocol/command-result.ts";
import type { Command, CommandOf } from "../../../rpc/protocol/commands.ts";
import {
  type LeaseRecall,
  type LeaseRelease,
  maxLeaseBatch,
} from "../../../rpc/protocol/directory-leases.ts";
import { type Context, requireAtMost } from "../core/context.ts";
import { edgeOf } from "../core/queries.ts";
import { syncIntervalOf } from "../mounts/sync-interval.ts";
import { markContended, readClaims, recallsFor } from "./claims.ts";
import { allowsLocalCreates, grantableMode, leasesLeft } from "./eligibility.ts";
import {
  type DirectoryLease,
  holdingsOf,
  isAnswered,
  leaseOf,
  leasesHeldBy,
  putLeaseRow,
  putLeases,
  recallOf,
} from "./table.ts";

/**
 * Maximum lease recalls per log entry. Limits the time to apply the entry and the size of the
 * notification sent to clients.
 */
const maxRecallsPerEntry = 4096;

export function acquireDirectories(
  context: Context,
  { inodes, mode }: Omit<CommandOf<"acquireDirectories">, "kind">,
): CommandResult {
  requireAtMost(inodes.length, maxLeaseBatch, "directories");
  const { state, session, position: id, isUntrusted = false } = context;
  const granted = new Map<InodeId, DirectoryLease>();
  let left = leasesLeft(state, context);
  for (const directory of new Set(inodes)) {
    const possible = grantableMode(state, context, directory, mode);
    if (possible === undefined) continue;
    if (leaseOf(state, { directory, session }) === undefined && left-- <= 0) continue;
    const isExclusive = possible === "exclusive";
    granted.set(directory, { directory, session, id, isExclusive, isUntrusted, recall: undefined });
  }
  putLeases(state, session, granted);
  return { ok: true };
}

export function grantDirectory(
  context: Context,
  { session, directory, mode }: CommandOf<"grantDirectory">,
): CommandResult {
  return acquireDirectories({ ...context, session }, { inodes: [directory], mode });
}

export function releaseDirectories(
  context: Context,
  { leases }: CommandOf<"releaseDirectories">,
): CommandResult {
  requireAtMost(leases.length, maxLeaseBatch, "leases");
  release(context, context.session, leases);
  return { ok: true };
}

export function revokeDirectories(
  context: Context,
  { recalls }: CommandOf<"revokeDirectories">,
): CommandResult {
  requireAtMost(recalls.length, maxLeaseBatch, "recalls");
  const open = recalls.filter((each) => isRecalled(leaseOf(context.state, each), each));
  for (const session of new Set(open.map((each) => each.session))) {
    release(
      context,
      session,
      open.filter((each) => each.session === session),
    );
  }
  return { ok: true };
}

export function endDirectoryLeases(
  { state }: Context,
  { session }: { readonly session: SessionId },
): CommandResult {
  const { all } = holdingsOf(state, session);
  putLeases(state, session, new Map(all.map((directory) => [directory, undefined])));
  return { ok: true };
}

function release({ state }: Context, session: SessionId, releases: readonly LeaseRelease[]): void {
  const changes = new Map<InodeId, DirectoryLease | undefined>();
  for (const { directory, id, keepsShared } of releases) {
    const lease = leaseOf(state, { directory, session });
    if (lease === undefined || lease.id > id) continue;
    if (!keepsShared) changes.set(directory, undefined);
    else if (!changes.has(directory)) {
      const recall = lease.recall === "release" ? "release" : undefined;
      changes.set(directory, { ...lease, isExclusive: false, recall });
    }
  }
  putLeases(state, session, changes);
}

export function recallDirectories(
  context: Context,
  { recalls, isContended }: CommandOf<"recallDirectories">,
): CommandResult {
  requireAtMost(recalls.length, maxLeaseBatch, "recalls");
  const { state } = context;
  const current = recalls.flatMap((each) => {
    const lease = leaseOf(state, each);
    return lease === undefined ? [] : [recallOf(lease, each.keepsShared)];
  });
  if (isContended)
    markContended(
      context,
      readClaims(
        state,
        recalls.map(({ directory }) => directory),
      ),
    );
  return { ok: true, id: current.length - recordRecalls(context, current).length };
}

/**
 * Recalls all leases of a session. Returns false if there were too many for this log entry, in
 * which case it must be called again in another.
 */
export function recallSession(context: Context, session: SessionId): boolean {
  const recalls = leasesHeldBy(context.state, session).map((lease) => recallOf(lease, false));
  return recordRecalls(context, recalls).length === recalls.length;
}

/**
 * Marks leases as recalled and notifies their holders. Returns the recalls that were handled, which
 * excludes those over the `maxRecallsPerEntry` limit.
 */
export function recordRecalls(
  { state, notes }: Context,
  recalls: readonly LeaseRecall[],
): LeaseRecall[] {
  const { leaseRecalls } = notes.changes;
  return recalls.filter((each) => {
    const lease = leaseOf(state, each);
    if (isAnswered(state, each) || isRecalled(lease, each)) return true;
    if (leaseRecalls.length >= maxRecallsPerEntry) return false;
    putLeaseRow(state, each, { ...lease!, recall: each.keepsShared ? "downgrade" : "release" });
    leaseRecalls.push(each);
    return true;
  });
}

function isRecalled(lease: DirectoryLease | undefined, { keepsShared }: LeaseRecall): boolean {
  return lease?.recall === "release" || (keepsShared && lease?.recall === "downgrade");
}

/**
 * Grants a client an exclusive lease on the directory that it has just created, if it asked for
 * one.
 */
export function leaseCreated(context: Context, command: Command, result: CommandResult): void {
  if (command.kind !== "create" || command.leaseDirectory !== true || !result.ok) return;
  acquireDirectories(context, { inodes: [result.status!.inode], mode: "exclusive" });
}

/**
 * Recalls all leases in a renamed subtree if its new parent has a different UFS sync interval,
 * because the leases were granted with the old interval. This includes the renaming client's own
 * leases. The rename does not wait for their release.
 */
export function recallMoved(context: Context, command: Command, result: CommandResult): void {
  if (command.kind !== "rename" || !affectsCreates(command, result)) return;
  const { state } = context;
  const { sourceParent, sourceName, targetParent, targetName } = command;
  // Use Infinity as a placeholder for the default interval. The real default is in each master's
  // configuration, on which the replicated state machine must not depend.
  const intervalOf = (id: InodeId) => syncIntervalOf(state, id, Infinity).intervalMs;
  if (intervalOf(sourceParent) === intervalOf(targetParent)) return;
  const claims = [edgeOf(state, sourceParent, sourceName), edgeOf(state, targetParent, targetName)]
    .filter((edge) => edge !== undefined)
    .map(({ child }) => ({ directory: child, isTree: true, against: "all" }) as const);
  recordRecalls(context, recallsFor(state, claims, undefined));
}

/**
 * Recalls the requesting client's own leases in a mount for which `immutable` is given, because it
 * decides what they cover and for how long. The command does not wait for their release.
 */
export function recallRedeclared(context: Context, command: Command, result: CommandResult): void {
  if (command.kind !== "updateMount" || command.immutable === undefined || !result.ok) return;
  const claim = { directory: result.status!.inode, isTree: true, against: "all" } as const;
  const recalls = recallsFor(context.state, [claim], undefined);
  recordRecalls(
    context,
    recalls.filter(({ session }) => session === context.session),
  );
}

/**
 * Returns whether a command may have changed the result of `allowsLocalCreates` for some directory,
 * that is, whether a lease holder can create files there without first asking the masters.
 */
export function affectsCreates(command: Command, result: CommandResult): boolean {
  if (!result.ok) return false;
  if (command.kind === "setXattr") return command.name === defaultAclName;
  if (command.kind !== "rename")
    return command.kind === "setPathPolicy" || command.kind === "updateMount";
  const movesDirectory = command.exchange === true || result.status?.kind === "directory";
  return movesDirectory && command.sourceParent !== command.targetParent;
}

/**
 * Asks the requesting client to downgrade its exclusive leases to shared in directories where it
 * may no longer create files without first asking the masters.
 */
export function reviewOwnLeases(context: Context): void {
  const { state, session } = context;
  const unfit = leasesHeldBy(state, session, "exclusive").filter(
    ({ directory }) => !allowsLocalCreates(state, directory),
  );
  recordRecalls(
    context,
    unfit.map((lease) => recallOf(lease, true)),
  );
}
