/**
 * Caches the UFS object of a file as soon as a part of the file is changed. The upload needs those
 * bytes anyway; with them cached early, a conflict copy is complete even if the object is replaced
 * from outside before the upload starts.
 */
import type { InodeId } from "../../lib/ids.ts";
import { layoutPageExtents } from "../../rpc/protocol/namespace.ts";
import { inodeOf } from "../state/core/queries.ts";
import type { StateReader } from "../metastore/types.ts";
import type { Layouts } from "../reads/layouts.ts";
import type { TaskDispatcher } from "../workers/task-dispatcher.ts";

/** Objects above this size are not prefetched, because they would evict too much cached data. */
const maxBytes = 16 * 1024 ** 2;

/** @throws WeirError if the file is gone or the leader's term ends; the caller may ignore that */
export async function prefetchBase(
  {
    reader,
    layouts,
    dispatcher,
  }: { reader: StateReader; layouts: Layouts; dispatcher: TaskDispatcher },
  inode: InodeId,
  signal: AbortSignal,
): Promise<void> {
  const source = inodeOf(reader, inode)?.source;
  if (source === undefined || source.size > maxBytes) return;
  const { writeId, size } = source;
  const { ufs, segments, cache } = await layouts.layoutOf(inode, 0, undefined, layoutPageExtents);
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
