/**
 * Sums of inodes: what one inode weighs, and how weights add up. Pure.
 *
 * Invariant: `bytes` and `unpersistedBytes` of a sum are 0 … `usageCarryBytes` - 1, whatever it is made of; what is more, or
 * less than nothing, is in the parts above them. So sums of any sizes are exact, and nothing has one form.
 */
import type { InodeId } from "../../../lib/ids.ts";
import { type Usage, usageCarryBytes } from "../../../rpc/protocol/namespace.ts";
import type { Inode } from "../core/model.ts";

export const noUsage: Readonly<Sum> = {
  bytes: 0,
  unpersistedBytes: 0,
  files: 0,
  directories: 0,
  unloadedDirectories: 0,
  bytesAbove: 0,
  unpersistedBytesAbove: 0,
};
/** Most inodes are made like this. */
const emptyFile: Usage = { ...noUsage, files: 1 };
const loadedDirectory: Usage = { ...noUsage, directories: 1 };
const unloadedDirectory: Usage = { ...noUsage, directories: 1, unloadedDirectories: 1 };

/** What an inode adds to the directories above it, without what lies below it. */
export function weightOf(inode: Inode): Usage {
  if (inode.kind === "directory") return inode.loaded ? loadedDirectory : unloadedDirectory;
  if (inode.size === 0) return emptyFile;
  return {
    bytes: inode.size,
    unpersistedBytes: inode.persistence === "persisted" ? 0 : inode.size,
    files: 1,
    directories: 0,
    unloadedDirectories: 0,
  };
}

/** A sum that changes; its parts may be negative. */
export type Sum = { -readonly [K in keyof Usage]-?: number };

/** The sum of a directory, which begins with nothing. */
export function sumOf(checksums: Map<InodeId, Sum>, directory: InodeId): Sum {
  let sum = checksums.get(directory);
  if (sum === undefined) checksums.set(directory, (sum = { ...noUsage }));
  return sum;
}

/** Adds `usage` to `sum`, or takes it away. */
export function accumulate(sum: Sum, usage: Usage, sign: 1 | -1): void {
  if (usage === emptyFile) {
    sum.files += sign;
    return;
  }
  accumulateBytes(sum, "bytes", usage, sign);
  accumulateBytes(sum, "unpersistedBytes", usage, sign);
  sum.files += sign * usage.files;
  sum.directories += sign * usage.directories;
  sum.unloadedDirectories += sign * usage.unloadedDirectories;
}

function accumulateBytes(
  sum: Sum,
  part: "bytes" | "unpersistedBytes",
  usage: Usage,
  sign: 1 | -1,
): void {
  // Once for each directory above a change: putting the name together would take longer than all the rest.
  const above = part === "bytes" ? "bytesAbove" : "unpersistedBytesAbove";
  if (usage[part] === 0 && (usage[above] ?? 0) === 0) return;
  const whole = Math.floor(usage[part] / usageCarryBytes);
  const rest = sum[part] + sign * (usage[part] - whole * usageCarryBytes);
  const carry = Math.floor(rest / usageCarryBytes);
  sum[part] = rest - carry * usageCarryBytes;
  sum[above] += sign * ((usage[above] ?? 0) + whole) + carry;
}

export function isNothing(sum: Usage): boolean {
  return (
    sum.bytes === 0 &&
    (sum.bytesAbove ?? 0) === 0 &&
    sum.unpersistedBytes === 0 &&
    (sum.unpersistedBytesAbove ?? 0) === 0 &&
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
