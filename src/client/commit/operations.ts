/** The operations that `Commits` executes. */
import type { InodeId, SessionId } from "../../lib/ids.ts";
import type { ClientCommand } from "../../rpc/protocol/client-commands.ts";
import type { FileStatus, Timestamp, WriteType } from "../../rpc/protocol/namespace.ts";
import type { NewFileChange, ReservedId } from "../../rpc/protocol/reserved-inodes.ts";
import type { Ownership } from "../file-system.ts";

/** An inode id for one new inode. It is void once its session has expired. */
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
  /** The whole content. It must not change until the commit has ended. */
  readonly data: Uint8Array;
  /** Later chmod, chown and setxattr calls in their order, at most `maxNewFileChanges`. */
  readonly changes: readonly NewFileChange[];
  /** The file's final times, as programs have seen or set them. */
  readonly times: Pick<FileStatus, "atime" | "mtime" | "ctime">;
}

export interface NewNode extends NewEntry {
  readonly kind: "createNode";
  readonly fileKind: "directory" | "symlink";
  readonly target?: string | undefined;
  /** The time of creation that programs have seen. */
  readonly seenAt: Timestamp;
  /** Also asks for an exclusive lease on the new directory. */
  readonly leaseDirectory?: boolean | undefined;
}

/**
 * A command that is sent as it is. It must not concern a file that is open in `InodeClient`, or
 * rename a directory: those need the extra steps of the `FileSystem` methods.
 */
type PlainCommand = Extract<
  ClientCommand,
  { kind: "unlink" | "rmdir" | "rename" | "setAttributes" }
>;

export type Operation = NewFile | NewNode | PlainCommand;
