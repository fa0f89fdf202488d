/**
 * Directory markers: empty objects whose key ends in a slash. The masters record which directories
 * have one; see master/state/commands/namespace/implicit-directories.ts.
 */
import type { WeirClient } from "../../client/client.ts";
import { undefinedOn } from "../../lib/errors.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";

/**
 * Returns whether a directory is an object, given its status from a listing of it. An empty
 * directory that was made by mkdir is one too, or it would be invisible.
 */
export function isMarker({ prefix, loaded, size }: FileStatus): boolean {
  return prefix === undefined ? loaded && size === 0 : prefix === "marked";
}

/** Like `isMarker`, but first lets the masters load or sync the directory, if that is due. */
export async function findsMarker(client: WeirClient, directory: FileStatus): Promise<boolean> {
  const listed = client.listedStatus(directory.inode);
  return isMarker((await listed.catch(undefinedOn("PermissionDenied", "NotFound"))) ?? directory);
}
