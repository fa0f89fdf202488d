/** Hashes the files that jobs read, so that the leader can compare them by content. */
import { createOutputHash } from "../../lib/codec/output-hash.ts";
import type { Logger } from "../../lib/logger.ts";
import type { Task } from "../../rpc/protocol/tasks.ts";
import type { TaskResult } from "../../rpc/protocol/worker/task-results.ts";
import { inLanes } from "./lanes.ts";
import { type FileSources, readAll } from "./inputs/input-reader.ts";

/** A file that cannot be read, for example because it has changed, gets no hash. */
export async function hashFiles(
  { taskId, files }: Extract<Task, { kind: "hashFiles" }>,
  { readFile, logger }: Pick<FileSources, "readFile"> & { readonly logger: Logger },
  signal: AbortSignal,
): Promise<TaskResult> {
  const hashes = files.map((): string | undefined => undefined);
  await inLanes(files.entries(), async ([index, layout]) => {
    const hash = createOutputHash();
    try {
      for await (const chunk of readAll(layout, { readFile, signal })) hash.update(chunk);
      hashes[index] = hash.digest("hex");
    } catch (err) {
      signal.throwIfAborted();
      logger.info({ inode: layout.status.inode, err }, "an input file could not be hashed");
    }
  });
  return { kind: "hashed", taskId, hashes };
}
