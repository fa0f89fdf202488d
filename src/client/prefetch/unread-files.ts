/**
 * Tracks files that were prefetched but not read yet, and holds the content of those that came from
 * remote workers. Their total size is capped, to limit the waste if nobody reads them.
 */
import type { Clock } from "../../lib/clock.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { ReadRange } from "../file-system.ts";
import type { SmallFile } from "./small-file.ts";

/** After this long, an unread prefetched file may be forgotten to make space for another. */
const keepMs = 60_000;

interface Unread {
  readonly size: number;
  readonly atMs: number;
  /** Whether the file was loaded from the UFS. */
  isMiss: boolean;
  /** Set once memory is reserved. `bytes` is undefined while the request is in flight. */
  content?: { readonly file: SmallFile; bytes?: Uint8Array | undefined; readBytes: number };
}

export class UnreadFiles {
  readonly #clock: Pick<Clock, "monotonicMs">;
  readonly #maxContentBytes: number;
  /** Oldest first. */
  readonly #files = new Map<InodeId, Unread>();
  #bytes = 0;
  #contentBytes = 0;

  constructor(clock: Pick<Clock, "monotonicMs">, maxContentBytes: number) {
    this.#clock = clock;
    this.#maxContentBytes = maxContentBytes;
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
  reserve(file: SmallFile, budgetBytes: number): Unread["content"] {
    const fits = () => this.#contentBytes + weightOf(file.size) <= this.#maxContentBytes;
    const unread = this.#makeSpace(fits) && this.add(file.inode, file.size, budgetBytes);
    if (!unread) return undefined;
    this.#contentBytes += weightOf(file.size);
    return (unread.content = { file, readBytes: 0 });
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

  hasContent({ inode, writeId, size }: SmallFile): boolean {
    const { file, bytes } = this.#files.get(inode)?.content ?? {};
    return bytes !== undefined && file!.writeId === writeId && file!.size === size;
  }

  /** Fills `target` from `position`. Returns false if the content is not held. */
  read(file: SmallFile, { offset, length }: ReadRange): Uint8Array | undefined {
    if (!this.hasContent(file)) return undefined;
    const content = this.#files.get(file.inode)!.content!;
    if ((content.readBytes += length) >= file.size) this.delete(file.inode);
    return content.bytes!.subarray(offset, offset + length);
  }

  delete(inode: InodeId): Unread | undefined {
    const unread = this.#files.get(inode);
    if (unread === undefined) return undefined;
    this.#files.delete(inode);
    this.#bytes -= weightOf(unread.size);
    if (unread.content !== undefined) this.#contentBytes -= weightOf(unread.size);
    return unread;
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
