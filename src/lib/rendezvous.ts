/** Chooses the worker that caches a block of a UFS object, so that all readers choose the same. */
import type { InodeId, WorkerId } from "./ids.ts";

/**
 * Orders workers by rendezvous hashing, best first. Adding or removing a worker moves only the
 * blocks that it gains or loses.
 */
export function byRendezvous(
  workers: readonly WorkerId[],
  inode: InodeId,
  blockIndex: number,
): WorkerId[] {
  const block = mix(mix(inode) + blockIndex);
  return workers.toSorted((a, b) => mix(block ^ mix(a)) - mix(block ^ mix(b)));
}

/** The 32-bit finalizer of MurmurHash3. */
function mix(value: number): number {
  let mixed = Math.imul(value ^ (value >>> 16), 0x85ebca6b);
  mixed = Math.imul(mixed ^ (mixed >>> 13), 0xc2b2ae35);
  return (mixed ^ (mixed >>> 16)) >>> 0;
}
