/**
 * Has workers hash the files that jobs read. Each version of a file is read once, because its hash
 * is stored in the inode. Lives for one leader term.
 *
 * Hashing the copy that a job works on would save a read, but the hash is needed before the job
 * runs.
 *
 * Invariant: a failure leaves the hash unknown and is not reported to callers. They then compare
 * versions, which at worst runs a job that did not need to run.
 */
import pMap from "p-map";
import { toWeirError, undefinedOn } from "../../../lib/errors.ts";
import type { InodeId, WorkerId } from "../../../lib/ids.ts";
import { cachedByWorker } from "../../../rpc/protocol/cached-bytes.ts";
import { inputPageFiles } from "../../../rpc/protocol/lineage/inputs.ts";
import { type FileLayout, layoutPageExtents } from "../../../rpc/protocol/types/layouts.ts";
import type { LayoutBuilder } from "../../reads/layouts.ts";
import type { LeaderContext } from "../../runtime/leader-loop.ts";
import type { Inode } from "../../state/core/model.ts";
import { inodeOf } from "../../state/core/queries.ts";
import { needsHashing } from "../../state/lineage/input-hashes.ts";
import type { TaskDispatcher } from "../../workers/task-dispatcher.ts";

/** A task ends once it has this many bytes, so that large files spread over the workers. */
const batchBytes = 256 * 2 ** 20;
const tasksAtOnce = 4;

export interface InputHasherOptions extends LeaderContext {
  readonly layouts: Pick<LayoutBuilder, "layoutOf" | "verified" | "isLost">;
  readonly dispatcher: Pick<TaskDispatcher, "run">;
  /** Returns the live workers that respond. */
  readonly workers: () => readonly WorkerId[];
}

export class InputHasher {
  readonly #options: InputHasherOptions;
  /** The batches in flight, by file, so that concurrent callers share one read. */
  readonly #inFlight = new Map<InodeId, Promise<void>>();
  #tasks = 0;

  constructor(options: InputHasherOptions) {
    this.#options = options;
  }

  /** Records the missing hashes of these files. Never rejects. */
  async hash(inodes: readonly InodeId[], rest: () => Promise<void>): Promise<void> {
    const batches = this.#batchesOf(new Set(inodes), rest);
    const run = async (batch: readonly InodeId[]) => {
      const busy = () => batch.flatMap((inode) => this.#inFlight.get(inode) ?? []);
      while (busy().length > 0) await Promise.all(busy());
      const files = batch.flatMap((inode) => this.#unhashed(inode) ?? []);
      const done = this.#hashBatch(files).catch((thrown: unknown) => this.#log(thrown));
      for (const { id } of files) this.#inFlight.set(id, done);
      await done;
      for (const { id } of files) this.#inFlight.delete(id);
    };
    await pMap(batches, run, { concurrency: tasksAtOnce }).catch(() => undefined);
  }

  async *#batchesOf(inodes: Iterable<InodeId>, rest: () => Promise<void>) {
    let [batch, bytes] = [[] as InodeId[], 0];
    for (const inode of inodes) {
      await rest();
      const file = this.#unhashed(inode);
      if (file === undefined) continue;
      bytes += file.size;
      if (batch.push(inode) < inputPageFiles && bytes < batchBytes) continue;
      yield batch;
      [batch, bytes] = [[], 0];
    }
    if (batch.length > 0) yield batch;
  }

  #unhashed(inode: InodeId): Inode | undefined {
    const { reader } = this.#options;
    const file = inodeOf(reader, inode);
    return file !== undefined && needsHashing(reader, file) ? file : undefined;
  }

  async #hashBatch(batch: readonly Inode[]): Promise<void> {
    const { layouts, dispatcher, propose, leaderTerm } = this.#options;
    const maxExtents = Math.ceil(layoutPageExtents / batch.length);
    const located = await Promise.all(
      batch.map(async ({ id }) => {
        const page = layouts.layoutOf(id, 0, undefined, maxExtents);
        const layout = await page.catch(undefinedOn("NotFound"));
        return layout === undefined || layouts.isLost(layout) ? [] : layouts.verified(layout);
      }),
    );
    const files = located.flat();
    const only = files.length === 0 ? undefined : this.#workerFor(files);
    if (only === undefined) return;
    const task = { kind: "hashFiles", files } as const;
    const result = await dispatcher.run(task, { only, urgent: false }, leaderTerm.signal);
    if (result.kind !== "hashed") return;
    const hashed = files.flatMap(({ status: { inode, version } }, i) => {
      const hash = result.hashes[i];
      return hash === undefined ? [] : { inode, version, hash };
    });
    if (hashed.length === 0) return;
    await propose([{ kind: "recordHashes", files: hashed, lineage: undefined }], leaderTerm.signal);
  }

  /** Chooses one worker, because a task for any worker would wait forever while there is none. */
  #workerFor(files: readonly FileLayout[]): WorkerId | undefined {
    const workers = this.#options.workers();
    const cached = files.flatMap(({ segments }) => segments.flatMap(cachedByWorker));
    const holder = cached.find(([worker]) => workers.includes(worker))?.[0];
    return holder ?? workers[this.#tasks++ % workers.length];
  }

  #log(thrown: unknown): void {
    if (this.#options.leaderTerm.signal.aborted) return;
    const { message } = toWeirError(thrown, "Cannot hash input files");
    this.#options.logger.warn({ error: message }, "input files could not be hashed");
  }
}
