/**
 * Tracks files that were prefetched but not read yet, and holds the content of those that came from
 * remote workers. Their total size is capped, to limit the waste if nobody reads them.
 */
import type { BlockRange } from "../../blocks/types.ts";
import type { Clock } from "../../lib/clock.ts";
import type { InodeId, WriteId } from "../../lib/ids.ts";
import type { ReadRange } from "../file-system.ts";
import type { ReadBudget } from "../read/read-budget.ts";

/** After this long, an unread prefetched file may be forgotten to make space for another. */
const keepMs = 60_000;

interface Unread {
  readonly size: number;
  readonly atMs: number;
  /** Whether the file was loaded from the UFS. */
  isMiss: boolean;
  /** Set once memory is reserved. `bytes` is undefined while the request is in flight. */
  content?: { readonly writeId: WriteId; bytes?: Uint8Array | undefined; readBytes: number };
}

export class UnreadFiles {
  readonly #clock: Clock;
  readonly #memory: ReadBudget;
  /** Oldest first. */
  readonly #files = new Map<InodeId, Unread>();
  #bytes = 0;
  #contentBytes = 0;
  /** Whether content was fetched or read since the last check. */
  #isInUse = false;
  #isWatched = false;

  constructor(clock: Clock, memory: ReadBudget) {
    this.#clock = clock;
    this.#memory = memory;
  }

  /** Tracks a file, unless it does not fit in `budgetBytes`. */
  add(inode: InodeId, size: number, budgetBytes: number): Unread | undefined {
    const isMiss = this.delete(inode)?.isMiss ?? false;
    if (!this.#makeSpace(() => this.#bytes + weightOf(size) <= budgetBytes)) return undefined;
    const unread = { size, atMs: this.#clock.monotonicMs(), isMiss };
    this.#files.set(inode, unread);
    this.#bytes += weightOf(size);
    return unread;
  }

  /** Like `add`, but also reserves memory. The caller stores the content in the result. */
  reserve({ blockFile, length }: BlockRange, budgetBytes: number): Unread["content"] {
    const fits = () => this.#memory.fits(this.#contentBytes, weightOf(length));
    const unread = this.#makeSpace(fits) && this.add(blockFile.inode, length, budgetBytes);
    if (!unread) return undefined;
    this.#countContent(weightOf(length));
    this.#isInUse = true;
    if (!this.#isWatched) this.#dropWhenIdle();
    return (unread.content = { writeId: blockFile.writeId, readBytes: 0 });
  }

  /** Returns the part of `budgetBytes` that is free, or held by files that `add` would drop. */
  freeBytes(budgetBytes: number): number {
    this.#makeSpace(() => this.#bytes <= budgetBytes / 2);
    return budgetBytes - this.#bytes;
  }

  get(inode: InodeId): Unread | undefined {
    return this.#files.get(inode);
  }

  /** Returns whether the file has its share of the budget, and its load has not ended. */
  isLoading(inode: InodeId): boolean {
    const file = this.#files.get(inode);
    return file !== undefined && !file.isMiss && file.content === undefined;
  }

  hasContent({ blockFile, blockIndex, offset, length }: BlockRange): boolean {
    const { size, content } = this.#files.get(blockFile.inode) ?? {};
    const isWhole = blockIndex === 0 && offset === 0 && length === size;
    return isWhole && content?.bytes !== undefined && content.writeId === blockFile.writeId;
  }

  /** Returns a range of a whole file's content, if that is held. */
  read(file: BlockRange, { offset, length }: ReadRange): Uint8Array | undefined {
    if (!this.hasContent(file)) return undefined;
    const content = this.#files.get(file.blockFile.inode)!.content!;
    this.#isInUse = true;
    if ((content.readBytes += length) >= file.length) this.delete(file.blockFile.inode);
    return content.bytes!.subarray(offset, offset + length);
  }

  /** Returns all memory. */
  dropContents(): void {
    for (const [inode, { content }] of this.#files) if (content !== undefined) this.delete(inode);
  }

  delete(inode: InodeId): Unread | undefined {
    const unread = this.#files.get(inode);
    if (unread === undefined) return undefined;
    this.#files.delete(inode);
    this.#bytes -= weightOf(unread.size);
    if (unread.content !== undefined) this.#countContent(-weightOf(unread.size));
    return unread;
  }

  #countContent(bytes: number): void {
    this.#contentBytes += bytes;
    this.#memory.usedBytes += bytes;
  }

  #dropWhenIdle(): void {
    if (!this.#isInUse) this.dropContents();
    this.#isWatched = this.#isInUse;
    this.#isInUse = false;
    if (this.#isWatched) this.#clock.after(keepMs, () => this.#dropWhenIdle(), "unref");
  }

  /** Drops files older than `keepMs` until `fits` returns true, and returns whether it does. */
  #makeSpace(fits: () => boolean): boolean {
    if (fits()) return true;
    for (const [inode, { atMs }] of this.#files) {
      if (fits() || this.#clock.monotonicMs() - atMs < keepMs) break;
      this.delete(inode);
    }
    return fits();
  }
}

/** Returns the bytes charged for a file. The 4 KiB minimum bounds the number of files. */
function weightOf(size: number): number {
  return Math.max(size, 4096);
}
