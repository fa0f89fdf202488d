/** The inodes and directory entries that a command addresses. */
import type { InodeId } from "../../../lib/ids.ts";
import type { Link } from "./model.ts";

/** A directory entry that a command creates, changes or removes. */
export interface Entry extends Link {
  /**
   * What the command does with a directory of this name: it needs all its entries to be loaded
   * (`listed`), takes it out of its place with them (`removed`), or renames it (`moved`).
   */
  readonly contents?: "listed" | "removed" | "moved" | undefined;
  /** The rest of the path. The command creates the directories that are missing from it. */
  readonly below?: readonly string[] | undefined;
  /** The command also removes the implicit directories above that become empty. */
  readonly prune?: boolean | undefined;
  /** The command only checks that it could create the entry. */
  readonly unnamed?: boolean | undefined;
}

/**
 * An inode or entry that a command addresses. It is loaded from the UFS and from disk in advance,
 * and checked for visibility, directory leases and reservations by conditional writes.
 */
export type Target = InodeId | Entry;

/** Returns the inode that a target is, or the directory that contains it. */
export function inodeOfTarget(target: Target): InodeId {
  return typeof target === "number" ? target : target.parent;
}
