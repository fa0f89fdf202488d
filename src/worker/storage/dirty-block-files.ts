/** The block files that this worker has to keep, and how many bytes they have: there may be a million of them. */
import type { BlockFile } from "./block-file.ts";
import type { TierDirectory } from "../tiers/directory.ts";

export class DirtyBlockFiles implements Iterable<BlockFile> {
  readonly #all = new Set<BlockFile>();
  #bytes = 0;

  /** What is charged for all of them. */
  get bytes(): number {
    return this.#bytes;
  }

  /** In the order of their coming; those that come meanwhile are there as well. */
  [Symbol.iterator](): Iterator<BlockFile> {
    return this.#all.values();
  }

  add(blockFile: BlockFile): void {
    if (this.#all.has(blockFile)) return;
    this.#all.add(blockFile);
    this.#bytes += blockFile.bytes;
  }

  delete(blockFile: BlockFile): void {
    if (this.#all.delete(blockFile)) this.#bytes -= blockFile.bytes;
  }

  /** So many bytes more are charged for a block file, kept or not. */
  charged(blockFile: BlockFile, bytes: number): void {
    if (this.#all.has(blockFile)) this.#bytes += bytes;
  }

  countIn(directory: TierDirectory): number {
    let count = 0;
    for (const blockFile of this.#all) if (blockFile.directory === directory) count++;
    return count;
  }
}
