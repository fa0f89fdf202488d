/** Fetches small files from remote workers in batches, and keeps each until it has been read. */
import { maxReadBatchBytes, maxReadBatchFiles } from "../../blocks/read/read-batch.ts";
import type { BlockClient } from "../../blocks/types.ts";
import type { Clock } from "../../lib/clock.ts";
import type { WorkerId, WriteId } from "../../lib/ids.ts";
import type { SmallFile } from "./small-file.ts";
import { UnreadFiles } from "./unread-files.ts";

interface Fetched {
  readonly writeId: WriteId;
  readonly size: number;
  /** Undefined while the request is in flight. */
  content?: Uint8Array | undefined;
  readBytes: number;
}

export class FetchedFiles {
  readonly #blocks: BlockClient;
  readonly #budgetBytes: number;
  readonly #files: UnreadFiles<Fetched>;

  constructor(blocks: BlockClient, clock: Clock, budgetBytes: number) {
    this.#blocks = blocks;
    this.#budgetBytes = budgetBytes;
    this.#files = new UnreadFiles(clock);
  }

  has({ inode, writeId, size }: SmallFile): boolean {
    const file = this.#files.get(inode);
    return file?.writeId === writeId && file.size === size && file.content !== undefined;
  }

  /**
   * Copies prefetched bytes at `position` into `target`. Returns false if the file is not cached.
   */
  read(small: SmallFile, target: Uint8Array, position: number): boolean {
    const file = this.has(small) ? this.#files.get(small.inode) : undefined;
    if (file !== undefined) {
      target.set(file.content!.subarray(position, position + target.length));
      file.readBytes += target.length;
    }
    if (file === undefined || file.readBytes >= file.size) this.#files.delete(small.inode);
    return file !== undefined;
  }

  /**
   * Fetches, in one request, as many of the files as fit in the prefetch memory budget. Returns the
   * requested files that the worker does not have.
   * @param batch One of the results of `batchesOf`.
   */
  async fetch(worker: WorkerId, batch: readonly SmallFile[]): Promise<SmallFile[]> {
    const admitted = batch
      .map((small) => {
        const file: Fetched = { writeId: small.writeId, size: small.size, readBytes: 0 };
        return { small, file };
      })
      .filter(({ small, file }) => this.#files.add(small.inode, file, this.#budgetBytes));
    if (admitted.length === 0) return [];
    const files = admitted.map(({ small }) => ({ length: small.size, ...small }));
    const lacking = () => admitted.flatMap(({ small, file }) => (file.content ? [] : small));
    try {
      const contents = await this.#blocks.readBatch?.(worker, { files, token: batch[0]!.token });
      for (const [index, { file }] of admitted.entries()) file.content = contents?.[index];
      return lacking();
    } finally {
      for (const { inode } of lacking()) this.#files.delete(inode);
    }
  }
}

/** Divides files into batches that each use one access token and fit in one message. */
export function batchesOf(files: readonly SmallFile[]): SmallFile[][] {
  const batches: SmallFile[][] = [];
  let bytes = 0;
  for (const file of files) {
    const last = batches.at(-1) ?? [];
    bytes += file.size;
    const hasRoom = last.length < maxReadBatchFiles && bytes <= maxReadBatchBytes;
    if (last.length > 0 && hasRoom && last[0]!.token === file.token) last.push(file);
    else {
      batches.push([file]);
      bytes = file.size;
    }
  }
  return batches;
}
