/** RPC handlers for namespace reads. Those for layouts and for space have files of their own. */
import { WeirError } from "../../../lib/errors.ts";
import type { InodeId, Position } from "../../../lib/ids.ts";
import { quoted } from "../../../lib/truncate-text.ts";
import { permission } from "../../../rpc/inode-rules/access.ts";
import { isHeld, firstConflictingLock } from "../../../rpc/inode-rules/locks.ts";
import { partsXattr } from "../../../rpc/inode-rules/xattr.ts";
import { masterApi } from "../../../rpc/protocol/master-api.ts";
import { type Actor, type FileKind, maxNameBytes, uidOf } from "../../../rpc/protocol/namespace.ts";
import { layoutWindowBytes } from "../../../rpc/protocol/types/layouts.ts";
import { statusForOpen } from "../../state/context/immutable.ts";
import { locksOf } from "../../state/content/locks.ts";
import {
  primaryLinkOf,
  dataPoliciesOf,
  type Found,
  inodeOf,
  isDataSetRoot,
  isReachable,
  isWithin,
  lookup,
  mountInfoOf,
  mountsOf,
  clusterOf,
  mountTargetOf,
  pathOf,
  statusOf,
  xattrOf,
} from "../../state/core/queries.ts";
import { recordRootDisks } from "../../ufs-sync/disk-workers.ts";
import { pathSteps, resolvePath } from "../../state/namespace/path-walk.ts";
import { withDataSet } from "../../state/core/data-sets.ts";
import { hasPendingAttributes } from "../../state/writeback/pending-attributes.ts";
import type { Mount } from "../../state/core/model.ts";
import { treeOpInfoOf } from "../../state/tree-ops/info.ts";
import { isListed, xattrRefusal } from "../../state/access/xattr-permissions.ts";
import {
  countWritebackOpsAt,
  listDirectory,
  treeOpsPage,
  yieldBeforeListing,
  xattrNames,
} from "../../reads/listings.ts";
import { isOutdatedDigest, readableXattrs, withUfsEtag, withXattr } from "../../reads/xattrs.ts";
import {
  existingInode,
  revalidate,
  isFresh,
  isFreshAtLeader,
  isNeverSynced,
  type MasterParts,
  type MasterServer,
  noInode,
  readBarrier,
  withReadBarrier,
  waitForUfs,
} from "../context.ts";
import {
  requireOpenable,
  requireReachable,
  requireAccess,
  requireSuperuser,
} from "../../auth/read-permissions.ts";
import { isKnownOwner } from "../access/session-owners.ts";
import { listedLayouts, withLayout } from "../access/block-tokens.ts";
import { ordinaryUserOf } from "../../../security/principal.ts";
import { isHidden, mayTraverse } from "../../state/access/visibility.ts";
import { acquireForListing, lifetimesOf, listedLease } from "../directory-leases.ts";
import { revalidatePath, revalidateWithLikelyNext } from "../fresh-paths.ts";
import { leaseBarrier, treeBarrier, withBarriers } from "../lease-barrier.ts";
import { lookupCoverOf } from "../lookup-covers.ts";
import { withProperties } from "../properties.ts";
import { propertyLimitsOf } from "../../state/mounts/buckets.ts";
import { propertyFault } from "../../../lib/object-properties.ts";
import { asObjects, untilClosed } from "../overwritten-files.ts";
import { beforeOverwrite, hidesPrevious } from "../../state/extents/previous-content.ts";
import { workerTimeoutsOf } from "../../workers/failure-detector.ts";
import { describeCaller } from "../../state/access/permissions.ts";
import type { Inode } from "../../state/core/model.ts";
import {
  isForWriting,
  revalidateOpened,
  whenLoaded,
  isColdAtLeader,
  loadAttributes,
} from "./loading.ts";
import { serveLayouts } from "./layouts.ts";
import { serveSpace } from "./space.ts";

/** Maximum entries per listing page. A page's inodes are read in one event loop iteration. */
const maxPageSize = 500;
/** Larger than Linux's PATH_MAX, because programs can build deeper trees with relative paths. */
const maxPathBytes = 65_536;

export function serveNamespace(server: MasterServer, parts: MasterParts): void {
  const { metastore, config } = parts;
  const appliedIndex = () => metastore.appliedIndex;
  const atDataSet = ({ root, rest }: { readonly root: Inode; readonly rest: string }) => {
    const status = withDataSet(metastore, statusOf(root));
    return { appliedIndex: appliedIndex(), status, rest, parent: undefined, cover: undefined };
  };

  server.handle(masterApi.lookup, (request, call) => {
    const { parent, name, consistency, caller, holder } = request;
    const respond = (found: Found) => {
      if (!found.found && found.indexed) return atDataSet(found.indexed);
      const freshForMs = freshForMsOf(parts, parent, name);
      if (!found.found)
        throw missing(found.code, `Cannot look up ${quoted(name)}`, caller, freshForMs);
      return {
        appliedIndex: appliedIndex(),
        status: withDataSet(metastore, statusOf(found.inode)),
        cover: lookupCoverOf(parts, request, found.inode, call.principal),
        freshForMs,
      };
    };
    checkLength(name);
    const find = () => lookup(metastore, parent, name, caller);
    const read = () => whenLoaded(parts, find, call, respond);
    const isCold = isColdAtLeader(parts, find);
    const found = withBarriers(parts, { consistency, holder, target: parent, isCold }, call, () =>
      consistency === "stale" || isFresh(parts, parent, name)
        ? read()
        : revalidateWithLikelyNext(parts, parent, name, call.signal).then(read),
    );
    if (request.withLayout === true) return withLayout(parts, found, request, call);
    if (request.withCover === undefined) return found;
    // Without a lease, an open must ask again, since the file may be written in between.
    return Promise.resolve(found).then((response) =>
      response.cover?.own === undefined ? response : withLayout(parts, response, request, call),
    );
  });

  server.handle(masterApi.resolve, (request, call) => {
    const { path, consistency, caller, follow, noSymlinks, holder, forReading } = request;
    const options = { caller, follow, noSymlinks };
    const respond = (found: Found) => {
      if (!found.found && found.indexed) return atDataSet(found.indexed);
      if (!found.found) throw missing(found.code, `Cannot find ${quoted(path)}`, caller);
      const { parent } = found;
      const inode = request.asObject === true ? beforeOverwrite(found.inode) : found.inode;
      checkTrailingSlash(path, inode);
      if (forReading === true) requireOpenable(metastore, caller, inode, permission.read);
      const readsObject = request.asObject === true || request.withProperties === true;
      if (forReading === true && readsObject && hidesPrevious(inode, caller))
        throw new WeirError("Stale", `Cannot read ${quoted(path)}: it is being overwritten`);
      const xattrs = request.xattrs && readableXattrs(metastore, caller, inode, request.xattrs);
      const plain = withDataSet(metastore, statusOf(inode));
      const status = xattrs ? withUfsEtag(metastore, caller, plain) : plain;
      const given = request.checkProperties;
      const fault = given && propertyFault(given, propertyLimitsOf(metastore, inode));
      return { appliedIndex: appliedIndex(), status, parent, xattrs, propertyFault: fault };
    };
    checkLength(path);
    const find = () => resolvePath(metastore, path, options);
    const needsProperties = forReading === true && request.withProperties === true;
    const willRead = request.willRead && { ...request.willRead, withProperties: needsProperties };
    const whole = { ...options, path, willRead };
    const read = () => whenLoaded(parts, find, call, respond, whole);
    const target = () =>
      Array.from(pathSteps(metastore, path, options), ({ directory }) => directory);
    const resolveNow = () =>
      withBarriers(
        parts,
        { consistency, holder, target, isCold: isColdAtLeader(parts, find) },
        call,
        () =>
          isNeverSynced(parts) || consistency === "stale"
            ? read()
            : revalidatePath(parts, path, options, call.signal).then(read),
      );
    const resolveObject = async () => {
      const first = await resolveNow();
      if (first.status.draft === undefined) return first;
      await untilClosed(parts, [first.status], call.signal);
      return resolveNow();
    };
    const resolve = request.asObject === true ? resolveObject : resolveNow;
    const resolved = needsProperties
      ? withProperties(parts, resolve, call.signal, {
          isDownload: willRead !== undefined,
          withParts: request.xattrs?.includes(partsXattr) === true,
        })
      : resolve();
    if (forReading !== true || request.withLayout !== true) return resolved;
    return withLayout(parts, resolved, request, call);
  });

  server.handle(masterApi.getStatus, (request, call) => {
    const { inode, consistency, caller, access, holder } = request;
    const read = () =>
      hasPendingAttributes(metastore, inode)
        ? loadAttributes(parts, [inode], call.signal).then(respond)
        : respond();
    const respond = () => {
      const node = existingInode(metastore, inode);
      if (access !== undefined) requireOpenable(metastore, caller, node, access);
      const status = statusForOpen(metastore, node);
      return { appliedIndex: appliedIndex(), status };
    };
    return withBarriers(parts, { consistency, holder, target: inode }, call, () => {
      if (isForWriting(access)) return revalidateOpened(parts, inode, call.signal).then(read);
      if (isNeverSynced(parts) || consistency === "stale") return read();
      const link = primaryLinkOf(metastore, inode);
      if (link === undefined || isFresh(parts, link.parent, link.name)) return read();
      return revalidate(parts, link.parent, link.name, call.signal).then(read);
    });
  });

  server.handle(masterApi.isWithin, ({ inode, directory, consistency, holder }, call) =>
    withBarriers(parts, { consistency, holder, target: inode }, call, () => ({
      isWithin: isWithin(metastore, inode, directory),
    })),
  );

  server.handle(masterApi.getXattr, ({ inode, name, consistency, caller, holder }, call) => {
    checkLength(name);
    return withBarriers(parts, { consistency, holder, target: inode }, call, () => {
      const node = existingInode(metastore, inode);
      const operation = `Cannot read attribute ${quoted(name)} of inode ${inode}`;
      const refusal = xattrRefusal(metastore, caller, node, { name, isWrite: false });
      if (refusal !== undefined)
        throw new WeirError(refusal.code, `${operation}: ${refusal.detail}`);
      const value = xattrOf(metastore, inode, name);
      if (value === undefined || isOutdatedDigest(metastore, node, name))
        throw new WeirError("NoData", `${operation}: it has no such attribute`);
      return { appliedIndex: appliedIndex(), value };
    });
  });

  server.handle(masterApi.testLock, ({ inode, lock, wait }, call) =>
    withReadBarrier(parts, "linearizable", call, () => {
      const node = existingInode(metastore, inode);
      const { held, waiting, delegation } = locksOf(metastore, inode);
      return {
        appliedIndex: appliedIndex(),
        status: statusOf(node),
        obstacle: firstConflictingLock(lock, held),
        isHeld: isHeld(lock, held),
        isWaiting: waiting.some(({ position }) => position === wait),
        isDelegated: delegation !== undefined,
      };
    }),
  );

  server.handle(masterApi.sessionLocks, ({ inode, session }, call) =>
    withReadBarrier(parts, "linearizable", call, () => {
      const { held, waiting } = isKnownOwner(parts, call.principal, session)
        ? locksOf(metastore, inode)
        : { held: [], waiting: [] };
      return {
        appliedIndex: appliedIndex(),
        held: held.filter((lock) => lock.session === session),
        waits: waiting.filter(({ lock }) => lock.session === session).map((wait) => wait.position),
      };
    }),
  );

  server.handle(masterApi.listXattrs, async ({ inode, consistency, caller, holder }, call) => {
    await readBarrier(parts, consistency, call);
    await leaseBarrier(parts, { consistency, holder }, inode, call);
    const node = existingInode(metastore, inode);
    const readAtIndex = appliedIndex();
    const names = node.xattrCount === undefined ? [] : await xattrNames(metastore, inode);
    const isShown = (name: string) =>
      isListed(caller, name) && !isOutdatedDigest(metastore, node, name);
    return { appliedIndex: readAtIndex, names: names.filter(isShown) };
  });

  server.handle(masterApi.list, async (request, { signal, principal }) => {
    const { directory, after, consistency, caller } = request;
    if (request.lease !== undefined && request.renews === undefined) await parts.leader(signal);
    await readBarrier(parts, consistency, { signal });
    await leaseBarrier(parts, request, directory, { signal });
    if (caller !== "superuser" || request.lease !== undefined)
      await loadAttributes(parts, [directory], signal);
    const found = existingInode(metastore, directory);
    if (found.kind !== "directory") {
      throw new WeirError("NotDirectory", `Cannot list inode ${directory}: it is a ${found.kind}`);
    }
    // Require search (execute) permission as well as read permission, because the listing returns
    // each entry's attributes and not only its name.
    const needed = permission.read | permission.execute;
    requireAccess(metastore, caller, found, needed, `Cannot list inode ${directory}`);
    if (isDataSetRoot(metastore, found)) {
      const status = withDataSet(metastore, statusOf(found));
      return { appliedIndex: appliedIndex(), entries: [], more: false, status };
    }
    if (request.ifCached === true && !(found.loaded && (await isFreshAtLeader(parts, directory)))) {
      return { appliedIndex: appliedIndex(), entries: [], more: true };
    }
    // Only the first page of a listing can trigger a UFS sync.
    const isFirstPage = after === undefined || request.isFirstPage === true;
    if (isFirstPage && consistency !== "stale" && !isNeverSynced(parts)) {
      await revalidate(parts, directory, undefined, signal);
    }
    const limit = Math.min(Math.max(request.limit, 1), maxPageSize);
    for (let leaseId: Position | undefined; ;) {
      // While the directory is loading, return the entries that have arrived so far.
      const upTo =
        inodeOf(metastore, directory)?.loaded === false
          ? await waitForUfs(
              parts,
              signal,
              (await parts.leader(signal)).observer.loadPast(directory, after, signal),
            )
          : undefined;
      leaseId ??= await acquireForListing(parts, request, { signal, principal });
      await yieldBeforeListing(metastore, directory, limit);
      const readAtIndex = appliedIndex();
      const { entries: rows, more } = await listDirectory(metastore, directory, {
        after,
        limit,
        upTo,
      });
      const current = rows.map((entry) =>
        entry.status.mountPoint
          ? { ...entry, status: withDataSet(metastore, entry.status) }
          : entry,
      );
      const entries = request.asObject === true ? await asObjects(parts, current, signal) : current;
      // Refuse to list a directory that is no longer reachable. A job's replaced output directory
      // is emptied in the background, and clients must not see it half empty.
      if (found.nlink > 0 && !isReachable(metastore, directory)) {
        throw new WeirError("NotFound", `Cannot list inode ${directory}: it was removed`);
      }
      // The sync may have brought other rights along with the entries.
      const synced = inodeOf(metastore, directory) ?? found;
      requireAccess(metastore, caller, synced, needed, `Cannot list inode ${directory}`);
      const pending = entries.filter(({ status }) => status.attributesPending === true);
      // An ordinary user sees a file's ETag only if its mode allows reading.
      const needsModes =
        request.namesOnly !== true || (request.xattr !== undefined && caller !== "superuser");
      if (pending.length > 0 && needsModes) {
        await loadAttributes(
          parts,
          pending.map(({ status }) => status.inode),
          signal,
        );
        continue;
      }
      // The directory is still loading, and the entries loaded so far have been deleted. Wait for
      // more, because clients treat an empty page as the end of the listing.
      if (entries.length === 0 && upTo !== undefined) continue;
      const page = {
        appliedIndex: readAtIndex,
        entries:
          request.xattr === undefined
            ? entries
            : await withXattr(metastore, entries, request.xattr, caller),
        more: more || upTo !== undefined,
        status: statusOf(inodeOf(metastore, directory) ?? found),
        // A directory that is still loading has a time only for the names that have arrived.
        freshForMs: freshForMsOf(parts, directory, upTo),
        ...listedLease(parts, request, leaseId),
      };
      if (request.withLayouts !== true) return page;
      // From the first window of a UFS object, the client derives all others.
      const read = { ...request, length: layoutWindowBytes };
      return { ...page, ...(await listedLayouts(parts, entries, read, { signal, principal })) };
    }
  });

  serveLayouts(server, parts);
  serveSpace(server, parts);

  server.handle(masterApi.pathOf, async ({ inode, caller }, { signal }) => {
    await readBarrier(parts, "linearizable", { signal });
    requireReachable(metastore, caller, inode, "first");
    const path = pathOf(metastore, inode);
    if (path === undefined) throw noInode(inode);
    return { path };
  });

  server.handle(masterApi.mounts, async (_request, { signal, principal }) => {
    await readBarrier(parts, "linearizable", { signal });
    const user = ordinaryUserOf(principal);
    const infoOf = (mount: Mount) => {
      // A mounted generation reads through its data set.
      const limited = mount.index?.origin?.mount ?? mount.id;
      const isThrottled = parts.leading()?.rateLimits.isThrottled(limited) === true;
      return { ...mountInfoOf(metastore, mount), ...(isThrottled && { isThrottled }) };
    };
    if (user !== undefined) {
      // Ordinary users get no UFS health reports, because the error texts may name other users'
      // files.
      const open = mountsOf(metastore).filter(({ root }) => mayTraverse(metastore, user, root));
      return { mounts: open.map(infoOf) };
    }
    const mounts = mountsOf(metastore).map((mount) => ({
      ...infoOf(mount),
      unhealthy: parts.registry.unhealthyAt(
        mount.id,
        workerTimeoutsOf(config.master).workerSuspectMs,
      ),
    }));
    return { mounts };
  });

  server.handle(masterApi.mountTargets, async (_request, { signal }) => {
    await readBarrier(parts, "linearizable", { signal });
    // Each worker asks before it reports that it is ready.
    const dispatcher = parts.leading()?.dispatcher;
    if (dispatcher !== undefined) {
      await recordRootDisks(
        { reader: metastore, dispatcher, clock: parts.clock },
        (commands, limit) => parts.proposer.propose(commands, limit),
      );
    }
    return {
      mounts: mountsOf(metastore).map(mountTargetOf),
      hiddenKey: clusterOf(metastore)?.hiddenKey,
    };
  });

  server.handle(masterApi.pendingWritebackOps, async ({ inode }, { signal }) => {
    await readBarrier(parts, "linearizable", { signal });
    if (inode !== undefined) await treeBarrier(parts, inode, signal);
    // The caller is waiting for write-back to finish, so start the delayed uploads now.
    parts.leading()?.hurryWriteback();
    if (inode === undefined) {
      const count = mountsOf(metastore).reduce((sum, mount) => sum + mount.pendingOps, 0);
      return { count };
    }
    const node = inodeOf(metastore, inode);
    return { count: node === undefined ? 0 : await countWritebackOpsAt(metastore, node) };
  });

  server.handle(masterApi.treeOps, async ({ caller }, { signal }) => {
    await readBarrier(parts, "linearizable", { signal });
    const readAtIndex = appliedIndex();
    const page = await treeOpsPage(metastore);
    const shown =
      caller === "superuser" ? page : page.filter(({ op }) => uidOf(op.caller) === caller.uid);
    const infos = shown.map(({ id, op }) => {
      const info = treeOpInfoOf(metastore, id, op);
      // Omit the path if the tree has since been moved into a directory that the caller cannot
      // access.
      return caller !== "superuser" && isHidden(metastore, caller, op.root)
        ? { ...info, path: undefined }
        : info;
    });
    const { treeOps = [], restores } = Object.groupBy(infos, ({ work }) =>
      work.kind === "restore" ? "restores" : "treeOps",
    );
    return { appliedIndex: readAtIndex, treeOps, restores };
  });

  server.handle(masterApi.dataPolicies, async ({ caller }, { signal }) => {
    requireSuperuser(caller, "Cannot show migration policies");
    await readBarrier(parts, "linearizable", { signal });
    return { appliedIndex: appliedIndex(), policies: dataPoliciesOf(metastore) };
  });
}

/** Throws `NameTooLong` if the path or one of its components is too long. */
export function checkLength(path: string): void {
  if (path.length <= maxNameBytes) return;
  if (path.length > maxPathBytes) {
    throw new WeirError(
      "NameTooLong",
      `Cannot find ${quoted(path)}: it has ${path.length} bytes, expected at most ${maxPathBytes}`,
    );
  }
  const long = path.split("/").find((name) => name.length > maxNameBytes);
  if (long === undefined) return;
  throw new WeirError(
    "NameTooLong",
    `Cannot find ${quoted(path)}: a name in it has ${long.length} bytes, expected at most ${maxNameBytes}`,
  );
}

/** Throws `NotDirectory` if a path with a trailing slash does not resolve to a directory. */
export function checkTrailingSlash(path: string, { kind }: { readonly kind: FileKind }): void {
  if (kind === "directory" || !path.endsWith("/")) return;
  const hint = 'expected a directory, since the path ends in "/"';
  throw new WeirError("NotDirectory", `Cannot find ${quoted(path)}: it is a ${kind}, ${hint}`);
}

type Missing = Extract<Found, { found: false }>["code"];

/** Returns the time until a directory, or its entry `name`, is due for a sync, if it ever is. */
function freshForMsOf(parts: MasterParts, directory: InodeId, name?: string): number | undefined {
  const inode = isNeverSynced(parts) ? undefined : inodeOf(parts.metastore, directory);
  return inode?.kind === "directory" ? lifetimesOf(parts, inode, name).freshForMs : undefined;
}

export function missing(
  code: Missing,
  operation: string,
  caller: Actor,
  freshForMs?: number,
): WeirError {
  const reasons = {
    NotFound: "no such file or directory",
    NotDirectory: "a path component is not a directory",
    PermissionDenied: `${describeCaller(caller)} may not search a directory of the path, or follow a link in it`,
    InvalidArgument: "it leads through too many symbolic links",
  };
  const options = code === "NotFound" ? { freshForMs } : {};
  return new WeirError(code, `${operation}: ${reasons[code]}`, options);
}
