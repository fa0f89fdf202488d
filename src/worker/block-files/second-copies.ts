/**
 * Marks the block files whose data another worker owns. Such second copies use only spare space, are
 * never pinned, and are evicted first. The mark is stored in the sidecar, so it survives a restart.
 */
import type { BlockFile } from "./block-file.ts";
import { writeSidecar } from "./data-files.ts";

/** Bytes of each block file that owners have copied. */
const handedBytes = new WeakMap<BlockFile, number>();

export function markSecondCopy(blockFile: BlockFile, isSecondCopy: boolean): void {
  if (blockFile.isSecondCopy === isSecondCopy || blockFile.dropped) return;
  blockFile.isSecondCopy = isSecondCopy;
  blockFile.onChange?.(blockFile);
  // A writer stores the sidecar itself. If the mark is lost, only the eviction order suffers.
  if (blockFile.writers === 0) writeSidecar(blockFile, { sync: false }).catch(() => undefined);
}

/**
 * Records that an owner has copied `bytes` of a clean block file. It is evicted whole, so it counts
 * as a second copy once that is true of most of it.
 */
export function noteHandover(blockFile: BlockFile, bytes: number): void {
  if (blockFile.dirty || blockFile.writers > 0) return;
  const total = (handedBytes.get(blockFile) ?? 0) + bytes;
  handedBytes.set(blockFile, total);
  if (2 * total > blockFile.bytes) markSecondCopy(blockFile, true);
}
