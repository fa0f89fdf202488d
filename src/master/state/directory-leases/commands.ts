/**
 * Commands that grant, recall and end directory leases. A recall asks a client to release a lease.
 *
 * Invariant: a lease ends only if the client releases it, has exited, or has not responded to a
 * recall in time. A client whose session has ended may still be running, so its leases are recalled
 * rather than dropped.
 */
import type { InodeId, SessionId } from "../../../lib/ids.ts";
import type { CommandOf, ResultOf, StatusResult } from "../../../rpc/protocol/commands.ts";
import {
  type LeaseRecall,
  type LeaseRelease,
  maxLeaseBatch,
} from "../../../rpc/protocol/directory-leases.ts";
import { type Context, requireAtMost } from "../context/context.ts";
import type { Inode } from "../core/model.ts";
import { edgeOf } from "../core/queries.ts";
import { syncIntervalOf } from "../mounts/sync-interval.ts";
import { markContended } from "./bans.ts";
import {
  type Claim,
  coveringDirectory,
  maxRecallsPerEntry,
  readClaims,
  recallsFor,
} from "./claims.ts";
import { allowsLocalCreates, grantableMode, leasesLeft, ordinaryUidOf } from "./eligibility.ts";
import {
  type DirectoryLease,
  hasRecallBacklog,
  isAnswered,
  isFullyRecalled,
  leaseOf,
  leasesHeldBy,
  putLease,
  recallOf,
  unrecalledLeasesOf,
} from "./table.ts";
import { endUserRecall } from "./user-recalls.ts";
import type { PointReader } from "../../metastore/types.ts";
import { conditionalWritesOf } from "../writeback/reserved-entries.ts";

export function acquireDirectories(
  context: Context,
  { inodes, mode }: Omit<CommandOf<"acquireDirectories">, "kind">,
  wantsWide = false,
): void {
  requireAtMost(inodes.length, maxLeaseBatch, "directories");
  const { state, session, position: id, isUntrusted = false } = context;
  let left = leasesLeft(state, context);
  for (const directory of new Set(inodes)) {
    const possible = grantableMode(state, context, directory, mode, wantsWide);
    if (possible === undefined) continue;
    const held = leaseOf(state, { directory, session });
    if (held === undefined && left-- <= 0) continue;
    const isExclusive = possible === "exclusive";
    // The holder keeps its cache when it acquires a lease again, so the lease must not shrink.
    const isWide = wantsWide || held?.isWide;
    const lease = { directory, session, id, isExclusive, isUntrusted, isWide, recall: undefined };
    putLease(state, lease, lease, ordinaryUidOf(context));
  }
}

export function grantDirectory(
  context: Context,
  { session, directory, mode, isWide }: CommandOf<"grantDirectory">,
): void {
  acquireDirectories({ ...context, session }, { inodes: [directory], mode }, isWide);
}

export function releaseDirectories(
  context: Context,
  { leases }: CommandOf<"releaseDirectories">,
): void {
  requireAtMost(leases.length, maxLeaseBatch, "leases");
  release(context, context.session, leases);
}

export function revokeDirectories(
  context: Context,
  { recalls }: CommandOf<"revokeDirectories">,
): void {
  requireAtMost(recalls.length, maxLeaseBatch, "recalls");
  for (const recall of recalls) endUserRecall(context.state, recall);
  const open = recalls.filter(
    (each) => each.user === undefined && isRecalled(leaseOf(context.state, each), each),
  );
  for (const session of new Set(open.map((each) => each.session))) {
    release(
      context,
      session,
      open.filter((each) => each.session === session),
      { isForced: true },
    );
  }
}

export function endDirectoryLeases(
  { state }: Context,
  { session }: { readonly session: SessionId },
): void {
  for (const lease of leasesHeldBy(state, session)) putLease(state, lease, undefined);
}

function release(
  { state, clusterVersion }: Context,
  session: SessionId,
  releases: readonly LeaseRelease[],
  { isForced = false } = {},
): void {
  for (const { directory, id, keepsShared } of releases) {
    const lease = leaseOf(state, { directory, session });
    if (lease === undefined || lease.id > id) continue;
    const recall = lease.recall === "release" ? "release" : undefined;
    const wasExclusive = lease.isExclusive || lease.mayHaveChanges;
    const mayHaveChanges = (isForced && wasExclusive && clusterVersion >= 18) || undefined;
    const shared = { ...lease, isExclusive: false, recall, mayHaveChanges } as const;
    putLease(state, lease, keepsShared ? shared : undefined);
  }
}

export function recallDirectories(
  context: Context,
  { recalls, isContended }: CommandOf<"recallDirectories">,
): ResultOf<"recallDirectories"> {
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
  return { count: current.length - recordRecalls(context, current).length };
}

/**
 * Recalls all leases of a session. Returns false if there were too many for this log entry, or too
 * many other recalls are open, in which case it must be called again in another entry.
 */
export function recallSession(context: Context, session: SessionId): boolean {
  const { state, notes } = context;
  if (isFullyRecalled(state, session)) return true;
  if (hasRecallBacklog(state) || notes.changes.leaseRecalls.length >= maxRecallsPerEntry)
    return false;
  const recalls = unrecalledLeasesOf(state, session).map((lease) => recallOf(lease, false));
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
    putLease(state, each, { ...lease!, recall: each.keepsShared ? "downgrade" : "release" });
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
export function leaseCreated(
  context: Context,
  command: CommandOf<"create">,
  made: StatusResult,
): void {
  if (command.leaseDirectory !== true) return;
  acquireDirectories(context, { inodes: [made.status.inode], mode: "exclusive" });
}

/** The holder of an exclusive lease could take a name that is reserved without asking. */
export function reservationClaims(
  state: PointReader,
  { inode }: CommandOf<"publish" | "putMarkerConditionally">,
): Claim[] {
  const write = conditionalWritesOf(state).find(({ file }) => file === inode);
  return write === undefined ? [] : readClaims(state, [write.parent]);
}

type Rename = CommandOf<"rename">;

/**
 * Recalls all leases in a renamed subtree if its new parent has a different UFS sync interval,
 * because the leases were granted with the old interval. This includes the renaming client's own
 * leases. The rename does not wait for their release.
 */
export function recallMoved(context: Context, command: Rename, result: StatusResult): void {
  const claims = movedClaims(context.state, command, result);
  if (claims.length > 0) recordRecalls(context, trustedFirst(context.state, claims));
}

/** Makes a rename wait after all if `recallMoved` cannot fit its recalls in one entry. */
export function overflowingClaims(state: PointReader, command: Rename, result: StatusResult) {
  const claims = movedClaims(state, command, result);
  return recallsFor(state, claims, undefined).length === maxRecallsPerEntry ? claims : [];
}

/** Lists the leases in trees. The rows that a user recall leaves must not displace the others. */
function trustedFirst(state: PointReader, trees: readonly Claim[]): LeaseRecall[] {
  const claims = (["trusted", "untrusted"] as const).flatMap((against) =>
    trees.map((tree) => ({ ...tree, against })),
  );
  return recallsFor(state, claims, undefined);
}

/** Returns claims on the subtrees that a command has moved under another sync interval. */
function movedClaims(state: PointReader, command: Rename, result: StatusResult): Claim[] {
  if (!movesDirectory(command, result)) return [];
  const { sourceParent, sourceName, targetParent, targetName } = command;
  // Use Infinity as a placeholder for the default interval. The real default is in each master's
  // configuration, on which the replicated state machine must not depend.
  const intervalOf = (id: InodeId) => syncIntervalOf(state, id, Infinity).intervalMs;
  if (intervalOf(sourceParent) === intervalOf(targetParent)) return [];
  return [edgeOf(state, sourceParent, sourceName), edgeOf(state, targetParent, targetName)]
    .filter((edge) => edge !== undefined)
    .map(({ child }) => ({ directory: child, isTree: true, against: "all" }));
}

/**
 * Recalls the requesting client's own leases in a mount for which `immutable` is given, because it
 * decides what they cover and for how long. The command does not wait for their release.
 */
export function recallRedeclared(
  context: Context,
  update: CommandOf<"updateMount">,
  { status }: StatusResult,
): void {
  if (update.immutable === undefined) return;
  const claim = { directory: status.inode, isTree: true, against: "all" } as const;
  const recalls = trustedFirst(context.state, [claim]);
  recordRecalls(
    context,
    recalls.filter(({ session }) => session === context.session),
  );
}

/**
 * Recalls the leases under which clients open a file without asking for its locations. The command does
 * not wait for their release, since the old locations only cost a download.
 */
export function recallLocations(context: Context, file: Inode): void {
  const directory = coveringDirectory(file);
  if (directory === undefined || hasRecallBacklog(context.state)) return;
  const claim = { directory, isTree: false, against: "all" } as const;
  recordRecalls(context, trustedFirst(context.state, [claim]));
}

/** Returns whether a rename may have given a directory another parent. */
export function movesDirectory(command: Rename, { status }: StatusResult): boolean {
  const isDirectory = command.exchange === true || status.kind === "directory";
  return isDirectory && command.sourceParent !== command.targetParent;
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
