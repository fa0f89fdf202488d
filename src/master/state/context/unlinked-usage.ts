/**
 * Counts deleted files that are still open toward the quotas that last covered them, as a local
 * file system does. They are in no directory's total, and their directories may be gone.
 *
 * Invariant: `unlinkedUsage/<directory>` is the sum of `unlinkedWeightOf` over the inodes whose
 * `lastQuotas` list the directory.
 */
import { type Infer, struct, unsigned } from "../../../lib/codec/schema.ts";
import type { InodeId } from "../../../lib/ids.ts";
import type { PointReader, StateWriter } from "../../metastore/types.ts";
import { unlinkedUsageKey } from "../core/keys.ts";
import type { Inode } from "../core/model.ts";
import { draftOf } from "../core/file-states.ts";

/**
 * The sizes' quotients (`high`) and remainders (`low`) by `radix` are summed apart, and a size is
 * capped at `radix` squared (64 TiB). That keeps the sums exact for a billion sparse files.
 */
export const unlinkedUsage = struct({ high: unsigned(), low: unsigned(), inodes: unsigned() });
export type UnlinkedUsage = Infer<typeof unlinkedUsage>;
const radix = 2 ** 23;
const none: UnlinkedUsage = { high: 0, low: 0, inodes: 0 };

/** Returns an inode's share of the sums, which is zero unless it is deleted and open. */
export function unlinkedWeightOf(file: Inode): UnlinkedUsage {
  const { nlink, holds, lease, size } = file;
  if (nlink > 0 || (holds === 0 && (lease ?? draftOf(file)) === undefined)) return none;
  const bytes = Math.min(size, radix * radix);
  return { high: Math.floor(bytes / radix), low: bytes % radix, inodes: 1 };
}

/** Updates the sums after an inode has changed. */
export function trackUnlinked(state: StateWriter, before: Inode, after: Inode): void {
  if (after.lastQuotas === undefined) return;
  const less = before.lastQuotas === undefined ? none : unlinkedWeightOf(before);
  const more = unlinkedWeightOf(after);
  if (less.inodes === more.inodes && (more === none || before.size === after.size)) return;
  for (const key of after.lastQuotas.map(unlinkedUsageKey)) {
    const sum = { ...(state.read(unlinkedUsage, key) ?? none) };
    for (const unit of ["high", "low", "inodes"] as const) sum[unit] += more[unit] - less[unit];
    if (sum.inodes === 0) state.delete(key);
    else state.write(unlinkedUsage, key, sum);
  }
}

/** Returns the part of a directory's quota that deleted files use. */
export function unlinkedUsageOf(reader: PointReader, directory: InodeId) {
  const { high, low, inodes } = reader.read(unlinkedUsage, unlinkedUsageKey(directory)) ?? none;
  return { bytes: high * radix + low, inodes };
}
