/** The RPC handler that opens many paths for reading at once. */
import { setMaxListeners } from "node:events";
import { basename } from "node:path/posix";
import type { Infer } from "../../lib/codec/schema.ts";
import { batchesOf } from "../../lib/collections/batches.ts";
import { hasCode, toWeirError, WeirError } from "../../lib/errors.ts";
import { ownLoopIteration } from "../../lib/event-loop.ts";
import type { InodeId } from "../../lib/ids.ts";
import { quoted } from "../../lib/truncate-text.ts";
import { permission } from "../../rpc/inode-rules/access.ts";
import { maxResolvedFiles, maxResolvedPathBytes } from "../../rpc/protocol/bulk-reads.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { Actor, FileStatus } from "../../rpc/protocol/namespace.ts";
import { requireAccess } from "../auth/read-permissions.ts";
import type { Inode } from "../state/core/model.ts";
import { type Found, statusOf } from "../state/core/queries.ts";
import { withDataSet } from "../state/core/data-sets.ts";
import { pathSteps, resolvePath } from "../state/namespace/path-walk.ts";
import { listedLayouts } from "./access/block-tokens.ts";
import {
  isNeverSynced,
  type MasterParts,
  type MasterServer,
  readBarrier,
  waitForUfs,
} from "./context.ts";
import { revalidatePath } from "./fresh-paths.ts";
import { leaseBarrier } from "./lease-barrier.ts";
import { lookupCoverOf } from "./lookup-covers.ts";
import { checkLength, checkTrailingSlash, missing } from "./namespace/lookups.ts";
import { whenLoaded } from "./namespace/loading.ts";

type Lookup = Infer<typeof masterApi.resolveFiles.response>["lookups"][number];

/** Symbolic links can make a path expensive, so a batch must not run in one event loop iteration. */
const pathsPerIteration = 16;

export function serveResolveFiles(server: MasterServer, parts: MasterParts): void {
  const { metastore } = parts;

  server.handle(
    masterApi.resolveFiles,
    async ({ paths, keep, parent: start, caller, holder }, call) => {
      const { signal } = call;
      requireFew(paths);
      setMaxListeners(0, signal);
      await readBarrier(parts, "linearizable", call);
      // This walks all paths in one iteration, so those with symbolic links are loaded singly below.
      // A follower serves a batch of known files, and redirects it at the first other one.
      const together = { caller, start, isBackground: keep !== undefined, noSymlinks: true };
      const loading = parts.leading()?.observer.loadPaths(paths, together, signal);
      if (loading !== undefined) await waitForUfs(parts, signal, loading);
      const options = { caller, start, follow: true, noSymlinks: start !== undefined };
      const read = {
        consistency: "linearizable",
        caller,
        holder,
        mayLoad: keep === "load",
      } as const;
      const lookups: Lookup[] = [];
      const addLookup = (inode: Inode, parent: InodeId, name: string) => {
        const asked = {
          parent,
          name,
          caller,
          holder,
          withCover: { expired: [] },
          needsParent: true,
        };
        const cover = lookupCoverOf(parts, asked, inode, call.principal);
        const status = withDataSet(metastore, statusOf(inode));
        if (cover) lookups.push({ appliedIndex: metastore.appliedIndex, name, status, cover });
      };
      const open = async ({ path, willRead }: (typeof paths)[number]) => {
        checkLength(path);
        const directories = () =>
          Array.from(pathSteps(metastore, path, options), ({ directory }) => directory);
        await leaseBarrier(parts, read, directories, call);
        if (!isNeverSynced(parts)) await revalidatePath(parts, path, options, signal);
        const find = () => resolvePath(metastore, path, options);
        const respond = (found: Found) => {
          if (!found.found && found.indexed !== undefined) {
            const { root, rest } = found.indexed;
            return { kind: "indexed", root: root.id, rest } as const;
          }
          const status = readable(parts, found, { path, caller });
          if (start !== undefined && found.found)
            addLookup(found.inode, found.parent!, basename(path));
          return status;
        };
        return whenLoaded(parts, find, call, respond, { ...options, path, willRead });
      };
      const opening: Promise<Awaited<ReturnType<typeof open>> | WeirError>[] = [];
      for (const some of batchesOf(paths, pathsPerIteration)) {
        if (opening.length > 0) await ownLoopIteration();
        for (const each of some)
          opening.push(
            open(each).catch((thrown: unknown) => toWeirError(thrown, "Cannot resolve a path")),
          );
      }
      const opened = await Promise.all(opening);
      signal.throwIfAborted();
      for (const each of opened) if (hasCode(each, "NotLeader")) throw each;
      const { appliedIndex } = metastore;
      const found = opened.flatMap((status) =>
        status instanceof WeirError || status.kind === "indexed" ? [] : { status },
      );
      const outcomes = opened.map((each) =>
        each instanceof WeirError
          ? { kind: "failed" as const, code: each.code, message: each.message }
          : each.kind === "indexed"
            ? each
            : { kind: "found" as const, inode: each.inode },
      );
      return {
        appliedIndex,
        outcomes,
        lookups,
        ...(await listedLayouts(parts, found, read, call)),
      };
    },
  );
}

/** Returns the status of a regular file that the caller may read, and otherwise throws. */
function readable(
  { metastore }: MasterParts,
  found: Found,
  { path, caller }: { readonly path: string; readonly caller: Actor },
): FileStatus {
  const operation = `Cannot read ${quoted(path)}`;
  if (!found.found) throw missing(found.code, operation, caller);
  const { inode } = found;
  checkTrailingSlash(path, inode);
  requireAccess(metastore, caller, inode, permission.read, operation);
  if (inode.kind === "file") return statusOf(inode);
  const code = inode.kind === "directory" ? "IsDirectory" : "InvalidArgument";
  throw new WeirError(code, `${operation}: it is a ${inode.kind}, expected a file`);
}

function requireFew(paths: readonly { readonly path: string }[]): void {
  const bytes = paths.reduce((sum, { path }) => sum + path.length, 0);
  if (paths.length <= maxResolvedFiles && bytes <= maxResolvedPathBytes) return;
  throw new WeirError(
    "InvalidArgument",
    `Cannot resolve ${paths.length} paths of ${bytes} bytes: expected at most ${maxResolvedFiles} of ${maxResolvedPathBytes}`,
  );
}
