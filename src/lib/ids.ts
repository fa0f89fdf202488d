/**
 * Id types. All are integers below 2^53, branded so that the compiler tells them apart.
 *
 * Invariants
 * 1. Ids come only from the replicated state: a log position or a counter.
 * 2. Ids are never reused.
 */

declare const brand: unique symbol;
type Branded<Name extends string> = number & { readonly [brand]: Name };

/** Identifies a file, directory or link. Allocated from a counter; the root is 1. */
export type InodeId = Branded<"InodeId">;
/** Identifies a client session by the log position of the command that opened it. */
export type SessionId = Branded<"SessionId">;
/**
 * Identifies a write and its block file. It is the Raft log position of the command that began the
 * write.
 */
export type WriteId = Branded<"WriteId">;
/** Identifies a worker. Allocated from a counter when the worker's UUID first registers. */
export type WorkerId = Branded<"WorkerId">;
/** Identifies a UFS mount. Allocated from a counter; the root mount is 1. */
export type MountId = Branded<"MountId">;
/** Identifies a lineage record. Allocated from a counter. */
export type LineageId = Branded<"LineageId">;
/** Identifies a write-back operation. Allocated from a counter, in command order. */
export type WritebackOpId = Branded<"WritebackOpId">;
/** Identifies a background operation on a directory tree. Allocated from a counter. */
export type TreeOpId = Branded<"TreeOpId">;
/** Identifies a migration policy. Allocated from a counter. */
export type DataPolicyId = Branded<"DataPolicyId">;
/** A command's log position: entry index × 1,024 + index within the entry (0 … 1,023). */
export type Position = Branded<"Position">;

/** Maximum number of commands in one log entry. A `Position` cannot encode more. */
export const maxCommandsPerEntry = 1024;

/**
 * Combines a Raft log index and a command's index within that entry (0 … 1,023) into one number.
 */
export function positionOf(index: number, rank: number): Position {
  return (index * maxCommandsPerEntry + rank) as Position;
}

/** Returns the log index of a position. Session and write ids are positions too. */
export function indexOfPosition(position: Position | SessionId | WriteId): number {
  return Math.floor(position / maxCommandsPerEntry);
}

export const rootInodeId = 1 as InodeId;
export const rootMountId = 1 as MountId;

/**
 * Inode ids from here on name rows of data sets' indexes. Such an id is its generation's first id
 * plus the row's position. That is reversible, so a mount needs no table of nodes. Block files
 * whose ids are this high hold cached objects of data sets, and their write ids are hashes instead
 * of log positions.
 */
export const firstDataSetId = 2 ** 52;

export function isDataSetId(id: InodeId | WriteId): boolean {
  return id >= firstDataSetId;
}
