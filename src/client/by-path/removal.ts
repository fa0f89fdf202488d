/**
 * Removes trees. The masters normally do the work; if too many tree operations are running, the
 * client removes the entries one by one.
 */
import { hasCode } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { InodeClient } from "../inode-client.ts";
import type { ParentAndName } from "../path-names.ts";

/** Number of concurrent unlinks. */
const removedAtOnce = 64;

/** Removes a tree, except for entries that the caller is not permitted to remove. */
export async function removeTree(
  inodes: InodeClient,
  directory: InodeId,
  { parent, name }: ParentAndName,
): Promise<void> {
  try {
    await inodes.deleteTree(parent, name);
  } catch (error) {
    if (!hasCode(error, "NotEmpty")) throw error;
    await empty(inodes, directory);
    await inodes.rmdir(parent, name);
  }
}

async function empty(inodes: InodeClient, directory: InodeId): Promise<void> {
  let running: Promise<void>[] = [];
  for await (const { name, status } of inodes.list(directory)) {
    const location = { parent: directory, name };
    if (status.kind === "directory") await removeTree(inodes, status.inode, location);
    else running.push(inodes.unlink(directory, name));
    // Avoid an unhandled rejection; `Promise.all` reports the error later.
    running.at(-1)?.catch(() => undefined);
    if (running.length < removedAtOnce) continue;
    await Promise.all(running);
    running = [];
  }
  await Promise.all(running);
}
