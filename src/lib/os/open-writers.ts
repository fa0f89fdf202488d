/** Finds out whether any process has a file open for writing. */
import { statfs } from "node:fs/promises";
import { constants } from "node:os";
import { loadCLibrary } from "./libc.ts";

const [F_SETSIG, F_SETLEASE, F_RDLCK, F_UNLCK] = [10, 1024, 0, 2];
/** ext4, XFS, Btrfs, tmpfs, overlayfs, ZFS and F2FS. Others may have writers on other hosts. */
const localTypes = [0xef53, 0x58465342, 0x9123683e, 0x01021994, 0x794c7630, 0x2fc12fc1, 0xf2f52010];

/** Takes a read-only descriptor. Returns undefined if the answer is unknown. */
export type HasWriter = (fd: number) => boolean | undefined;

/** Returns the test for the files below `directory`. They must be the caller's, unless it is root. */
export async function writerTestFor(directory: string): Promise<HasWriter> {
  const libc = await loadCLibrary().catch(() => undefined);
  if (!libc || !localTypes.includes((await statfs(directory)).type)) return () => undefined;
  const fcntl = libc.declare("int fcntl(int, int, ...)");
  // The kernel refuses a read lease on a file that has a writer.
  return (fd) => {
    // A writer that arrives during the lease raises a signal. SIGIO, the default, would end us.
    if (fcntl(fd, F_SETSIG, "int", constants.signals.SIGURG) !== 0) return undefined;
    if (fcntl(fd, F_SETLEASE, "int", F_RDLCK) !== 0)
      return libc.errno() === constants.errno.EAGAIN ? true : undefined;
    fcntl(fd, F_SETLEASE, "int", F_UNLCK);
    return false;
  };
}
