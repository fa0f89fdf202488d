/** Builds a sample file status, as the masters would return it. */
import { type InodeId, rootMountId } from "../../src/lib/ids.ts";
import type { FileStatus } from "../../src/rpc/protocol/namespace.ts";

export function statusOfFile(inode: number, version = 1): FileStatus {
  return {
    inode: inode as InodeId,
    kind: "file",
    mode: 0o644,
    uid: 0,
    gid: 0,
    size: 0,
    nlink: 1,
    version,
    atime: { sec: 10, nsec: 1 },
    mtime: { sec: 11, nsec: 2 },
    ctime: { sec: 12, nsec: 3 },
    mountId: rootMountId,
    persistence: "none",
    loaded: true,
    mountPoint: false,
    target: undefined,
    lineageId: undefined,
    writeType: undefined,
  };
}
