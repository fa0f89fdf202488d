/**
 * Keeps a new object cached after its write-back. A file that one write produced stays cached by
 * itself, because its object takes over the block file. That is impossible after a multipart upload,
 * or if the writer paused, changed workers or went back to fill in a header. The owners of the
 * object's stripes then copy them from the block files before those are collected.
 */
import pMap from "p-map";
import { stripeBytes } from "../../blocks/pages.ts";
import { timeoutSignal } from "../../lib/clock.ts";
import type { WorkerId } from "../../lib/ids.ts";
import type { FileLayout, Segment } from "../../rpc/protocol/types/layouts.ts";
import type { PointReader } from "../metastore/types.ts";
import type { LayoutBuilder } from "../reads/layouts.ts";
import { type CachePlan, storedObjectOf } from "../replication/cache-plan.ts";
import type { ByteRange } from "../state/extents/extents.ts";
import { inodeOf } from "../state/core/queries.ts";
import type { TaskDispatcher } from "../workers/task-dispatcher.ts";

const stripesPerTask = 8;
const tasksPerObject = 4;
/** Few, so that the copies leave task slots for write-back. */
const objectsAtOnce = 2;
/** Further objects are not cached. */
const maxWaiting = { objects: 1000, segments: 100_000 };
const taskTimeoutMs = 120_000;

export interface JoinedObjectsOptions {
  readonly reader: PointReader;
  readonly layouts: Pick<LayoutBuilder, "objectOf">;
  readonly dispatcher: Pick<TaskDispatcher, "run">;
  readonly plan: () => CachePlan;
}

export class JoinedObjects {
  readonly #options: JoinedObjectsOptions;
  readonly #waiting: FileLayout[] = [];
  #runners = 0;

  constructor(options: JoinedObjectsOptions) {
    this.#options = options;
  }

  /** Call with the first layout page of an upload to the UFS, once its result is applied. */
  uploaded(layout: FileLayout): void {
    if (this.#objectOf(layout) === undefined || this.#waiting.length >= maxWaiting.objects) return;
    const segments = this.#waiting.reduce((sum, each) => sum + each.segments.length, 0);
    if (segments >= maxWaiting.segments) return;
    this.#waiting.push(layout);
    if (this.#runners < objectsAtOnce) void this.#run();
  }

  async #run(): Promise<void> {
    this.#runners++;
    for (let next = this.#waiting.shift(); next !== undefined; next = this.#waiting.shift()) {
      // After a failure, readers find the rest in the UFS.
      await this.#cache(next).catch(() => undefined);
    }
    this.#runners--;
  }

  /** Returns the object that has exactly the layout's content, if it should be cached. */
  #objectOf({ status, segments, cache }: FileLayout) {
    const { reader, layouts } = this.#options;
    const file = inodeOf(reader, status.inode);
    if (file?.content.kind !== "object" || file.nlink === 0) return undefined;
    // For a small file, the task would cost as much as a later miss. Holes would be stored as zeros.
    const isDense = segments.every(({ block }) => block !== undefined);
    if (file.multipart?.kind !== "whole" && (file.size < stripeBytes || !isDense)) return undefined;
    if (file.version !== status.version) return undefined;
    if (file.writeType === "THROUGH" || cache === false) return undefined;
    const [object, ufs] = [storedObjectOf(file), layouts.objectOf(file)];
    const isAdopted = segments[0]?.block?.writeId === object?.writeId;
    return object && ufs && !isAdopted ? { object, ufs } : undefined;
  }

  async #cache(layout: FileLayout): Promise<void> {
    const { dispatcher, plan } = this.#options;
    const object = this.#objectOf(layout)?.object;
    if (object === undefined) return;
    const tasks: { worker: WorkerId; stripes: ByteRange[]; segments: Set<Segment> }[] = [];
    const open = new Map<WorkerId, (typeof tasks)[number]>();
    for await (const stripe of plan().stripesOf(object)) {
      if (stripe.to > (layout.end ?? object.size)) break;
      const segments = layout.segments.filter(
        ({ fileOffset, length }) => fileOffset < stripe.to && fileOffset + length > stripe.from,
      );
      // Unchanged bytes might have to come from the UFS. Cached ones are carried over.
      if (segments.some(({ block }) => block?.writeId === layout.ufs?.writeId)) continue;
      const [worker] = plan().rank(object, stripe.from);
      // A part that has spilled is no longer on any worker.
      if (worker === undefined || segments.some(({ block }) => block?.staged)) continue;
      let task = open.get(worker);
      if (task === undefined || task.stripes.length === stripesPerTask) {
        tasks.push((task = { worker, stripes: [], segments: new Set() }));
        open.set(worker, task);
      }
      task.stripes.push(stripe);
      for (const segment of segments) task.segments.add(segment);
    }
    const run = async ({ worker, stripes, segments }: (typeof tasks)[number]) => {
      const ufs = this.#objectOf(layout)?.ufs;
      if (ufs === undefined) return;
      const parts = { ...layout, segments: [...segments] };
      const task = { kind: "cacheJoined", layout: parts, ufs, stripes } as const;
      await dispatcher.run(task, { only: worker, urgent: false }, timeoutSignal(taskTimeoutMs));
    };
    await pMap(tasks, run, { concurrency: tasksPerObject });
  }
}
