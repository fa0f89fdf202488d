/**
 * Counts retained data at each mount root and quota that was above it. It is counted apart from
 * live data, so that deleting a file makes room for another. A quota limits both, each on its own.
 *
 * Invariant: `keptUsage/<directory>` is the sum of the charges that list the directory.
 */
import type { InodeId } from "../../../lib/ids.ts";
import { type KeptUsage, keptUsage, wholeUsage } from "../../../rpc/protocol/namespace.ts";
import type { PointReader } from "../../metastore/types.ts";
import { type Context, patchInode, refuse } from "../context/context.ts";
import { keptUsageKey } from "../core/keys.ts";
import type { Inode, Link } from "../core/model.ts";
import { ancestorsOf, inodeOf, keptUsageOf, retainedRootOf, treeOf } from "../core/queries.ts";
import { quotaOf } from "../core/path-policies.ts";
import type { Retained } from "../core/inode-trash.ts";

type Charge = Retained["charge"];

/** Sparse files can be far larger. Capping each charge keeps the sums exact. */
const maxChargeBytes = 2 ** 46;

/** Returns the charge for retaining the inode at `link`. */
export function chargeFor(context: Context, node: Inode, { parent }: Link): Charge {
  const { state } = context;
  const directories = [...ancestorsOf(state, parent)].filter(
    (id) => inodeOf(state, id)!.mountPoint || quotaOf(state, id) !== undefined,
  );
  const below = node.childCount === 0 ? undefined : wholeUsage(context.usage.totalOf(node));
  return {
    directories,
    bytes: chargedBytes(state, directories, below?.bytes ?? node.size),
    inodes: 1 + (below === undefined ? 0 : below.files + below.directories),
  };
}

/** Returns how many of `bytes` can be charged to the directories. */
export function chargedBytes(reader: PointReader, directories: readonly InodeId[], bytes: number) {
  const room = directories.map((id) => Number.MAX_SAFE_INTEGER - usageOf(reader, id).bytes);
  return Math.min(bytes, maxChargeBytes, ...room);
}

/**
 * Returns a directory whose quota the retained data has used up, if any. The last item may exceed
 * the limit, so that any file can be deleted once the trash is empty.
 */
export function fullQuotaAbove(context: Context, node: Inode, link: Link): InodeId | undefined {
  if (!context.usage.hasQuotas) return undefined;
  const { directories, bytes } = chargeFor(context, node, link);
  return directories.find((id) => {
    const [quota, used] = [quotaOf(context.state, id), keptUsageOf(context.state, id)];
    if (quota === undefined || used === undefined) return false;
    const lacksBytes = bytes > 0 && used.bytes >= (quota.bytes ?? Infinity);
    return lacksBytes || used.inodes >= (quota.inodes ?? Infinity);
  });
}

export function hasRoomToRetain(context: Context, node: Inode, link: Link): boolean {
  return fullQuotaAbove(context, node, link) === undefined;
}

export function addCharge({ state }: Context, charge: Charge, sign: 1 | -1): void {
  for (const directory of charge.directories) {
    const before = usageOf(state, directory);
    const bytes = before.bytes + sign * charge.bytes;
    const inodes = before.inodes + sign * charge.inodes;
    if (inodes === 0) state.delete(keptUsageKey(directory));
    else state.write(keptUsage, keptUsageKey(directory), { bytes, inodes });
  }
}

/** Call when a retained inode leaves its mount's `kept` directory. */
export function endRetention(context: Context, { id, trash }: Inode): void {
  addCharge(context, trash!.retained!.charge, -1);
  patchInode(context, id, { trash: { retained: undefined } });
}

/** Refuses to grow a retained file that counts against a quota, because its charge is fixed. */
export function requireNoRetainedGrowth(reader: PointReader, file: Inode, size: number): void {
  if (size <= file.size || (treeOf(reader)?.quotas ?? 0) === 0) return;
  const charged = retainedRootOf(reader, file.id)?.trash!.retained!.charge.directories;
  if (charged?.some((id) => quotaOf(reader, id) !== undefined) !== true) return;
  refuse("QuotaExceeded", "it was deleted or replaced under a quota, and cannot grow any more");
}

function usageOf(reader: PointReader, directory: InodeId): KeptUsage {
  return keptUsageOf(reader, directory) ?? { bytes: 0, inodes: 0 };
}
