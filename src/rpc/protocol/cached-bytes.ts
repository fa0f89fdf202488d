/** How much of a verified layout's segment is cached. */
import type { WorkerId } from "../../lib/ids.ts";
import type { Segment } from "./types/layouts.ts";

/** Returns the bytes that each worker has of a segment, the most first. */
export function cachedByWorker({ length, locations, partial = [] }: Segment) {
  return [
    ...locations.map((worker): [WorkerId, number] => [worker, length]),
    ...partial.map(({ worker, bytes }): [WorkerId, number] => [worker, bytes]),
  ];
}

/** Returns the cached bytes of a segment, without second copies. A hole counts as cached. */
export function cachedBytesIn(segment: Segment): number {
  return segment.block === undefined ? segment.length : (cachedByWorker(segment)[0]?.[1] ?? 0);
}
