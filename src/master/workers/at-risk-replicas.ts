/** Copies that workers keep on disks which fail or hang, as they last said: others are to keep these containers. */
import type { InodeId, WorkerId, WriteId } from "../../lib/ids.ts";

interface ContainerName {
  readonly inode: InodeId;
  readonly writeId: WriteId;
}

export class EndangeredCopies {
  /** Workers that cannot tell all that they have, since a disk has not answered from their start on. */
  readonly untold = new Set<WorkerId>();
  /** Inodes of the containers, by their names. */
  readonly #of = new Map<WorkerId, Map<string, InodeId>>();

  note(worker: WorkerId, of: ContainerName, isEndangered: boolean): void {
    const known = this.#of.get(worker);
    if (!isEndangered) known?.delete(nameOf(of));
    else if (known !== undefined) known.set(nameOf(of), of.inode);
    else this.#of.set(worker, new Map([[nameOf(of), of.inode]]));
  }

  has(worker: WorkerId, of: ContainerName): boolean {
    return this.#of.get(worker)?.has(nameOf(of)) === true;
  }

  /** Forgets what a worker said. */
  removeWorker(worker: WorkerId): void {
    this.#of.delete(worker);
    this.untold.delete(worker);
  }

  /** Files that have such copies, each once or more often. What is noted meanwhile may be among them or not. */
  *inodes(): IterableIterator<InodeId> {
    for (const containers of this.#of.values()) yield* containers.values();
  }
}

function nameOf({ inode, writeId }: ContainerName): string {
  return `${inode}.${writeId}`;
}
