/** The set of dirty block files, with a running total of their size. */
import type { BlockFile } from "./block-file.ts";
import type { TierDirectory } from "../tiers/directory.ts";

export class DirtyBlockFiles implements Iterable<BlockFile> {
  readonly #all = new Set<BlockFile>();
  #bytes = 0;

  get bytes(): number {
    return this.#bytes;
  }

  /** Iterates in insertion order, including block files added meanwhile. */
  [Symbol.iterator](): Iterator<BlockFile> {
    return this.#all.values();
  }

  has(blockFile: BlockFile): boolean {
    return this.#all.has(blockFile);
  }

  add(blockFile: BlockFile): void {
    if (this.#all.has(blockFile)) return;
    this.#all.add(blockFile);
    this.#bytes += blockFile.bytes;
  }

  delete(blockFile: BlockFile): void {
    if (this.#all.delete(blockFile)) this.#bytes -= blockFile.bytes;
  }

  /** Adjusts the total after a block file's size changed by `bytes`. Ignores clean ones. */
  charged(blockFile: BlockFile, bytes: number): void {
    if (this.#all.has(blockFile)) this.#bytes += bytes;
  }

  countIn(directory: TierDirectory): number {
    let count = 0;
    for (const blockFile of this.#all) if (blockFile.directory === directory) count++;
    return count;
  }
}
