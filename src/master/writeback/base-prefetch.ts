/**
 * Caches a file's UFS object as soon as the file is partly modified. The next upload needs the
 * unmodified bytes anyway. Fetching them early means that Weir can still save the complete modified
 * file, as a conflict copy, if someone replaces the object outside Weir before the upload.
 */
import type { InodeId } from "../../lib/ids.ts";
import { layoutPageExtents } from "../../rpc/protocol/types/layouts.ts";
import { inodeOf } from "../state/core/queries.ts";
import type { StateReader } from "../metastore/types.ts";
import type { LayoutBuilder } from "../reads/layouts.ts";
import type { TaskDispatcher } from "../workers/task-dispatcher.ts";
import { sourceOf } from "../state/core/file-states.ts";

/** Objects above this size are not prefetched, because they would evict too much cached data. */
const maxBytes = 16 * 1024 ** 2;

/** @throws WeirError if the file is gone or the leader's term ends; the caller may ignore that */
export async function prefetchBase(
  {
    reader,
    layouts,
    dispatcher,
  }: { reader: StateReader; layouts: LayoutBuilder; dispatcher: TaskDispatcher },
  inode: InodeId,
  signal: AbortSignal,
): Promise<void> {
  const source = sourceOf(inodeOf(reader, inode));
  if (source === undefined || source.size > maxBytes) return;
  const { writeId, size } = source;
  const layout = await layouts.layoutOf(inode, 0, undefined, layoutPageExtents);
  const { ufs, segments, cache } = await layouts.verified(layout);
  const isNeeded = segments.some(
    ({ block, locations }) => block?.writeId === writeId && locations.length === 0,
  );
  if (!isNeeded || ufs?.writeId !== writeId || cache === false) return;
  await dispatcher.run(
    { kind: "copyBlockFile", inode, writeId, size, from: [], ufs, medium: undefined },
    // Prefer workers that have parts of the file, since one of them is likely to upload it.
    { prefer: [...new Set(segments.flatMap(({ locations }) => locations))], urgent: false },
    signal,
  );
}
