/** Tracks the dirty replicas that workers report on failing or hung disks, for re-replication. */
import type { InodeId, WorkerId } from "../../lib/ids.ts";
import type { BlockFileName } from "../state/extents/block-files.ts";

export class AtRiskReplicas {
  /** Workers whose block report is incomplete because a disk has hung since they started. */
  readonly incompleteWorkers = new Set<WorkerId>();
  /** For each worker, maps block file names to their inodes. */
  readonly #byWorker = new Map<WorkerId, Map<string, InodeId>>();

  note(worker: WorkerId, blockFile: BlockFileName, isAtRisk: boolean): void {
    const known = this.#byWorker.get(worker);
    if (!isAtRisk) known?.delete(nameOf(blockFile));
    else if (known !== undefined) known.set(nameOf(blockFile), blockFile.inode);
    else this.#byWorker.set(worker, new Map([[nameOf(blockFile), blockFile.inode]]));
  }

  has(worker: WorkerId, blockFile: BlockFileName): boolean {
    return this.#byWorker.get(worker)?.has(nameOf(blockFile)) === true;
  }

  removeWorker(worker: WorkerId): void {
    this.#byWorker.delete(worker);
    this.incompleteWorkers.delete(worker);
  }

  /** Yields the affected files, possibly repeatedly. Concurrent additions may be missed. */
  *inodes(): IterableIterator<InodeId> {
    for (const blockFiles of this.#byWorker.values()) yield* blockFiles.values();
  }
}

function nameOf({ inode, writeId }: BlockFileName): string {
  return `${inode}.${writeId}`;
}
