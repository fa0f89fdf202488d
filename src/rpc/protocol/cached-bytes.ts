/** How much of a layout's segment is cached. */
import type { WorkerId } from "../../lib/ids.ts";
import type { Segment } from "./namespace.ts";

/**
 * Returns the bytes that each worker has of a segment, the most first. If the segment is only part
 * of a partly cached block, that is an estimate.
 */
export function cachedByWorker({ length, block, locations, partial = [] }: Segment) {
  const share = length / (block?.length ?? length);
  return [
    ...locations.map((worker): [WorkerId, number] => [worker, length]),
    ...partial.map(({ worker, bytes }): [WorkerId, number] => [worker, Math.floor(bytes * share)]),
  ];
}

/** Returns the bytes that the best worker has of a segment. A hole counts as cached. */
export function cachedBytesIn(segment: Segment): number {
  return segment.block === undefined ? segment.length : (cachedByWorker(segment)[0]?.[1] ?? 0);
}
