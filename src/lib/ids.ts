/**
 * Id types. All are integers below 2^53, branded so that the compiler tells them apart.
 *
 * Invariants
 * 1. Ids come only from the replicated state: a log position or a counter.
 * 2. Ids are never reused.
 */

declare const brand: unique symbol;
type Branded<Name extends string> = number & { readonly [brand]: Name };

/** A file, directory or link; a counter in the state. The root is 1. */
export type InodeId = Branded<"InodeId">;
/** A client session: the position of the command that opened it. */
export type SessionId = Branded<"SessionId">;
/** Identifies a write and its block file: the position of the command that began the write. */
export type WriteId = Branded<"WriteId">;
/** A registered worker; a counter in the state, bound to the worker's uuid. */
export type WorkerId = Branded<"WorkerId">;
/** An entry of the mount table; a counter in the state. The root mount is 1. */
export type MountId = Branded<"MountId">;
/** A recorded lineage; a counter in the state. */
export type LineageId = Branded<"LineageId">;
/** A pending write-back operation; a counter in the state, in command order. */
export type WritebackOpId = Branded<"WritebackOpId">;
/** An operation on a whole tree, done in the background; a counter in the state. */
export type TreeOpId = Branded<"TreeOpId">;
/** A data policy; a counter in the state. */
export type DataPolicyId = Branded<"DataPolicyId">;
/** A command's log position: entry index × 1,024 + index within the entry (0 … 1,023). */
export type Position = Branded<"Position">;

/** Limited by the encoding of `Position`. */
export const maxCommandsPerEntry = 1024;

/** The position of the command at `place` (0 … 1,023) of the entry at log index `index`. */
export function positionOf(index: number, place: number): Position {
  return (index * maxCommandsPerEntry + place) as Position;
}

/** Returns the log index of a position. Session and write ids are positions too. */
export function indexOfPosition(position: Position | SessionId | WriteId): number {
  return Math.floor(position / maxCommandsPerEntry);
}

export const rootInodeId = 1 as InodeId;
export const rootMountId = 1 as MountId;
