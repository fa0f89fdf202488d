/**
 * Divides a job's output files into batches for checkpointing, so that a large directory neither
 * floods the write-back queue nor stalls the event loop. A new leader starts at the first file
 * again and skips those that are persisted.
 */
import type { InodeId, LineageId } from "../../../lib/ids.ts";
import type { LineageOutput } from "../../../rpc/protocol/lineage/jobs.ts";
import type { PointReader } from "../../metastore/types.ts";
import type { Inode } from "../../state/core/model.ts";
import { inodeOf, isReachable, isRetained } from "../../state/core/queries.ts";
import { lineageOf } from "../../state/core/lineage-queries.ts";
import { outputFilesOf } from "../../state/lineage/outputs.ts";
import { canPersist, isCheckpointed } from "./unpersisted-jobs.ts";

const maxBatchFiles = 1000;
const maxExamined = 5000;

export class CheckpointBatches {
  readonly #reader: PointReader;
  readonly #cursors = new Map<LineageId, Iterator<LineageOutput>>();
  readonly #batches = new Map<LineageId, InodeId[]>();

  constructor(reader: PointReader) {
    this.#reader = reader;
  }

  /** Selects the job's next batch, and returns its files that are not yet queued for write-back. */
  async next(id: LineageId, rest: () => Promise<void>): Promise<readonly Inode[]> {
    const reader = this.#reader;
    const record = lineageOf(reader, id);
    if (record?.committed !== true) return [];
    const cursor = this.#cursors.get(id) ?? outputFilesOf(reader, record.outputs);
    this.#cursors.set(id, cursor);
    const files: Inode[] = [];
    for (let examined = 0; examined < maxExamined && files.length < maxBatchFiles; examined++) {
      await rest();
      const next = cursor.next();
      if (next.done === true) {
        this.#cursors.delete(id);
        break;
      }
      const file = inodeOf(reader, next.value.inode);
      if (file?.lineage?.producer !== id || file.nlink === 0 || isCheckpointed(record, file))
        continue;
      // Skip the files of an output directory that a newer job version has replaced. They are in
      // the removed trees, but keep their links until they are reclaimed.
      const isReplaced = record.isSuperseded === true && !isReachable(reader, file.id);
      if (isReplaced && !isRetained(reader, file.id)) continue;
      if (canPersist(reader, file)) files.push(file);
    }
    const parts = files.flatMap((file) => (file.lineage?.part === undefined ? [] : file.id));
    if (parts.length > 0) this.#batches.set(id, parts);
    return files.filter(({ writeback }) => writeback.kind !== "queued");
  }

  /** Returns whether the last batch from the job's directory outputs is still being persisted. */
  isInTransit(id: LineageId): boolean {
    const batch = this.#batches.get(id) ?? [];
    for (; batch.length > 0; batch.pop()) {
      const file = inodeOf(this.#reader, batch.at(-1)!);
      if (file?.writeback.kind === "queued" && canPersist(this.#reader, file)) return true;
    }
    return false;
  }

  forget(id: LineageId): void {
    this.#cursors.delete(id);
    this.#batches.delete(id);
  }
}
