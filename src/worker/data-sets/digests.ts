/** Reads this worker's part of some loaded files from the cluster's cache, and checks their digests. */
import pMap from "p-map";
import { pageBytes } from "../../blocks/pages.ts";
import { Claims } from "../../lib/collections/claims.ts";
import { checkedContent } from "../../lib/commit-files.ts";
import { hasCode } from "../../lib/errors.ts";
import { quoted } from "../../lib/truncate-text.ts";
import type { Task } from "../../rpc/protocol/tasks.ts";
import type { TaskResult } from "../../rpc/protocol/worker/task-results.ts";
import type { BlockLoader } from "../ufs-load/block-loader.ts";
import { type Generations, type StoredObject, stripesOf } from "./generations.ts";
import { IndexLinks } from "./links.ts";
import { selectedObjects } from "./selected.ts";

export interface DigestOptions {
  readonly generations: Pick<Generations, "with">;
  readonly loader: Pick<BlockLoader, "read" | "rights">;
  readonly blockStore: { readonly blockSizeBytes: number };
}

/** Enough to hide the latency of other workers. Hashing takes most of the time. */
const filesAtOnce = 4;

export async function checkDigests(
  task: Extract<Task, { kind: "checkDigests" }>,
  { generations, loader, blockStore }: DigestOptions,
  signal: AbortSignal,
): Promise<TaskResult> {
  const skipped = new Set(task.skipped);
  const corrupt: (StoredObject["blockFile"] & { detail: string })[] = [];
  async function* contentOf(object: StoredObject) {
    for (const stripe of stripesOf(object, blockStore.blockSizeBytes))
      yield* loader.read({ ...stripe, cache: false }, signal, { mayForward: true });
  }
  const check = async (object: StoredObject) => {
    const file = { size: object.size, fingerprint: await loader.rights.fingerprintOf(object) };
    try {
      const chunks = checkedContent(contentOf(object), file, quoted(object.path));
      while ((await chunks.next()).done !== true) signal.throwIfAborted();
    } catch (error) {
      if (!hasCode(error, "Corrupt")) throw error;
      corrupt.push({ ...object.blockFile, detail: error.message });
    }
  };
  // A file of one page is always downloaded whole, which has checked it.
  const isDue = ({ size, blockFile }: StoredObject) =>
    size > pageBytes && !skipped.has(blockFile.writeId);
  let count = 0;
  const isOwn = () => count++ % task.workers === task.rank;
  await generations.with(task.range.from, signal, async (open) => {
    const { links, pattern } = task;
    const claim = new Claims<number, string>().begin("");
    const follower = links && new IndexLinks(open, { links, pattern }, claim);
    for await (const objects of selectedObjects(open, { ...task, follower }))
      await pMap(objects.filter(isDue).filter(isOwn), check, { concurrency: filesAtOnce });
  });
  return { kind: "digestsChecked", taskId: task.taskId, corrupt };
}
