/** The master components that RPC handlers use, and the barriers for consistent reads. */
import type { Clock } from "../../lib/clock.ts";
import type { Config } from "../../lib/config/config.ts";
import type { Logger } from "../../lib/logger.ts";
import type { RaftNode } from "../../raft/host/node.ts";
import { WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import { noteServerWait } from "../../lib/waits.ts";
import { syncIntervalsKey } from "../state/core/keys.ts";
import { clusterOf, edgeOf, inodeOf } from "../state/core/queries.ts";
import { freshSinceMs, syncIntervalOf } from "../state/mounts/sync-interval.ts";
import { comparedAtMs, type Freshness, isFreshSince, listedAtMs } from "../ufs-sync/freshness.ts";
import type { Metastore } from "../metastore/types.ts";
import type { ChangeFeed } from "../reads/change-feed.ts";
import type { LeaderServices } from "../leader/leader-services.ts";
import type { Leadership } from "../runtime/leadership.ts";
import type { Locations } from "../workers/locations.ts";
import type { MachineHost } from "../runtime/machine-host.ts";
import type { PauseMonitor } from "../runtime/pause-monitor.ts";
import type { MasterChecks } from "../problems/master-checks.ts";
import type { Relay } from "../runtime/relay.ts";
import type { Proposer } from "../runtime/proposer.ts";
import type { WorkerRegistry } from "../workers/registry.ts";
import type { Actor } from "../../rpc/protocol/namespace.ts";
import type { Method, StreamMethod } from "../../rpc/tcp/method.ts";
import type { CallContext } from "../../rpc/tcp/calls.ts";
import { abortable } from "../runtime/signals.ts";
import type { Inode } from "../state/core/model.ts";
import type { TokenKeys } from "../auth/token-keys.ts";
import type { BlockTokens } from "../../security/block-tokens.ts";
import type { LayoutBuilder } from "../reads/layouts.ts";
import type { FreshnessCopy } from "../ufs-sync/freshness-copy.ts";
import type { Keyring } from "../../security/keyring.ts";
import type { HistoryGuard } from "../runtime/history-guard.ts";
import { existsInUfs } from "../state/core/file-states.ts";

/** A request whose claimed caller has been replaced with the effective one (auth/gate.ts). */
export type Authorized<Q> = "caller" extends keyof Q
  ? Omit<Q, "caller"> & { readonly caller: Actor }
  : Q;

/** An RPC server that passes each request through `authorize`. */
export interface MasterServer {
  handle<Q, S extends object>(
    method: Method<Q, S>,
    handler: (request: Authorized<Q>, call: CallContext) => S | Promise<S>,
  ): void;
  handleStream<Q, I>(
    method: StreamMethod<Q, I>,
    handler: (request: Authorized<Q>, call: CallContext) => AsyncIterable<I>,
  ): void;
}

export type Consistency = "linearizable" | "stale";

/** How long a read waits for a follower to catch up before it is redirected to the leader. */
const maxLagMs = 1000;
/** Directories in use are refreshed once this share of their sync interval has passed. */
export const refreshAheadShare = 2 / 3;

export interface MasterParts {
  /** This master's name in the configuration. */
  readonly name: string;
  /** The software version. */
  readonly version: string;
  readonly config: Config;
  readonly metastore: Metastore;
  readonly machine: MachineHost;
  readonly raft: RaftNode;
  readonly leadership: Leadership;
  readonly proposer: Proposer;
  readonly feed: ChangeFeed;
  readonly locations: Locations;
  readonly registry: WorkerRegistry;
  readonly masterChecks: MasterChecks;
  readonly historyGuard: HistoryGuard;
  readonly relay: Relay;
  readonly pauses: PauseMonitor;
  /** The secrets shared by masters and workers, if configured. */
  readonly keyring: Keyring | undefined;
  /** Keys for authentication tokens. Undefined if no cluster secret is configured. */
  readonly tokenKeys: TokenKeys | undefined;
  /** Issues and verifies block access tokens. Undefined in an insecure cluster. */
  readonly blockTokens?: BlockTokens | undefined;
  readonly clock: Clock;
  /** Tries to renew a token from single sign-on, and waits briefly for that. Never rejects. */
  readonly renewToken: (token: string) => Promise<void>;
  readonly logger: Logger;
  /**
   * Returns the leader-only services once this master is ready to act as leader.
   * @throws WeirError `NotLeader`, or the reason of `signal`
   */
  leader(signal: AbortSignal): Promise<LeaderServices>;
  /** Returns the leader-only services if this master is the active leader right now. */
  leading(): LeaderServices | undefined;
  /** What this master uses for reads in place of the leader-only services. */
  readonly follower: {
    readonly freshness: FreshnessCopy;
    layouts(): Promise<LayoutBuilder>;
  };
}

/**
 * Waits until the state reflects every write acknowledged before the call (Raft ReadIndex). Works
 * on followers too. Stale reads do not wait.
 * @throws WeirError `NotLeader` if no leader confirms the index, or the reason of `signal`
 */
export async function readBarrier(
  parts: MasterParts,
  consistency: Consistency,
  call: { readonly signal: AbortSignal },
): Promise<void> {
  if (consistency === "stale") return;
  const { signal } = call;
  const { leadership, raft } = parts;
  if (leadership.status?.role === "leader") await leadership.whenLeading(signal);
  const confirmed = raft.readIndex().catch(() => Promise.reject(leadership.error()));
  await catchUp(parts, await abortable(confirmed, signal, "Cannot confirm leadership"), signal);
  requireCluster(parts);
}

/** Waits until `index` is applied. @throws WeirError `NotLeader` on a follower that lags */
async function catchUp(parts: MasterParts, index: number, signal: AbortSignal): Promise<void> {
  const { machine, leadership } = parts;
  if (machine.appliedIndex >= index) return;
  if (leadership.status?.role === "leader") return machine.waitApplied(index, signal);
  const late = new AbortController();
  const cancel = parts.clock.after(maxLagMs, () => late.abort(leadership.error()));
  const applied = machine.waitApplied(index, late.signal);
  await abortable(applied, signal, "Stopped waiting for the log to be applied");
  cancel();
}

/**
 * A cheaper equivalent of awaiting `readBarrier` and then calling `read`. The wait for Raft's
 * ReadIndex cannot be aborted, which is safe because it ends at the latest when the leader changes.
 */
export function withReadBarrier<T>(
  parts: MasterParts,
  consistency: Consistency,
  call: CallContext,
  read: () => T | Promise<T>,
): T | Promise<T> {
  if (consistency === "stale") return read();
  const { leadership, raft, machine } = parts;
  if (leadership.leaderTerm === undefined && leadership.status?.role === "leader") {
    return readBarrier(parts, consistency, call).then(read);
  }
  return raft.readIndex().then(
    (index) => {
      if (machine.appliedIndex < index) {
        return catchUp(parts, index, call.signal).then(() => {
          requireCluster(parts);
          return read();
        });
      }
      requireCluster(parts);
      return read();
    },
    () => Promise.reject(leadership.error()),
  );
}

/**
 * Like a linearizable `withReadBarrier`, for a read on the leader that will probably commit an entry.
 * Leadership is confirmed after the read. An entry that was appended and committed meanwhile does
 * that without a round of its own.
 */
export async function withLateBarrier<T>(
  parts: MasterParts,
  call: CallContext,
  read: () => T | Promise<T>,
): Promise<T> {
  const { leadership, raft, machine } = parts;
  const { term, commitIndex, lastIndex } = raft.status;
  if (leadership.leaderTerm?.term !== term)
    return withReadBarrier(parts, "linearizable", call, read);
  const confirm = async () => {
    if (raft.status.commitIndex <= lastIndex)
      await raft.readIndex().catch(() => Promise.reject(leadership.error()));
    if (raft.status.term !== term) throw leadership.error();
  };
  if (machine.appliedIndex < commitIndex) await machine.waitApplied(commitIndex, call.signal);
  try {
    return await read();
  } finally {
    // An error such as `NotFound` is a result too.
    await confirm();
  }
}

/** Returns the leader-only services after a linearizable read barrier. */
export async function confirmedLeader(
  parts: MasterParts,
  signal: AbortSignal,
): Promise<LeaderServices> {
  await readBarrier(parts, "linearizable", { signal });
  return parts.leader(signal);
}

/** Throws `NotLeader` until a leader has initialized the cluster state. */
function requireCluster({ leadership, metastore }: MasterParts): void {
  if (leadership.leaderTerm === undefined && clusterOf(metastore) === undefined)
    throw leadership.error();
}

/** Returns true if periodic UFS sync is disabled for the whole namespace. */
export function isNeverSynced({ metastore, config }: MasterParts): boolean {
  return config.master.syncIntervalMs < 0 && metastore.get(syncIntervalsKey) === undefined;
}

/**
 * Syncs a directory, or one entry, with the UFS if its sync interval has elapsed. Only the leader
 * can sync, so followers throw `NotLeader` if it has not done so. Also throws the UFS's error.
 */
export async function revalidate(
  parts: MasterParts,
  directory: InodeId,
  name: string | undefined,
  signal: AbortSignal,
): Promise<void> {
  if (parts.leading() === undefined && (await isFreshAtLeader(parts, directory, name))) return;
  const { observer } = await parts.leader(signal);
  const sinceMs = syncNeededSinceMs(parts, directory, name);
  if (sinceMs === undefined) return;
  const maxAgeMs = parts.leadership.clusterTimeMs() - sinceMs;
  await waitForUfs(parts, signal, observer.revalidate(directory, { name, maxAgeMs }, signal));
}

/**
 * Awaits metadata from a UFS, and records the time for the client's profile. Workers fetch it, so the
 * time in which none could is not the UFS's.
 */
export function waitForUfs<T>(
  parts: MasterParts,
  request: AbortSignal,
  work: Promise<T>,
): Promise<T> {
  const stalls = parts.leading()?.dispatcher.stalls;
  const [startMs, beforeMs] = [performance.now(), stalls?.totalMs ?? 0];
  return work.finally(() => {
    const ms = performance.now() - startMs;
    const workerMs = Math.min(ms, (stalls?.totalMs ?? 0) - beforeMs);
    noteServerWait(request, "worker", workerMs);
    noteServerWait(request, "ufs", ms - workerMs);
  });
}

/** Returns true if a directory, or its entry `name`, needs no UFS sync, which is the common case. */
export function isFresh(parts: MasterParts, directory: InodeId, name?: string): boolean {
  return syncNeededSinceMs(parts, directory, name) === undefined;
}

/** Like `isFresh`, but a follower asks the leader before it returns false. */
export async function isFreshAtLeader(
  parts: MasterParts,
  directory: InodeId,
  name?: string,
): Promise<boolean> {
  if (isFresh(parts, directory, name)) return true;
  // Only the leader can answer for a name that is not loaded, however fresh its absence is.
  const isPartial = inodeOf(parts.metastore, directory)?.loaded === false;
  if (isPartial && name !== undefined && !edgeOf(parts.metastore, directory, name)) return false;
  if (parts.leading() === undefined) await parts.follower.freshness.fetch(directory, name);
  return isFresh(parts, directory, name);
}

/** Returns when cached metadata was compared with the UFS, as far as this master knows. */
export function freshnessOf(parts: MasterParts): Freshness | undefined {
  const leader = parts.leading();
  return leader === undefined ? parts.follower.freshness.freshness : leader.observer.freshness;
}

/**
 * Returns the leader's layouts, which know more about caches, or else the follower's.
 * @throws WeirError `NotLeader` for a stale read on a follower. Layouts come with block tokens, and
 *   a follower that is cut off would issue them by rights that have been revoked since.
 */
export async function layoutsOf(
  parts: MasterParts,
  consistency: Consistency,
  signal: AbortSignal,
): Promise<LayoutBuilder> {
  if (parts.leading() === undefined && consistency !== "stale") return parts.follower.layouts();
  return (await parts.leader(signal)).layouts;
}

function syncNeededSinceMs(
  parts: MasterParts,
  directory: InodeId,
  name: string | undefined,
): number | undefined {
  const inode = inodeOf(parts.metastore, directory);
  if (inode?.kind !== "directory" || name === "." || name === "..") return undefined;
  const sinceMs = freshSinceOf(parts, inode);
  if (name !== undefined) parts.leading()?.observer.freshness.noteUse(directory, name);
  if (!isFreshSince(inode, { name, sinceMs }, freshnessOf(parts))) return sinceMs;
  if (name !== undefined || inode.loaded) refreshAhead(parts, inode, name);
  return undefined;
}

/** Notes that a directory or its entry is in use, so that the leader may list it before it expires. */
export function refreshAhead(parts: MasterParts, directory: Inode, name?: string): void {
  const { metastore, config } = parts;
  if (!existsInUfs(directory)) return;
  const { intervalMs } = syncIntervalOf(metastore, directory.id, config.master.syncIntervalMs);
  if (intervalMs <= 0) return;
  const sinceMs = nowMsOf(parts) - refreshAheadShare * intervalMs;
  const freshness = freshnessOf(parts);
  if ((listedAtMs(directory, freshness) ?? directory.createdAtMs ?? -1) >= sinceMs) return;
  if (name !== undefined && comparedAtMs(directory, name, freshness) >= sinceMs) return;
  const leader = parts.leading();
  if (leader === undefined) parts.follower.freshness.fetchSoon(directory.id, name);
  else leader.observer.refreshAhead(directory, { name, sinceMs });
}

/** Returns `freshSinceMs` as of now. */
export function freshSinceOf(parts: MasterParts, directory: Inode): number {
  const { metastore, config } = parts;
  return freshSinceMs(metastore, directory, config.master.syncIntervalMs, nowMsOf(parts));
}

/** Returns cluster time. A follower returns an upper bound, which may be infinite. */
export function nowMsOf({ leadership, follower }: MasterParts): number {
  if (leadership.leaderTerm !== undefined) return leadership.clusterTimeMs();
  return Math.max(leadership.clusterTimeMs(), follower.freshness.clusterTimeMs());
}

export function noInode(inode: InodeId): WeirError {
  return new WeirError("NotFound", `Cannot find inode ${inode}: it does not exist`);
}

/** Returns an inode. @throws WeirError `NotFound` */
export function existingInode(metastore: Metastore, id: InodeId): Inode {
  const inode = inodeOf(metastore, id);
  if (inode === undefined) throw noInode(id);
  return inode;
}
