/** Reads the directories of a bucket from the masters. No cache is used, so results are current. */
import { undefinedOn } from "../../../lib/errors.ts";
import { masterApi } from "../../../rpc/protocol/master-api.ts";
import { digestXattr } from "../../../rpc/inode-rules/xattr.ts";
import { bucketPath, isKeyComponent } from "../paths.ts";
import type { S3Request } from "../request.ts";
import type { Directories } from "./directory-cursor.ts";

/** @param isContinued The request continues a listing, which has already synced with the UFS. */
export function bucketTree(
  { gateway, client, bucket }: S3Request,
  isContinued: boolean,
): Directories {
  const root = bucketPath(bucket);
  const { operationTimeoutMs: deadlineMs, reads: from } = gateway.config.client;
  const options = { deadlineMs, from, idempotent: true };
  const started = new Set<number>();
  return {
    page({ inode: directory }, after, limit) {
      const isFirstPage = !isContinued && !started.has(directory);
      started.add(directory);
      const request = { directory, after, limit, isFirstPage, namesOnly: true, xattr: digestXattr };
      return client.masters.call(
        masterApi.list,
        { ...request, asObject: true, consistency: "linearizable" },
        options,
      );
    },
    async find(path) {
      if (path !== "" && !path.split("/").every(isKeyComponent)) return undefined;
      // The final slash makes the master look for a prefix behind an object of the same name.
      const found = await client
        .resolve(path === "" ? `${root}/` : `${root}/${path}/`, {
          noSymlinks: true,
          asObject: true,
          xattrs: [digestXattr],
        })
        .catch(undefinedOn("NotFound", "NotDirectory"));
      return found && { status: found.status, xattr: found.xattrs?.[0]?.value };
    },
  };
}
