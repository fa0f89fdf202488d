/**
 * How old what is known of a store may get before the store is asked again. An interval of -1 never asks again, 0 asks
 * every time. The nearest one counts: of the policy of the directory or of one above it, of the mount, of the cluster.
 *
 * Invariant: while no directory and no mount ever had an interval or expired, `syncIntervalsKey` is absent. So reads that are not
 * under any pay with one look at it.
 */
import type { InodeId } from "../../../lib/ids.ts";
import type { CommandResult } from "../../../rpc/protocol/command-result.ts";
import { syncIntervalOption } from "../../../rpc/protocol/namespace.ts";
import type { PointReader } from "../../metastore/types.ts";
import { type Context, patchMount } from "../core/context.ts";
import { syncIntervalsKey } from "../core/keys.ts";
import { type Inode, type Mount, presence } from "../core/model.ts";
import { ownPolicy } from "../policies/path-policies.ts";
import { ancestorsOf, inodeOf, mountOf, mountsOf } from "../core/queries.ts";

/** The interval among the options of a mount; undefined when there is none, or none that makes sense. */
export function syncIntervalOfMount(mount: Pick<Mount, "options">): number | undefined {
  const text = mount.options[syncIntervalOption];
  return text !== undefined && /^(-1|\d{1,12})$/.test(text) ? Number(text) : undefined;
}

/** Where an interval comes from: the directory that has it or whose mount has it; absent: the cluster's own. */
export interface SyncInterval {
  readonly intervalMs: number;
  readonly from: InodeId | undefined;
}

/** The interval of a directory. `clusterMs` is what counts where nothing else is said. */
export function syncIntervalOf(
  reader: PointReader,
  directory: InodeId,
  clusterMs: number,
): SyncInterval {
  if (reader.get(syncIntervalsKey) === undefined) return { intervalMs: clusterMs, from: undefined };
  for (const id of ancestorsOf(reader, directory)) {
    const inode = inodeOf(reader, id);
    const said = inode === undefined ? undefined : ownPolicy(reader, inode)?.syncIntervalMs;
    if (said !== undefined) return { intervalMs: said, from: id };
    if (inode?.mountPoint !== true) continue;
    const mount = mountOf(reader, inode.mountId);
    const intervalMs = mount === undefined ? undefined : syncIntervalOfMount(mount);
    if (intervalMs !== undefined) return { intervalMs, from: id };
  }
  return { intervalMs: clusterMs, from: undefined };
}

/** Notes that a mount has an interval of its own. */
export function noteSyncOption(context: Context, mount: Pick<Mount, "options">): void {
  if (syncIntervalOfMount(mount) !== undefined) noteIntervals(context);
}

/** Notes that a directory or a mount has an interval of its own. */
export function noteIntervals(context: Context): void {
  if (context.state.get(syncIntervalsKey) === undefined) {
    context.state.put(syncIntervalsKey, presence);
  }
}

/**
 * Returns the earliest cluster time at which a directory must have been listed or created to count
 * as fresh at `nowMs`; `-Infinity` if any time will do.
 */
export function freshSinceMs(
  reader: PointReader,
  directory: Inode,
  clusterIntervalMs: number,
  nowMs: number,
): number {
  const { intervalMs } = syncIntervalOf(reader, directory.id, clusterIntervalMs);
  const expiredAtMs = mountOf(reader, directory.mountId)?.expiredAtMs ?? -Infinity;
  return Math.max(intervalMs < 0 ? -Infinity : nowMs - intervalMs, expiredAtMs + 1);
}

/** Has every directory listed again at its next access. */
export function expireUfsMetadata(context: Context): CommandResult {
  for (const { id } of mountsOf(context.state)) {
    patchMount(context, id, { expiredAtMs: context.clusterTimeMs });
  }
  noteIntervals(context);
  return { ok: true };
}
