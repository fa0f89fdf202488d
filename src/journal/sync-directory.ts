/** Directory fsync. A create, rename or delete is durable only once its directory is synced. */
import { open } from "node:fs/promises";
import { dirname } from "node:path";

/** Makes a directory's entries durable. */
export async function syncDirectory(directory: string): Promise<void> {
  const handle = await open(directory, "r");
  try {
    await handle.sync();
  } finally {
    await handle.close();
  }
}

/** Syncs the ancestors of `directory` after a recursive mkdir, up to `firstCreated`'s parent. */
export async function syncParents(directory: string, firstCreated: string): Promise<void> {
  const top = dirname(firstCreated);
  let at = directory;
  do {
    at = dirname(at);
    await syncDirectory(at);
  } while (at !== top && at !== dirname(at));
}
