/**
 * Tells clients which directory leases they hold. Responses are built from the current state, so a
 * retried request never reports a lease that has ended since the first attempt.
 */
import { undefinedOn, WeirError } from "../../lib/errors.ts";
import type { InodeId, Position, SessionId } from "../../lib/ids.ts";
import type { CommandResult } from "../../rpc/protocol/command-result.ts";
import { ownRequest, type Request } from "../../rpc/protocol/commands.ts";
import {
  type LeaseGrant,
  type LeaseMode,
  maxExpiringLookups,
  maxLeasesPerSession,
} from "../../rpc/protocol/directory-leases.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { Actor, FileStatus } from "../../rpc/protocol/namespace.ts";
import type { CallContext } from "../../rpc/tcp/calls.ts";
import { ordinaryUserOf } from "../../security/principal.ts";
import { isKnownOwner } from "./access/session-owners.ts";
import type { Inode } from "../state/core/model.ts";
import { inodeOf, inodeStatus, mountOf } from "../state/core/queries.ts";
import { grantableMode, leasesLeft } from "../state/directory-leases/eligibility.ts";
import {
  type DirectoryLease,
  leaseOf,
  leasesHeldBy,
  openRecalls,
  recallOf,
  userRecallOf,
} from "../state/directory-leases/table.ts";
import { wideParentOf } from "../state/directory-leases/wide-leases.ts";
import { freshSinceMs, syncIntervalOf } from "../state/mounts/sync-interval.ts";
import { comparedAtMs, listedAtMs } from "../ufs-sync/freshness.ts";
import { deferralTermsOf } from "./deferral-terms.ts";
import {
  confirmedLeader,
  freshnessOf,
  type MasterParts,
  type MasterServer,
  nowMsOf,
  refreshAhead,
} from "./context.ts";
import { existsInUfs } from "../state/core/file-states.ts";

export function serveDirectoryLeases(server: MasterServer, parts: MasterParts): void {
  const { metastore } = parts;
  server.handle(masterApi.directoryLeases, async ({ session, expiring }, call) => {
    // Only the leader may respond. A follower's cluster time lags, so it would let the client cache
    // listings for too long.
    await confirmedLeader(parts, call.signal);
    const held = isKnownOwner(parts, call.principal, session)
      ? leasesHeldBy(metastore, session)
      : [];
    noteExpiring(parts, held, expiring ?? []);
    const leases = held.flatMap((lease) => grantOf(parts, lease) ?? []);
    const removed = held.filter(({ directory }) => inodeOf(metastore, directory) === undefined);
    const recalls = [...openRecalls(held), ...removed.map((lease) => recallOf(lease, false))];
    const ofUser = held.length === 0 ? undefined : userRecallOf(metastore, session);
    if (ofUser !== undefined) recalls.push(ofUser);
    return { appliedIndex: metastore.appliedIndex, leases, recalls };
  });

  server.handle(masterApi.leaseDirectory, async (request, call) => {
    await confirmedLeader(parts, call.signal);
    // Under auditing, a lease without a listing serves only lookups of directories and links.
    if (request.isWide === true && !mayCoverLookups(parts, request.directory))
      return { lease: undefined };
    const id = await acquireLease(parts, { ...request, lease: "shared" }, call);
    return { lease: listedLease(parts, request, id)?.lease };
  });
}

function mayCoverLookups(parts: MasterParts, directory: InodeId): boolean {
  const { intervalMs } = syncIntervalOf(
    parts.metastore,
    directory,
    parts.config.master.syncIntervalMs,
  );
  return intervalMs !== 0 && !isAudited(parts);
}

/** Counts a client's uses of metadata that expires soon, as far as its leases cover that. */
function noteExpiring(
  parts: MasterParts,
  held: readonly DirectoryLease[],
  expiring: readonly InodeId[],
): void {
  const { metastore } = parts;
  const used = new Set(expiring);
  for (const { directory } of held) {
    const inode = used.has(directory) ? inodeOf(metastore, directory) : undefined;
    if (inode !== undefined) refreshAhead(parts, inode);
  }
  const leases = new Map(held.map((lease) => [lease.directory, lease]));
  for (const id of expiring.slice(0, maxExpiringLookups)) {
    const link = leases.has(id) ? undefined : inodeOf(metastore, id)?.link;
    const parent = link && inodeOf(metastore, link.parent);
    if (parent === undefined) continue;
    const above = wideParentOf(metastore, parent);
    if (leases.has(parent.id) || (above !== undefined && leases.get(above)?.isWide === true))
      refreshAhead(parts, parent, link!.name);
  }
}

/**
 * Returns whether file operations are audited. If so, no listings are leased, because they
 * let clients open files without contacting a master, which would bypass the audit log.
 */
export function isAudited({ config }: MasterParts): boolean {
  return config.security.audit.fileOperations;
}

/** Removes any directory lease acquisitions from a request if auditing has disabled leases. */
export function withPermittedLeases(parts: MasterParts, request: Request): Request {
  if (!isAudited(parts)) return request;
  const commands = request.commands.map((command) => {
    if (command.kind === "acquireDirectories") return { ...command, inodes: [] };
    return command.kind === "create" ? { ...command, leaseDirectory: undefined } : command;
  });
  return { ...request, commands };
}

/**
 * Rejects a request that acquires or releases too many directory leases.
 * @throws WeirError `InvalidArgument`
 */
export function checkLeaseCount({ commands }: Request): void {
  let count = 0;
  for (const command of commands) {
    if (command.kind === "acquireDirectories") count += command.inodes.length;
    else if (command.kind === "releaseDirectories") count += command.leases.length;
  }
  if (count <= maxLeasesPerSession) return;
  throw new WeirError(
    "InvalidArgument",
    `Cannot change ${count} directory leases in one request: expected at most ${maxLeasesPerSession}`,
  );
}

/**
 * Returns the directory leases granted to the request that was applied at log position `position`.
 */
export function grantsOfRequest(
  parts: MasterParts,
  { session, commands }: Request,
  position: Position,
  results: readonly CommandResult[],
): LeaseGrant[] | undefined {
  const directories: InodeId[] = [];
  for (const [i, command] of commands.entries()) {
    const result = results[i];
    if (result?.ok !== true) continue;
    if (command.kind === "acquireDirectories") directories.push(...command.inodes);
    else if (command.kind === "create" && command.leaseDirectory === true && result.status) {
      directories.push(result.status.inode);
    }
  }
  if (directories.length === 0) return undefined;
  return [...new Set(directories)].flatMap((directory) => {
    const lease = leaseOf(parts.metastore, { directory, session });
    // Report only a lease that this request created; its id is the command's log position. An older
    // lease is unsafe to report because the client may be releasing it. A newer lease is unsafe
    // because the directory may have changed before it was granted.
    if (lease === undefined || lease.id < position || lease.id >= position + commands.length)
      return [];
    return grantOf(parts, lease) ?? [];
  });
}

interface Listing {
  readonly directory: InodeId;
  readonly caller: Actor;
  readonly holder?: SessionId | undefined;
  readonly lease?: LeaseMode | undefined;
  readonly renews?: Position | undefined;
  readonly isWide?: boolean | undefined;
}

/**
 * Tries to acquire the directory lease that a list request asks for. Returns the id that the lease
 * would have; `listedLease` later checks whether it was actually granted.
 */
export async function acquireForListing(
  parts: MasterParts,
  listing: Listing,
  call: Pick<CallContext, "principal" | "signal">,
): Promise<Position | undefined> {
  if (listing.lease === undefined || isAudited(parts)) return undefined;
  const isCacheable = (inode: Inode) => inode.loaded && lifetimesOf(parts, inode).freshForMs !== 0;
  return acquireLease(parts, listing, call, isCacheable);
}

async function acquireLease(
  parts: MasterParts,
  { directory, caller, holder: session, lease, renews, isWide }: Listing,
  { principal, signal }: Pick<CallContext, "principal" | "signal">,
  isCacheable: (directory: Inode) => boolean = () => true,
): Promise<Position | undefined> {
  const { metastore, proposer } = parts;
  if (lease === undefined || session === undefined || !isKnownOwner(parts, principal, session))
    return undefined;
  const mode = principal.role === "read-only" ? "shared" : lease;
  const isUntrusted = ordinaryUserOf(principal) !== undefined;
  const applicant = { session, caller, isUntrusted, clusterTimeMs: nowMsOf(parts) };
  // Avoid a Raft proposal if the lease would be refused, or if the listing could not be cached.
  const isPossible =
    grantableMode(metastore, applicant, directory, mode, isWide) !== undefined &&
    isCacheable(inodeOf(metastore, directory)!);
  const held = leaseOf(metastore, { directory, session });
  // Without `renews`, the client may be releasing this lease, and needs one with a higher id.
  const isRenewal = held !== undefined && held.id === renews;
  if (isPossible && isRenewal && (held.isExclusive || mode === "shared")) return held.id;
  // A follower only renews leases.
  if (parts.leading() === undefined) throw parts.leadership.error();
  if (!isPossible) return undefined;
  if (held === undefined && leasesLeft(metastore, applicant) <= 0) return undefined;
  const request = ownRequest([{ kind: "grantDirectory", session, directory, mode, isWide }]);
  const outcome = await proposer
    .submit({ ...request, caller, isUntrusted }, signal)
    .catch(undefinedOn("Busy", "DiskFull"));
  return outcome?.position;
}

/**
 * Returns the lease and directory status to add to a listing response, if lease `id` is still held.
 */
export function listedLease(
  parts: MasterParts,
  { directory, holder }: Listing,
  id: Position | undefined,
): { lease: LeaseGrant; status: FileStatus | undefined } | undefined {
  if (id === undefined) return undefined;
  const held = leaseOf(parts.metastore, { directory, session: holder! });
  const lease = held?.id === id ? grantOf(parts, held) : undefined;
  return lease && { lease, status: inodeStatus(parts.metastore, directory) };
}

function grantOf(
  parts: MasterParts,
  { directory, session, id, isExclusive, isWide, recall }: DirectoryLease,
): LeaseGrant | undefined {
  const inode = inodeOf(parts.metastore, directory);
  if (recall !== undefined || inode === undefined) return undefined;
  if (id <= (userRecallOf(parts.metastore, session)?.id ?? 0)) return undefined;
  const mode = isExclusive ? "exclusive" : "shared";
  const terms = isExclusive ? deferralTermsOf(parts, inode) : undefined;
  return {
    directory,
    id,
    mode,
    terms,
    isWide,
    isReadOnly: mountOf(parts.metastore, inode.mountId)?.readOnly === true || undefined,
    index: parts.metastore.appliedIndex,
    ...lifetimesOf(parts, inode),
  };
}

/** With `name`, `freshForMs` applies to that entry alone. */
export function lifetimesOf(
  parts: MasterParts,
  directory: Inode,
  name?: string,
): Pick<LeaseGrant, "freshForMs" | "createsForMs"> {
  const { metastore, config } = parts;
  const nowMs = nowMsOf(parts);
  const { intervalMs } = syncIntervalOf(metastore, directory.id, config.master.syncIntervalMs);
  const sinceMs = freshSinceMs(metastore, directory, config.master.syncIntervalMs, nowMs);
  const leftAfter = (atMs: number | undefined) => {
    if (atMs === undefined || atMs < sinceMs) return 0;
    if (intervalMs < 0) return undefined;
    return nowMs === Infinity ? 0 : Math.floor(intervalMs - Math.max(0, nowMs - atMs));
  };
  const { createdAtMs } = directory;
  const freshness = freshnessOf(parts);
  const syncedAtMs =
    name === undefined
      ? (listedAtMs(directory, freshness) ?? createdAtMs ?? -1)
      : comparedAtMs(directory, name, freshness);
  const isInUfs = existsInUfs(directory);
  return {
    freshForMs: leftAfter(isInUfs ? syncedAtMs : nowMs),
    createsForMs: leftAfter(createdAtMs),
  };
}
