/**
 * `Inode.trash`: why and how an inode is kept although a name of it was deleted or replaced.
 *
 * Invariants
 * 1. The record is absent if none of its fields is set (`withPatch`).
 * 2. `retained` is set exactly if the inode's only link is in its mount's `kept` directory.
 * 3. A spare link is the last of several links. Once it is the only one, `retained` replaces `spare`.
 */
import {
  appended,
  boolean,
  type Infer,
  list,
  name,
  struct,
  unsigned,
} from "../../../lib/codec/schema.ts";
import type { Position } from "../../../lib/ids.ts";
import { rights } from "../../../rpc/protocol/acls.ts";
import { inodeId } from "../../../rpc/protocol/ids.ts";

/** The directory that an entry has left, and the protection that it had (retention/origin.ts). */
export const origin = struct({
  parent: inodeId,
  /** The parent's rights at that time. */
  rights,
  /** The distinct rights of the parent and its ancestors, except those that let everybody pass. */
  guards: list(rights),
  /** The outermost ancestors of the parent, nearest first, in case the parent is deleted. */
  ancestors: appended(list(inodeId)),
});
export type Origin = Infer<typeof origin>;

/** Describes an inode that is kept outside the namespace (namespace/retain.ts). */
const retained = struct({
  /** Log position of the command that retained it. */
  position: unsigned<Position>(),
  /** A user deleted it. Otherwise it is an earlier output of a job. */
  isTrash: boolean,
  /** False for an empty directory, which has no entry in the UFS. */
  isStored: boolean,
  origin,
  /** Its size at that time, and the mount roots and quotas at which it counts. */
  charge: struct({ directories: list(inodeId), bytes: unsigned(), inodes: unsigned() }),
  /** The inode was created in the trash, so nobody can have opened it by a name. */
  isFrozen: appended(boolean),
});
export type Retained = Infer<typeof retained>;

export const inodeTrash = struct({
  retained: appended(retained),
  /** Its `trashedFile` row, while any of its names is in the trash (retention/trash-items.ts). */
  trashedFile: appended(unsigned()),
  /** Its spare link, which `nlink` includes (trash/spare-links.ts). */
  spare: appended(
    struct({
      /** The directory that holds the spare link. */
      parent: inodeId,
      /** Set if the inode has exactly one other link. Clients see only that link. */
      shownLink: appended(struct({ parent: inodeId, name })),
    }),
  ),
});
export type InodeTrash = Infer<typeof inodeTrash>;
