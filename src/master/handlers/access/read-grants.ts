/**
 * Derives the grants of read tokens from a layout. Overwritten and truncated bytes remain in their
 * block file or UFS object, so an ordinary user gets only the bytes that the layout refers to.
 *
 * Invariants
 * 1. Each segment lies within one range of one token. Clients never read across segments, so they
 *    always have a token for a read.
 * 2. A token has at most one grant per block file.
 */
import { batchesOf } from "../../../lib/collections/batches.ts";
import type { WriteId } from "../../../lib/ids.ts";
import type { FileLayout } from "../../../rpc/protocol/types/layouts.ts";
import { type Grant, locationDigest } from "../../../security/block-tokens.ts";
import { ordinaryUserOf, type Principal } from "../../../security/principal.ts";

/**
 * Maximum number of block files that one token covers. Clients send a token with every read, so a
 * fragmented file gets several small tokens instead of one large one.
 */
const grantsPerToken = 32;
/** An fsync sends up to 1,000 tokens in one request, which must stay below `maxUntrustedValues`. */
const rangesPerToken = 64;

type Range = [from: number, to: number];

/** Returns one grant for each block file of a layout. */
export function grantsOf(layout: FileLayout, principal: Principal): Grant[] {
  const grants = wholeGrantsOf(layout);
  // With `objectHolders` the file is all of its object, and the client derives the other windows.
  if (ordinaryUserOf(principal) === undefined || layout.objectHolders) return grants;
  const used = new Map(grants.map(({ writeId }): [WriteId, Range[]] => [writeId, []]));
  for (const { block, length } of layout.segments) {
    if (block === undefined) continue;
    const from = block.blockIndex * layout.blockSizeBytes + block.offset;
    used.get(block.writeId)!.push([from, from + length]);
  }
  return grants.map((grant) => {
    const ranges = merged(used.get(grant.writeId)!);
    const [from, to] = ranges[0]!;
    return from === 0 && to === grant.size ? grant : { ...grant, ranges };
  });
}

/** Divides grants among tokens of limited size. A grant with many ranges is split. */
export function grantsByToken(grants: readonly Grant[]): Grant[][] {
  const tokens: Grant[][] = [];
  let rangeCount = 0;
  for (const grant of grants) {
    // Every batch but the last fills a token, so no two of them share one.
    for (const ranges of grant.ranges ? batchesOf(grant.ranges, rangesPerToken) : [undefined]) {
      const last = tokens.at(-1);
      const added = ranges?.length ?? 0;
      if (!last || last.length === grantsPerToken || rangeCount + added > rangesPerToken) {
        tokens.push([]);
        rangeCount = 0;
      }
      tokens.at(-1)!.push(ranges ? { ...grant, ranges } : grant);
      rangeCount += added;
    }
  }
  return tokens;
}

/**
 * Returns one grant per block file, from its start to the end of the last block that the layout uses
 * or implies.
 */
function wholeGrantsOf(layout: FileLayout): Grant[] {
  const { status, segments, ufs, blockSizeBytes, objectHolders } = layout;
  const grants = new Map<WriteId, Grant>();
  for (const { block } of segments) {
    if (block === undefined) continue;
    const { writeId } = block;
    const size = objectHolders ? status.size : block.blockIndex * blockSizeBytes + block.length;
    if (size <= (grants.get(writeId)?.size ?? 0)) continue;
    const object = ufs?.writeId === writeId ? ufs : block.staged;
    grants.set(writeId, {
      inode: status.inode,
      writeId,
      size,
      ufs: object && locationDigest(object),
    });
  }
  return [...grants.values()];
}

/** Sorts ranges, and joins those that touch or overlap. */
function merged(ranges: Range[]): Range[] {
  const all: Range[] = [];
  for (const [from, to] of ranges.sort((a, b) => a[0] - b[0])) {
    const last = all.at(-1);
    if (last === undefined || last[1] < from) all.push([from, to]);
    else last[1] = Math.max(last[1], to);
  }
  return all;
}
