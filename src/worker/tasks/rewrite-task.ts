/**
 * Defragments a range of a file: rewrites it as one block file, replicated along a chain of
 * workers.
 */
import type { BlockClient } from "../../blocks/types.ts";
import { WeirError } from "../../lib/errors.ts";
import { syncedToDiskBytes } from "../../rpc/protocol/durability.ts";
import type { FileLayout } from "../../rpc/protocol/types/layouts.ts";
import type { Task } from "../../rpc/protocol/tasks.ts";
import type { TaskResult } from "../../rpc/protocol/worker/task-results.ts";
import type { BlockFileWriters } from "../storage/sink.ts";

export type CompactTask = Extract<Task, { kind: "compact" }>;

export interface CompactOptions {
  readonly client: Pick<BlockClient, "openBlockFile">;
  readonly writers: BlockFileWriters;
  readonly readRange: (
    layout: FileLayout,
    range: { readonly offset: number; readonly length: number },
    signal: AbortSignal,
  ) => AsyncIterable<Uint8Array>;
}

/**
 * Writes and syncs the block file on the whole chain. On failure, discards it everywhere.
 * @throws WeirError if the read or a worker in the chain fails
 */
export async function compact(
  task: CompactTask,
  { client, writers, readRange }: CompactOptions,
  signal: AbortSignal,
): Promise<TaskResult> {
  const { layout, writeId, from, to, chain, taskId } = task;
  const { inode } = layout.status;
  const range = { offset: from, length: to - from };
  const writer = await client.openBlockFile(chain, { inode, writeId }, { resumeAt: 0, signal });
  try {
    if (task.toDisk !== undefined && range.length >= syncedToDiskBytes) writer.preferDisk?.();
    for await (const piece of readRange(layout, range, signal)) {
      signal.throwIfAborted();
      await writer.write(piece);
    }
    if (writer.length !== range.length) {
      throw new WeirError(
        "Corrupt",
        `Cannot compact inode ${inode}: got ${writer.length} bytes, expected ${range.length}`,
      );
    }
    await writer.flush({ sync: true, toDisk: task.toDisk !== undefined });
    if (task.toDisk === "required") {
      await writers.sync({ inode, writeId }, range.length, { toDisk: true });
    }
  } catch (error) {
    // A replica left on an unreachable worker is deleted later as an orphan.
    await writer.close({ keep: false }).catch(() => undefined);
    throw error;
  }
  const holders = writer.workers;
  await writer.close({ keep: true });
  return { kind: "compacted", taskId, holders: [...holders] };
}
