/**
 * Types of the namespace changes, such as new files and renames, that a client commits in batches.
 */
import type { InodeId, SessionId } from "../../lib/ids.ts";
import type { ClientCommand } from "../../rpc/protocol/client-commands.ts";
import type { ToDisk } from "../../rpc/protocol/durability.ts";
import type { FileStatus, Timestamp, WriteType } from "../../rpc/protocol/namespace.ts";
import type { NewFileChange, ReservedId } from "../../rpc/protocol/reserved-inodes.ts";
import type { Ownership } from "../file-system.ts";

/** An inode id reserved in advance for a new file. It becomes invalid if the session expires. */
export interface ReservedInode extends ReservedId {
  readonly session: SessionId;
}

/** The name of a new inode, and the mode and owner that were given when it was created. */
interface NewEntry extends Ownership {
  readonly reserved: ReservedInode;
  readonly parent: InodeId;
  readonly name: string;
}

export interface NewFile extends NewEntry {
  readonly kind: "createFile";
  readonly writeType?: WriteType | undefined;
  /**
   * Whether the data must be synced in a disk tier before the commit. Without a disk, a `required`
   * file is written through an ordinary handle, whose close waits for the UFS.
   */
  readonly toDisk?: ToDisk | undefined;
  /** The whole content. It must not change until the commit has ended. */
  readonly data: Uint8Array;
  /**
   * The chmod, chown and setxattr calls made since creation, in order. At most `maxNewFileChanges`.
   */
  readonly changes: readonly NewFileChange[];
  /** The timestamps to store, which applications may already have read or set before the commit. */
  readonly times: Pick<FileStatus, "atime" | "mtime" | "ctime">;
  /** The creation time, if it was reported to applications as the time of the directory. */
  readonly seenAt?: Timestamp | undefined;
}

export interface NewNode extends NewEntry {
  readonly kind: "createNode";
  readonly fileKind: "directory" | "symlink";
  readonly target?: string | undefined;
  /** The creation time that was reported to applications before the commit. */
  readonly seenAt: Timestamp;
  /** Also asks for an exclusive lease on the new directory. */
  readonly leaseDirectory?: boolean | undefined;
}

/**
 * A command that is sent to the masters unchanged. Do not use it on a file that this client has
 * open, or to rename a directory. Those cases need extra steps, which the `FileSystem` methods
 * take.
 */
type PlainCommand = Extract<
  ClientCommand,
  { kind: "link" | "unlink" | "rmdir" | "rename" | "setAttributes" }
>;

export type Operation = NewFile | NewNode | PlainCommand;
