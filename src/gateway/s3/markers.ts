/**
 * Directory markers: empty objects whose key ends in a slash. A marker is a directory that has the
 * attribute `digestXattr`. Any empty directory is shown as a marker too, so that none is invisible.
 */
import type { WeirClient } from "../../client/client.ts";
import { atDeepPlace } from "../../client/files/deep-places.ts";
import { hasCode, undefinedOn, WeirError } from "../../lib/errors.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import { digestXattr } from "./objects/record.ts";

/**
 * Creates the directory at `path` and its parents if necessary, and makes it a marker.
 * @param beneath The path of the bucket.
 * @param digest The value of `digestXattr`.
 * @throws WeirError `VersionConflict` if `exclusive` is set and the marker exists; `NotDirectory`
 */
export function putMarker(
  client: WeirClient,
  beneath: string,
  path: string,
  digest: Uint8Array,
  { exclusive = false }: { readonly exclusive?: boolean | undefined } = {},
): Promise<FileStatus> {
  const { inodes, owner } = client;
  const options = { kind: "directory", mode: 0o777, umask: 0o022, implicit: true } as const;
  return atDeepPlace(client, { path, beneath }, async ({ parent, name, below }) => {
    let directory = parent;
    for (const next of [name, ...below]) {
      const { inode, kind } =
        (await inodes
          .makeNode(directory, next, { ...options, ...owner })
          .catch(undefinedOn("AlreadyExists"))) ?? (await inodes.lookup(directory, next));
      if (kind !== "directory") {
        throw new WeirError("NotDirectory", `Cannot create "${path}/": "${next}" is a ${kind}`);
      }
      directory = inode;
    }
    try {
      const how = exclusive ? "create" : "set";
      const status = await inodes.setXattr(directory, digestXattr, digest, how);
      if (status.nlink > 0) return status;
      throw new WeirError("NotFound", `Cannot create "${path}/": it was removed meanwhile`);
    } catch (error) {
      if (!hasCode(error, "AlreadyExists")) throw error;
      throw new WeirError("VersionConflict", `Cannot create "${path}/": it exists already`);
    }
  });
}
