/**
 * Commands for inodes whose ids the client knows in advance. A client can then show a new file to
 * programs and store its data before the file exists, and commit all of it in one command.
 */
import {
  boolean,
  bytes,
  type Infer,
  list,
  name,
  optional,
  struct,
  union,
  unsigned,
  word,
} from "../../lib/codec/schema.ts";
import { inodeId as inode, workerId, writeId } from "./ids.ts";
import { timestamp, writeType } from "./namespace.ts";

export const inodesPerReservation = 256;
export const maxReservationsPerSession = 64;
/** Maximum length of `changes` in `createFile`. */
export const maxNewFileChanges = 16;

/** A reserved id. `writeId` identifies its reservation, and names the new file's block file. */
export const reservedId = struct({ inode, writeId });
export type ReservedId = Infer<typeof reservedId>;

const newFileChange = union({
  setAttributes: {
    mode: optional(unsigned()),
    uid: optional(unsigned()),
    gid: optional(unsigned()),
  },
  setXattr: { name, value: bytes, how: word("set", "create", "replace") },
});
export type NewFileChange = Infer<typeof newFileChange>;

export const reservedInodeCommands = {
  /**
   * Reserves `inodesPerReservation` consecutive ids, each for one use by this session. Result: `id`
   * is the first, and `writeId` identifies the reservation.
   */
  reserveInodes: {},
  /** Ends a reservation. Data that was stored for its unused ids is reclaimed. Idempotent. */
  releaseInodes: { writeId },
  /**
   * Acts as an exclusive `create`, a `commit` and `changes`, in that order and with their checks.
   * The name is not revalidated against the UFS; see the `checkName` method. Fails with `Stale` if
   * the file has to be written under a lease instead: a holder accepts no data, the file is
   * write-through or exceeds a block, or its path has a replica policy. Result: as for `create`.
   */
  createFile: {
    parent: inode,
    name,
    reserved: reservedId,
    mode: unsigned(),
    uid: unsigned(),
    gid: unsigned(),
    umask: optional(unsigned()),
    writeType: optional(writeType),
    byDefault: optional(boolean),
    /** The whole block file `reserved`, of at most one block. Absent for an empty file. */
    content: optional(struct({ size: unsigned(), holders: list(workerId), wanted: unsigned() })),
    changes: list(newFileChange),
    /** The times that programs have seen. A ctime in the future or long past is ignored. */
    times: struct({ atime: timestamp, mtime: timestamp, ctime: timestamp }),
    /** Leaves the file as a draft with its write lease, instead of queuing its write-back. */
    staysOpen: boolean,
  },
} as const;
