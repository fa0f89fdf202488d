/**
 * The sync interval is the maximum age of cached UFS metadata: -1 never refreshes and 0 always
 * does. The nearest directory policy or mount option applies, and otherwise the cluster default. A
 * data set is never refreshed, whatever those say.
 *
 * Invariant: the marker `syncIntervalsKey` exists once any interval has been set or cached metadata
 * has been expired. While the marker is absent, lookups can use the default and skip the ancestor
 * directories.
 */
import { parseIntervalMs } from "../../../lib/units.ts";
import type { InodeId } from "../../../lib/ids.ts";
import { syncIntervalOption } from "../../../rpc/protocol/types/mounts.ts";
import type { PointReader } from "../../metastore/types.ts";
import { type Context, patchMount, refuse, type TransactionalState } from "../context/context.ts";
import { clockStopsKey, syncIntervalsKey } from "../core/keys.ts";
import type { CommandOf } from "../../../rpc/protocol/commands.ts";
import { clockStops, type Inode, type Mount, presence, type StateClock } from "../core/model.ts";
import { ownPolicy } from "../core/path-policies.ts";
import {
  ancestorsOf,
  clusterOf,
  inodeOf,
  isDataSetRoot,
  mountOf,
  mountsOf,
} from "../core/queries.ts";

/** Between two entries, wall time may gain this much on cluster time without counting as a stop. */
const toleratedMs = 1000;

/** Returns the interval from a mount's options, or undefined if it is missing or invalid. */
export function syncIntervalOfMount(mount: Pick<Mount, "options">): number | undefined {
  const text = mount.options[syncIntervalOption];
  return text === undefined ? undefined : parseIntervalMs(text);
}

/** An interval and the directory that sets it. `from` is undefined for the cluster default. */
export interface SyncInterval {
  readonly intervalMs: number;
  readonly from: InodeId | undefined;
}

/** Returns a directory's effective interval. `clusterMs` is the default. */
export function syncIntervalOf(
  reader: PointReader,
  directory: InodeId,
  clusterMs: number,
): SyncInterval {
  const own = inodeOf(reader, directory);
  if (own && isDataSetRoot(reader, own)) return { intervalMs: -1, from: directory };
  if (reader.get(syncIntervalsKey) === undefined) return { intervalMs: clusterMs, from: undefined };
  for (const id of ancestorsOf(reader, directory)) {
    const inode = inodeOf(reader, id);
    const configured = inode === undefined ? undefined : ownPolicy(reader, inode)?.syncIntervalMs;
    if (configured !== undefined) return { intervalMs: configured, from: id };
    if (inode?.mountPoint !== true) continue;
    const mount = mountOf(reader, inode.mountId);
    const intervalMs = mount === undefined ? undefined : syncIntervalOfMount(mount);
    if (intervalMs !== undefined) return { intervalMs, from: id };
  }
  return { intervalMs: clusterMs, from: undefined };
}

/**
 * If the mount's options set a sync interval, records that the cluster default no longer applies
 * everywhere.
 */
export function noteSyncOption(context: Context, mount: Pick<Mount, "options">): void {
  if (syncIntervalOfMount(mount) !== undefined) noteIntervals(context);
}

/**
 * Records that some directory or mount overrides the default sync interval, so that lookups start
 * checking for overrides.
 */
export function noteIntervals(context: Context): void {
  if (context.state.get(syncIntervalsKey) === undefined) {
    context.state.put(syncIntervalsKey, presence);
  }
}

/**
 * Returns the cutoff time for a directory's cached UFS listing: a listing from before that time is
 * stale. Returns `-Infinity` if listings never expire.
 */
export function freshSinceMs(
  reader: PointReader,
  directory: Inode,
  clusterIntervalMs: number,
  nowMs: number,
): number {
  if (isDataSetRoot(reader, directory)) return -Infinity;
  const { intervalMs } = syncIntervalOf(reader, directory.id, clusterIntervalMs);
  const expiredAtMs = mountOf(reader, directory.mountId)?.expiredAtMs ?? -Infinity;
  const dueMs = intervalMs < 0 ? -Infinity : nowMs - intervalMs;
  const stops = reader.read(clockStops, clockStopsKey);
  const dueBeforeStopMs = stops && Math.min(dueMs + stops.missedMs, stops.resumedAtMs + 1);
  return Math.max(dueMs, dueBeforeStopMs ?? dueMs, expiredAtMs + 1);
}

/**
 * Records the wall time that cluster time has missed between two log entries. A cluster is stopped for the
 * night, and a file changes in the UFS. In the morning, last evening's listing is only seconds old in
 * cluster time, and must count as expired nonetheless.
 */
export function noteClockStop(
  state: TransactionalState,
  before: StateClock,
  after: StateClock,
): void {
  const offsetMsOf = ({ wallTime, clusterTimeMs }: StateClock) =>
    wallTime.sec * 1000 + Math.floor(wallTime.nsec / 1e6) - clusterTimeMs;
  const stopMs = offsetMsOf(after) - offsetMsOf(before);
  if (stopMs <= toleratedMs || (clusterOf(state)?.version ?? 0) < 18) return;
  const earlierMs = state.read(clockStops, clockStopsKey)?.missedMs ?? 0;
  const missedMs = Math.min(earlierMs + stopMs, Number.MAX_SAFE_INTEGER);
  state.write(clockStops, clockStopsKey, { resumedAtMs: after.clusterTimeMs, missedMs });
}

/** Forces every directory to be listed again on its next access. */
export function expireUfsMetadata(context: Context): void {
  for (const { id } of mountsOf(context.state)) {
    patchMount(context, id, { expiredAtMs: context.clusterTimeMs });
  }
  noteIntervals(context);
}

/** Like `expireUfsMetadata`, for one mount. */
export function expireMount(context: Context, { mount }: CommandOf<"expireMount">): void {
  if (mountOf(context.state, mount) === undefined) refuse("NotFound", "it is not mounted");
  patchMount(context, mount, { expiredAtMs: context.clusterTimeMs });
  noteIntervals(context);
}
