/** Schedules extents for the incremental deletion of truncation.ts. */
import type { Context } from "../context/context.ts";
import { clearingKey } from "../core/keys.ts";
import { clearing, type Inode } from "../core/model.ts";

/**
 * Hides the extents from offset `from` on and schedules their deletion. If `from` is 0, the file
 * switches to a fresh key range (generation) for its extents, so that writes need not wait for the
 * deletion. Returns the inode's new `cleared` field.
 */
export function startClearing(
  context: Context,
  inode: Inode,
  from: number,
): NonNullable<Inode["cleared"]> {
  const { generation = 0, pending = 0 } = inode.cleared ?? {};
  const key = clearingKey(inode.id, generation);
  // An earlier truncation may still be in progress under this key. Overwriting its record is safe,
  // because the new range to delete includes the old one.
  const isNew = context.state.get(key) === undefined;
  context.state.write(clearing, key, { from });
  const now = { pending: isNew ? pending + 1 : pending };
  return from === 0
    ? { ...now, generation: generation + 1, tailFrom: undefined }
    : { ...now, generation, tailFrom: from };
}
