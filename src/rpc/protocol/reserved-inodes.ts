/**
 * Commands that let a client reserve inode ids in advance. It can then give a new file its inode
 * number and send the data to workers first, and create the file on the masters with one command.
 */
import {
  appended,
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
import { returning } from "./command-result.ts";

export const inodesPerReservation = 256;
export const maxReservationsPerSession = 64;
/** Maximum length of `changes` in `createFile`. */
export const maxNewFileChanges = 16;

/**
 * A reserved inode id. `writeId` identifies the reserved range that it comes from, and is also the
 * write id of the new file's block file.
 */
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
   * Reserves `inodesPerReservation` consecutive ids, each for one use by this session. Result:
   * `inode` is the first, and `writeId` identifies the reservation.
   */
  reserveInodes: returning(["inode", "writeId"], {}),
  /**
   * Releases a range of reserved inode ids, and frees any data stored under unused ones.
   * Idempotent.
   */
  releaseInodes: { writeId },
  /**
   * Creates a file exclusively, sets its content and applies `changes`, with the same checks as the
   * separate commands. Returns the same result as `create`. It does not check again whether the
   * name exists in the UFS; the `checkName` method does that.
   *
   * Fails with `Stale` if the client must use a write lease instead. That happens if a listed
   * worker accepts no new data, the file is write-through or exceeds one block, or its path has a
   * replication policy.
   */
  createFile: returning(["status", "writeId?"], {
    parent: inode,
    name,
    reserved: reservedId,
    mode: unsigned(),
    uid: unsigned(),
    gid: unsigned(),
    umask: optional(unsigned()),
    writeType: optional(writeType),
    byDefault: optional(boolean),
    /**
     * The size of the file's data (at most one block), the workers that already store it, and the
     * desired number of replicas. Absent for an empty file.
     */
    content: optional(struct({ size: unsigned(), holders: list(workerId), wanted: unsigned() })),
    changes: list(newFileChange),
    /** The timestamps already reported to applications. An implausible ctime is ignored. */
    times: struct({ atime: timestamp, mtime: timestamp, ctime: timestamp }),
    /** Set if the client is still writing the file. It gets a write lease, and write-back waits. */
    staysOpen: boolean,
    /** The time of creation, which the client has shown as the directory's mtime and ctime. */
    seenAt: appended(timestamp),
    /** With `staysOpen`, grants no lease, because the client has nothing to write yet. */
    withoutLease: appended(boolean),
  }),
} as const;
