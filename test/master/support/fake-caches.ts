/** The caches of scripted workers, which the leader can learn about only through tasks. */
import { stripesIn } from "../../../src/blocks/pages.ts";
import type { InodeId, WorkerId, WriteId } from "../../../src/lib/ids.ts";
import type { Task } from "../../../src/rpc/protocol/tasks.ts";
import type { TaskResult } from "../../../src/rpc/protocol/worker/task-results.ts";
import { blockSizeBytes } from "../state/machine-fixture.ts";

interface Name {
  readonly inode: InodeId;
  readonly writeId: WriteId;
}

interface Stripe extends Name {
  readonly worker: WorkerId;
  readonly offset: number;
  readonly bytes: number;
  isSecondCopy?: boolean;
}

export class FakeCaches {
  stripes: Stripe[] = [];

  /** Caches bytes [from, to), which start at a stripe. */
  put(worker: WorkerId, { inode, writeId }: Name, range: { from: number; to: number }): void {
    for (const { from, to } of stripesIn(range, blockSizeBytes)) {
      this.#drop(worker, { inode, writeId }, [from]);
      this.stripes.push({ worker, inode, writeId, offset: from, bytes: to - from });
    }
  }

  evictAll(worker: WorkerId): void {
    this.stripes = this.stripes.filter((each) => each.worker !== worker);
  }

  /** Returns the workers that cache anything of a file, in the order of their ids. */
  workersOf(inode: InodeId): WorkerId[] {
    const own = this.stripes.filter((each) => each.inode === inode);
    return [...new Set(own.map(({ worker }) => worker))].sort((a, b) => a - b);
  }

  find(worker: WorkerId, { taskId, objects }: Extract<Task, { kind: "findCached" }>): TaskResult {
    const found = objects.flatMap((object, index) => {
      const stripes = this.stripes.filter((each) => isOf(each, worker, object));
      // A file of one stripe is kept as an ordinary block file.
      const isFile = object.to <= blockSizeBytes;
      const ranges = stripes.map(({ offset, bytes }) => ({ from: offset, to: offset + bytes }));
      if (stripes.length === 0) return [];
      return isFile
        ? { index, ranges, stripes: [], isSecondCopy: stripes[0]!.isSecondCopy }
        : { index, ranges: [], stripes };
    });
    return { kind: "cached", taskId, found };
  }

  /** Applies a task that has succeeded. */
  apply(worker: WorkerId, task: Task): void {
    if (task.kind === "copyBlockFile") {
      for (const stripe of task.stripes ?? []) this.put(worker, task, stripe);
    } else if (task.kind === "dropBlockFiles") {
      for (const each of task.blockFiles) {
        if (each.asSecondCopy !== true) this.#drop(worker, each, each.stripes);
        for (const stripe of this.stripes) {
          if (isOf(stripe, worker, each) && each.stripes?.includes(stripe.offset) !== false)
            stripe.isSecondCopy = true;
        }
      }
    }
  }

  #drop(worker: WorkerId, name: Name, offsets: readonly number[] | undefined): void {
    this.stripes = this.stripes.filter(
      (each) => !isOf(each, worker, name) || offsets?.includes(each.offset) === false,
    );
  }
}

function isOf(stripe: Stripe, worker: WorkerId, { inode, writeId }: Name): boolean {
  return stripe.worker === worker && stripe.inode === inode && stripe.writeId === writeId;
}
