/** Copies that workers keep on disks which fail or hang, as they last said: others are to keep these block files. */
import type { InodeId, WorkerId, WriteId } from "../../lib/ids.ts";

interface BlockFileName {
  readonly inode: InodeId;
  readonly writeId: WriteId;
}

export class AtRiskReplicas {
  /** Workers that cannot tell all that they have, since a disk has not answered from their start on. */
  readonly untold = new Set<WorkerId>();
  /** Inodes of the block files, by their names. */
  readonly #of = new Map<WorkerId, Map<string, InodeId>>();

  note(worker: WorkerId, blockFile: BlockFileName, isEndangered: boolean): void {
    const known = this.#of.get(worker);
    if (!isEndangered) known?.delete(nameOf(blockFile));
    else if (known !== undefined) known.set(nameOf(blockFile), blockFile.inode);
    else this.#of.set(worker, new Map([[nameOf(blockFile), blockFile.inode]]));
  }

  has(worker: WorkerId, blockFile: BlockFileName): boolean {
    return this.#of.get(worker)?.has(nameOf(blockFile)) === true;
  }

  /** Forgets what a worker said. */
  removeWorker(worker: WorkerId): void {
    this.#of.delete(worker);
    this.untold.delete(worker);
  }

  /** Files that have such copies, each once or more often. What is noted meanwhile may be among them or not. */
  *inodes(): IterableIterator<InodeId> {
    for (const blockFiles of this.#of.values()) yield* blockFiles.values();
  }
}

function nameOf({ inode, writeId }: BlockFileName): string {
  return `${inode}.${writeId}`;
}
