/** Overlays uncommitted writes on reads. */
import type { PendingExtents } from "../write/pending-extents.ts";
import type { WriteLog } from "../write/log.ts";

interface Range {
  readonly offset: number;
  readonly length: number;
}

/**
 * Copies data from `layers` (newest first) into `target`, which represents the file from `offset`.
 * Returns the uncovered ranges in order.
 */
export function overlaid(
  target: Uint8Array,
  offset: number,
  options: { readonly layers: readonly (PendingExtents | undefined)[]; readonly log: WriteLog },
): Range[] {
  let gaps: Range[] = [{ offset, length: target.length }];
  for (const layer of options.layers) {
    if (layer === undefined || layer.count === 0) continue;
    const left: Range[] = [];
    for (const gap of gaps) {
      let position = gap.offset;
      for (const piece of layer.within(gap.offset, gap.length)) {
        const from = piece.fileOffset - offset;
        options.log.copy(piece.logOffset, target.subarray(from, from + piece.length));
        if (piece.fileOffset > position) {
          left.push({ offset: position, length: piece.fileOffset - position });
        }
        position = piece.fileOffset + piece.length;
      }
      const end = gap.offset + gap.length;
      if (position < end) left.push({ offset: position, length: end - position });
    }
    gaps = left;
  }
  return gaps;
}
