/**
 * Adds and subtracts usage totals (bytes, files and directories). Pure.
 *
 * Invariant: each byte total is split into a low part in [0, `usageCarryBytes`) and a signed high
 * part (the `…Above` field). This keeps totals exact beyond 2^53, with one encoding per value.
 */
import type { InodeId } from "../../../lib/ids.ts";
import { isPersistable, type Usage, usageCarryBytes } from "../../../rpc/protocol/namespace.ts";
import type { Inode } from "./model.ts";
import { isPersisted } from "./file-states.ts";

export const noUsage: Readonly<Sum> = {
  bytes: 0,
  unpersistedBytes: 0,
  files: 0,
  directories: 0,
  unloadedDirectories: 0,
  unpersistedInodes: 0,
  bytesAbove: 0,
  unpersistedBytesAbove: 0,
};
/**
 * The usage of a new, empty file. Most inodes start out this way, so sharing this object saves an
 * allocation for each.
 */
const newFile: Usage = { ...noUsage, files: 1, unpersistedInodes: 1 };

/** Returns whether the UFS lacks the inode's current state, or a writer may have changed it. */
export function isUnpersisted(inode: Inode): boolean {
  if (inode.mountPoint || !isPersistable(inode)) return false;
  return !isPersisted(inode) || inode.lease !== undefined;
}

/** Returns an inode's own usage, excluding its descendants. */
export function weightOf(inode: Inode): Usage {
  const unpersistedInodes = isUnpersisted(inode) ? 1 : 0;
  if (inode.kind === "directory") {
    const unloadedDirectories = inode.loaded ? 0 : 1;
    return { ...noUsage, directories: 1, unloadedDirectories, unpersistedInodes };
  }
  if (inode.size === 0 && unpersistedInodes === 1) return newFile;
  return {
    bytes: inode.size,
    unpersistedBytes: isPersisted(inode) ? 0 : inode.size,
    files: 1,
    directories: 0,
    unloadedDirectories: 0,
    unpersistedInodes,
  };
}

/** A mutable usage sum. Fields may be negative. */
export type Sum = { -readonly [K in keyof Usage]-?: number };

/** Returns a directory's sum, inserting a zero sum if there is none. */
export function sumOf(sums: Map<InodeId, Sum>, directory: InodeId): Sum {
  let sum = sums.get(directory);
  if (sum === undefined) sums.set(directory, (sum = { ...noUsage }));
  return sum;
}

/** Adds `usage` to `sum`, or subtracts it if `sign` is -1. */
export function accumulate(sum: Sum, usage: Usage, sign: 1 | -1): void {
  sum.unpersistedInodes += sign * usage.unpersistedInodes;
  if (usage === newFile) {
    sum.files += sign;
    return;
  }
  // This runs for every ancestor of a change, where computed property names would be slow.
  const bytes = sum.bytes + sign * lowPart(usage.bytes);
  sum.bytes = lowPart(bytes);
  sum.bytesAbove += sign * ((usage.bytesAbove ?? 0) + highPart(usage.bytes)) + highPart(bytes);
  const unpersisted = sum.unpersistedBytes + sign * lowPart(usage.unpersistedBytes);
  sum.unpersistedBytes = lowPart(unpersisted);
  sum.unpersistedBytesAbove +=
    sign * ((usage.unpersistedBytesAbove ?? 0) + highPart(usage.unpersistedBytes)) +
    highPart(unpersisted);
  sum.files += sign * usage.files;
  sum.directories += sign * usage.directories;
  sum.unloadedDirectories += sign * usage.unloadedDirectories;
}

function highPart(bytes: number): number {
  return Math.floor(bytes / usageCarryBytes);
}

function lowPart(bytes: number): number {
  return bytes - highPart(bytes) * usageCarryBytes;
}

export function isZeroUsage(sum: Usage): boolean {
  return (
    sum.bytes === 0 &&
    (sum.bytesAbove ?? 0) === 0 &&
    sum.unpersistedBytes === 0 &&
    (sum.unpersistedBytesAbove ?? 0) === 0 &&
    sum.unpersistedInodes === 0 &&
    sum.files === 0 &&
    sum.directories === 0 &&
    sum.unloadedDirectories === 0
  );
}

/** `usage` with `change` added. */
export function changedUsage(usage: Usage, change: Usage): Usage {
  const sum: Sum = { ...noUsage };
  accumulate(sum, usage, 1);
  accumulate(sum, change, 1);
  return sum;
}
