/** Opens a file whose path somebody else has chosen. */
import { constants, type FileHandle, open, stat } from "node:fs/promises";

/** Returns undefined unless `path` leads to a regular file that can be read. The caller closes it. */
export async function openRegular(path: string): Promise<FileHandle | undefined> {
  // Opening a device can have effects, and opening a FIFO would wait for a writer.
  if ((await stat(path).catch(() => undefined))?.isFile() !== true) return undefined;
  return open(path, constants.O_RDONLY | constants.O_NONBLOCK).catch(() => undefined);
}
