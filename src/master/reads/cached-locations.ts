/** Fills in where the workers cache those parts of a layout that are in the UFS. */
import { setImmediate as nextTurn } from "node:timers/promises";
import { blockInodeOf, stripeBytes, stripesIn, stripeStart } from "../../blocks/pages.ts";
import type { WriteId } from "../../lib/ids.ts";
import type { FileLayout, Segment } from "../../rpc/protocol/types/layouts.ts";
import type { CachedObject, CacheLookup } from "../workers/cache-lookup.ts";

const segmentsPerTurn = 500;

interface Options {
  readonly lookup: Pick<CacheLookup, "find">;
  readonly isInUfs: (writeId: WriteId) => boolean;
  /** Also lists the workers that might have some of a segment. */
  readonly anyChance: boolean;
}

/** Splits segments where their stripes are cached differently. */
export async function withCachedLocations(
  layout: FileLayout,
  { lookup, isInUfs, anyChance }: Options,
): Promise<FileLayout> {
  const { blockSizeBytes } = layout;
  const spans = new Map<WriteId, { from: number; to: number }>();
  for (const { block, length } of layout.segments) {
    if (block === undefined || !(spans.has(block.writeId) || isInUfs(block.writeId))) continue;
    const start = block.blockIndex * blockSizeBytes + block.offset;
    const { from = start, to = 0 } = spans.get(block.writeId) ?? {};
    spans.set(block.writeId, { from: Math.min(from, start), to: Math.max(to, start + length) });
  }
  if (spans.size === 0) return layout;
  const lookups = Array.from(spans, async ([writeId, span]) => {
    return [writeId, await lookup.find({ inode: blockInodeOf(layout), writeId, ...span })] as const;
  });
  const found = new Map(await Promise.all(lookups));
  const segments: Segment[] = [];
  for (const [index, segment] of layout.segments.entries()) {
    if (index % segmentsPerTurn === segmentsPerTurn - 1) await nextTurn();
    const cached = segment.block && found.get(segment.block.writeId);
    segments.push(...(cached ? split(segment, cached, layout, anyChance) : [segment]));
  }
  return { ...layout, segments };
}

function split(segment: Segment, cached: CachedObject, layout: FileLayout, anyChance: boolean) {
  const { blockSizeBytes, ufs } = layout;
  const block = segment.block!;
  // If the object is gone, a worker that does not answer may have the only copy.
  const isGone = block.staged === undefined && ufs?.writeId !== block.writeId;
  const unanswered = anyChance || isGone ? cached.unanswered : [];
  const blockStart = block.blockIndex * blockSizeBytes;
  const start = blockStart + block.offset;
  const pieces: Segment[] = [];
  for (const range of stripesIn({ from: start, to: start + segment.length }, blockSizeBytes)) {
    const length = range.to - range.from;
    const rest = blockStart + block.length - stripeStart(range.from, blockSizeBytes);
    const all = cached.bytesIn(range, Math.min(stripeBytes, rest));
    const partial = all.flatMap(([worker, bytes]) => (bytes < length ? { worker, bytes } : []));
    const having = all.flatMap(([worker, bytes]) => (anyChance || bytes === length ? worker : []));
    const locations = [...having, ...unanswered];
    const last = pieces.at(-1);
    if (
      last &&
      !last.partial &&
      partial.length === 0 &&
      last.locations.join() === locations.join()
    ) {
      pieces[pieces.length - 1] = { ...last, length: last.length + length };
      continue;
    }
    pieces.push({
      fileOffset: segment.fileOffset + range.from - start,
      length,
      block: { ...block, offset: range.from - blockStart },
      locations,
      ...(partial.length > 0 && { partial }),
    });
  }
  return pieces;
}
