/**
 * Removes trees. Masters do that by themselves, except while very many
 * operations on trees are in flight: then the names go one by one from here.
 */
import { hasCode } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { InodeClient } from "../inode-client.ts";
import type { PathPlace } from "../path-names.ts";

/** Names that are removed side by side. */
const removedAtOnce = 64;

/** Removes a directory and all below it; what the caller may not remove stays. */
export async function removeTree(
  inodes: InodeClient,
  directory: InodeId,
  { parent, name }: PathPlace,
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
    const place = { parent: directory, name };
    if (status.kind === "directory") await removeTree(inodes, status.inode, place);
    else running.push(inodes.unlink(directory, name));
    // Its failure is for who awaits them all, however long that takes.
    running.at(-1)?.catch(() => undefined);
    if (running.length < removedAtOnce) continue;
    await Promise.all(running);
    running = [];
  }
  await Promise.all(running);
}
