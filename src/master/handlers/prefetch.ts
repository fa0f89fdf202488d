/**
 * RPC handler that loads a directory's small files into worker caches before a client reads them.
 */
import { WeirError } from "../../lib/errors.ts";
import { permission } from "../../rpc/posix/access.ts";
import { maxBulkLoadFiles } from "../../rpc/protocol/bulk-reads.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { RpcServer } from "../../rpc/transport/server.ts";
import { requireAccess, requireReachable } from "../auth/read-permissions.ts";
import { primaryLinkOf } from "../state/core/queries.ts";
import { existingInode, type MasterParts } from "./context.ts";

export function servePrefetch(server: RpcServer, parts: MasterParts): void {
  const { metastore } = parts;

  server.handle(masterApi.prefetch, async ({ directory, inodes, near, caller }, { signal }) => {
    const operation = `Cannot prefetch files of directory ${directory}`;
    if (Math.max(inodes.length, near.length) > maxBulkLoadFiles) {
      const reason = `expected at most ${maxBulkLoadFiles} files and workers`;
      throw new WeirError("InvalidArgument", `${operation}: ${reason}`);
    }
    const { bulkLoader, layouts } = await parts.leader(signal);
    requireReachable(metastore, caller, directory, "any");
    const needed = permission.read | permission.execute;
    requireAccess(metastore, caller, existingInode(metastore, directory), needed, operation);
    const wanted = [...new Set(inodes)].filter(
      (inode) =>
        primaryLinkOf(metastore, inode)?.parent === directory &&
        layouts.cacheFlagsOf(inode).cache !== false,
    );
    const files = await bulkLoader.load(wanted, near, { caller, signal });
    return { loaded: files.map(({ id }) => id) };
  });
}
