/** RPC handlers for namespace reads. */
import { sleepOn } from "../../lib/clock.ts";
import { waitForUfs } from "../../lib/waits.ts";
import { toWeirError, WeirError } from "../../lib/errors.ts";
import { type InodeId, rootInodeId, type Position } from "../../lib/ids.ts";
import { quoted } from "../../lib/truncate-text.ts";
import { permission } from "../../rpc/inode-rules/access.ts";
import { isHeld, firstConflictingLock } from "../../rpc/inode-rules/locks.ts";
import { partsXattr } from "../../rpc/inode-rules/xattr.ts";
import { viewerOf } from "../lineage/visibility.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import {
  type Actor,
  type FileKind,
  layoutWindowBytes,
  maxNameBytes,
  uidOf,
  type WriteType,
} from "../../rpc/protocol/namespace.ts";
import type { CallContext } from "../../rpc/tcp/server.ts";
import { statusForOpen } from "../state/context/immutable.ts";
import { locksOf } from "../state/content/locks.ts";
import {
  primaryLinkOf,
  dataPoliciesOf,
  type Found,
  inodeCount,
  inodeOf,
  isDataSetRoot,
  isReachable,
  isWithin,
  lookup,
  may,
  mountInfoOf,
  mountsOf,
  clusterOf,
  mountTargetOf,
  pathOf,
  statusOf,
  type UnloadedName,
  xattrOf,
  mountOf,
  workersOf,
} from "../state/core/queries.ts";
import { garbageSize } from "../gc/garbage-size.ts";
import type { PathToLoad } from "../ufs-sync/paths/load.ts";
import { recordRootDisks } from "../ufs-sync/disk-workers.ts";
import { type PathOptions, pathSteps, resolvePath } from "../state/namespace/path-walk.ts";
import { withDataSet } from "../state/core/data-sets.ts";
import { hasPendingAttributes } from "../state/writeback/pending-attributes.ts";
import { tightestQuotas } from "../state/policies/quotas.ts";
import { treeOpInfoOf } from "../state/tree-ops/info.ts";
import { surplusReplicas } from "../replication/target-replicas.ts";
import { isListed, xattrRefusal } from "../state/access/xattr-permissions.ts";
import {
  countWritebackOpsAt,
  listDirectory,
  treeOpsPage,
  yieldBeforeListing,
  xattrNames,
} from "../reads/listings.ts";
import { isOutdatedDigest, readableXattrs, withUfsEtag, withXattr } from "../reads/xattrs.ts";
import {
  existingInode,
  revalidate,
  freshSinceOf,
  isFresh,
  isFreshAtLeader,
  isNeverSynced,
  layoutsOf,
  type MasterParts,
  type MasterServer,
  noInode,
  readBarrier,
  withReadBarrier,
} from "./context.ts";
import { dropReplicas, dropUnlessSilent } from "../replication/cached-replicas.ts";
import {
  requireOpenable,
  requireReachable,
  requireReadable,
  requireAccess,
  requireSuperuser,
} from "../auth/read-permissions.ts";
import { nameOfCleanFile } from "../ufs-sync/write-checks.ts";
import { nearestValue } from "../state/core/path-policies.ts";
import { isKnownOwner } from "./access/session-owners.ts";
import { listedLayouts, visibleLayout, withLayout, withReadTokens } from "./access/block-tokens.ts";
import { ordinaryUserOf } from "../../security/principal.ts";
import { isHidden, mayTraverse } from "../state/access/visibility.ts";
import { acquireForListing, lifetimesOf, listedLease } from "./directory-leases.ts";
import { revalidatePath, revalidateWithLikelyNext } from "./fresh-paths.ts";
import { leaseBarrier, treeBarrier, withBarriers } from "./lease-barrier.ts";
import { lookupCoverOf } from "./lookup-covers.ts";
import { withProperties } from "./properties.ts";
import { propertyLimitsOf } from "../state/mounts/buckets.ts";
import { propertyFault } from "../../lib/object-properties.ts";
import { asObjects, untilClosed } from "./overwritten-files.ts";
import { beforeOverwrite, hidesPrevious, previousOf } from "../state/extents/previous-content.ts";
import { workerTimeoutsOf } from "../workers/failure-detector.ts";
import { describeCaller } from "../state/access/permissions.ts";
import { isPersisted } from "../state/core/file-states.ts";
import type { Inode } from "../state/core/model.ts";

/** Maximum entries per listing page. A page's inodes are read in one event loop iteration. */
const maxPageSize = 500;
/** Maximum extents per layout page for a user, which bounds the memory of one request. */
const maxUserExtents = 65_536;
/** Delay before rechecking a recovered file. Prevents a busy loop if it is lost again at once. */
const lostAgainMs = 5;
/** Larger than Linux's PATH_MAX, because programs can build deeper trees with relative paths. */
const maxPathBytes = 65_536;

export function serveNamespace(server: MasterServer, parts: MasterParts): void {
  const { metastore, config, clock } = parts;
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

  server.handle(masterApi.layout, async (request, { signal, principal }) => {
    const { inode, offset, length, consistency, caller, opened, changed, access } = request;
    const { attemptTimeoutMs } = request;
    const max =
      ordinaryUserOf(principal) === undefined
        ? request.max
        : Math.max(1, Math.min(request.max ?? maxUserExtents, maxUserExtents));
    await readBarrier(parts, consistency, { signal });
    // A worker's block reports may not reach a follower, so leave the retries of a read, and
    // questions about locations, to the leader.
    if (opened !== false || request.verified === true) await parts.leader(signal);
    // Only an open waits for another client's exclusive directory lease to be recalled. Other
    // layout requests may come from a worker that is serving that very client.
    const isOpening = access !== undefined || opened === false;
    if (isOpening) await leaseBarrier(parts, request, inode, { signal });
    if (isForWriting(access)) await revalidateOpened(parts, inode, signal);
    await loadAttributes(parts, [inode], signal);
    const node = access === undefined ? undefined : inodeOf(metastore, inode);
    if (node !== undefined) requireOpenable(metastore, caller, node, access!);
    if (length > 0) requireReadable(metastore, caller, inode, opened ?? false);
    // The permission checks above are skipped for a missing inode. Fail now, or an inode created
    // while this call waits would be returned unchecked.
    if (caller !== "superuser") existingInode(metastore, inode);
    if (changed !== undefined && length > 0) {
      // Compare with what this caller is shown, or the sync would confirm a guessed fingerprint.
      const known = await (await layoutsOf(parts, consistency, signal)).layoutOf(inode, 0, 0);
      const isCurrent = visibleLayout(parts, known, principal).ufs?.fingerprint === changed;
      if (isCurrent) await syncChangedFile(parts, inode, signal);
    }
    const longestMs = config.master.recoveryWaitMs;
    const untilMs = clock.monotonicMs() + Math.min(attemptTimeoutMs ?? longestMs, longestMs);
    for (let isRetry = false; ; isRetry = true) {
      if (isRetry) await sleepOn(clock, lostAgainMs, signal);
      const layouts = await layoutsOf(parts, consistency, signal);
      const readAtIndex = appliedIndex();
      const previous = previousOf(inodeOf(metastore, inode));
      const isHidden = previous?.isReadable === false && previous.version === request.version;
      if (isHidden && (request.isForWorker !== true || caller !== "superuser")) {
        throw new WeirError("Stale", `Cannot read inode ${inode}: it is being overwritten`);
      }
      const found = await layouts.layoutOf(inode, offset, length, max, request.version);
      // If its object is gone, a worker that uploads a file needs every cache that may have the bytes.
      const anyChance = request.isForWorker === true;
      const layout =
        request.verified === true ? await layouts.verified(found, { anyChance }) : found;
      // Read permission was not checked for an empty range, so return no block access token. Also
      // hide the UFS fingerprint from callers without read permission: on S3 it is a hash of the
      // content.
      if (length === 0) {
        const mayRead = may(metastore, caller, existingInode(metastore, inode), permission.read);
        const ufs = mayRead ? visibleLayout(parts, layout, principal).ufs : undefined;
        return { appliedIndex: readAtIndex, layout: { ...layout, ufs } };
      }
      // A sync may have brought other rights along with new content.
      requireReadable(metastore, caller, inode, opened ?? false);
      if (!layouts.isLost(layout)) {
        return {
          appliedIndex: readAtIndex,
          layout: withReadTokens(parts, layout, principal, caller),
        };
      }
      // Only the leader decides that data is lost.
      const leader = await parts.leader(signal);
      if (layouts !== leader.layouts) continue;
      if (
        layout.status.draft !== undefined &&
        layout.status.version !== inodeOf(metastore, inode)?.version
      ) {
        throw new WeirError("Stale", `Cannot read inode ${inode}: it is being overwritten`);
      }
      const leftMs = untilMs - clock.monotonicMs();
      await leader.writeback.untilSearched(inode);
      const waitsFor =
        leftMs > 0
          ? await leader.recovery.untilReadable(inode, {
              attemptTimeoutMs: leftMs,
              signal,
              viewer: viewerOf(principal, caller),
            })
          : "it is lost again each time it is recomputed";
      if (waitsFor === undefined) continue;
      if (attemptTimeoutMs !== undefined) return { appliedIndex: readAtIndex, layout, waitsFor };
      // Throw instead of returning the incomplete layout, because a caller that did not set
      // `attemptTimeoutMs` assumes that any returned layout is readable.
      const file = quoted(pathOf(metastore, inode) ?? "");
      throw new WeirError("DeadlineExceeded", `Cannot read ${file} yet: ${waitsFor}`);
    }
  });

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
    if (user !== undefined) {
      // Ordinary users get no UFS health reports, because the error texts may name other users'
      // files.
      const open = mountsOf(metastore).filter(({ root }) => mayTraverse(metastore, user, root));
      return { mounts: open.map((mount) => mountInfoOf(metastore, mount)) };
    }
    const mounts = mountsOf(metastore).map((mount) => ({
      ...mountInfoOf(metastore, mount),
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

  server.handle(masterApi.free, async ({ inode, caller }, { signal }) => {
    await readBarrier(parts, "linearizable", { signal });
    if (caller !== "superuser") await loadAttributes(parts, [inode], signal);
    const node = existingInode(metastore, inode);
    requireAccess(metastore, caller, node, permission.write, `Cannot free inode ${inode}`);
    const blockFiles = await dropCached(parts, inode, signal);
    return { blockFiles };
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
    return {
      appliedIndex: readAtIndex,
      treeOps: shown.map(({ id, op }) => {
        const info = treeOpInfoOf(metastore, id, op);
        // Omit the path if the tree has since been moved into a directory that the caller cannot
        // access.
        return caller !== "superuser" && isHidden(metastore, caller, op.root)
          ? { ...info, path: undefined }
          : info;
      }),
    };
  });

  server.handle(masterApi.dataPolicies, async ({ caller }, { signal }) => {
    requireSuperuser(caller, "Cannot show migration policies");
    await readBarrier(parts, "linearizable", { signal });
    return { appliedIndex: appliedIndex(), policies: dataPoliciesOf(metastore) };
  });

  server.handle(masterApi.statFs, async ({ inode, caller, writeType }, { signal }) => {
    await readBarrier(parts, "linearizable", { signal });
    if (inode !== undefined) requireReachable(metastore, caller, inode, "any");
    const { bytes, inodes } = inode === undefined ? noQuotas : tightestQuotas(metastore, inode);
    const space =
      bytes === undefined
        ? await spaceAt(parts, { inode, writeType }, signal)
        : { capacityBytes: bytes.limit, usedBytes: bytes.used };
    return {
      ...space,
      cache: inode === undefined ? await cacheContents(parts) : undefined,
      inodes: inodes?.used ?? inodeCount(metastore),
      freeInodes: inodes && Math.max(0, inodes.limit - inodes.used),
      freeQuotaBytes: bytes && Math.max(0, bytes.limit - bytes.used),
    };
  });
}

const noQuotas: ReturnType<typeof tightestQuotas> = { bytes: undefined, inodes: undefined };

/**
 * Syncs a file after a reader found that its UFS object had changed or disappeared.
 * @throws WeirError `NotFound` if the object was deleted
 */
async function syncChangedFile(
  parts: MasterParts,
  inode: InodeId,
  signal: AbortSignal,
): Promise<void> {
  const { metastore, logger } = parts;
  const link = primaryLinkOf(metastore, inode);
  if (link === undefined) return;
  const { observer } = await parts.leader(signal);
  try {
    await waitForUfs(signal, observer.syncName(link.parent, link.name, signal));
  } catch (thrown) {
    if (signal.aborted) throw thrown;
    const { message } = toWeirError(thrown, "Cannot query the UFS");
    logger.warn(
      { inode, error: message },
      "cannot sync a changed UFS object; serving cached metadata",
    );
  }
  if (primaryLinkOf(metastore, inode) === undefined) {
    throw new WeirError(
      "NotFound",
      `Cannot read ${quoted(link.name)}: it no longer exists in the UFS`,
    );
  }
}

function isForWriting(access = 0): boolean {
  return (access & permission.write) !== 0;
}

/**
 * Syncs a file with the UFS before it is opened for writing.
 * @throws WeirError `NotFound` if the sync unlinked it; the caller must look up the path again
 */
async function revalidateOpened(
  parts: MasterParts,
  inode: InodeId,
  signal: AbortSignal,
): Promise<void> {
  if (nameOfCleanFile(parts.metastore, inode) === undefined) return;
  const { observer } = await parts.leader(signal);
  if (!(await waitForUfs(signal, observer.writeChecks.checkOpened(inode, signal))))
    throw noInode(inode);
}

/** Loads the UFS metadata that `find` depends on, then passes its result to `respond`. */
export function whenLoaded<T>(
  parts: MasterParts,
  find: () => Found,
  call: CallContext,
  respond: (found: Found) => T,
  whole?: PathToLoad & PathOptions,
): T | Promise<T> {
  const found = find();
  if (isLoaded(found)) return respond(found);
  return waitForUfs(call.signal, known(parts, find, call.signal, whole)).then(respond);
}

async function known(
  parts: MasterParts,
  find: () => Found,
  signal: AbortSignal,
  whole?: PathToLoad & PathOptions,
): Promise<Found> {
  const willRead = whole?.willRead;
  let untried = whole;
  for (let asked: UnloadedName | undefined; ;) {
    const { observer } = await parts.leader(signal);
    const found = find();
    const pending = pendingIn(found);
    if (pending !== undefined) {
      await observer.attributes.loadWithReadAhead(pending, signal, willRead);
      continue;
    }
    if (found.found || found.unloaded === undefined) return found;
    const { directory, name, isAncestor, below } = found.unloaded;
    if (untried !== undefined && below !== undefined) {
      await observer.loadPaths([untried], untried, signal);
      untried = undefined;
      continue;
    }
    if (directory === asked?.directory && name === asked.name) return found;
    asked = found.unloaded;
    // A lookup returns final attributes, which no entry may have before its ancestors.
    await observer.loadAttributes([directory], signal);
    const sinceMs = freshSinceOf(parts, existingInode(parts.metastore, directory));
    await observer.loadName(directory, name, signal, { sinceMs, isAncestor, willRead });
  }
}

function isLoaded(found: Found): boolean {
  return pendingIn(found) === undefined && (found.found || found.unloaded === undefined);
}

function isColdAtLeader(parts: MasterParts, find: () => Found): boolean {
  return parts.leading() !== undefined && !isLoaded(find());
}

/** Returns the inode whose attributes must be loaded before the lookup is answered. */
function pendingIn(found: Found): InodeId | undefined {
  const inode = found.found ? found.inode : found.pending;
  return inode?.attributesPending === true ? inode.id : undefined;
}

/** Loads the inodes' missing attributes from the UFS. Only the leader can load them. */
async function loadAttributes(
  parts: MasterParts,
  inodes: readonly InodeId[],
  signal: AbortSignal,
): Promise<void> {
  if (!inodes.some((inode) => hasPendingAttributes(parts.metastore, inode))) return;
  await waitForUfs(signal, (await parts.leader(signal)).observer.loadAttributes(inodes, signal));
}

/** Drops a file's surplus cached replicas and returns how many were dropped. */
async function dropCached(
  parts: MasterParts,
  inode: InodeId,
  signal: AbortSignal,
): Promise<number> {
  const { metastore } = parts;
  const file = existingInode(metastore, inode);
  if (file.kind !== "file") return 0;
  if (!isPersisted(file)) {
    throw new WeirError(
      "InvalidArgument",
      `Cannot free ${quoted(pathOf(metastore, inode) ?? "")}: its content is not in the UFS yet`,
    );
  }
  const leader = await parts.leader(signal);
  return await dropUnlessSilent(
    (replicas) => dropReplicas(leader.dispatcher, replicas, signal),
    parts.registry,
    await surplusReplicas(leader.caches, file),
  );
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

async function cacheContents({ metastore, registry }: MasterParts) {
  const sum = { pinnedBytes: 0, dirtyBytes: 0, cachedBytes: 0 };
  const live = workersOf(metastore).flatMap(({ id, state }) => (state === "live" ? id : []));
  for (const id of live) {
    for (const [place, { pinnedBytes, dirtyBytes }] of registry.heldBytes(id).entries()) {
      sum.pinnedBytes += pinnedBytes;
      sum.dirtyBytes += dirtyBytes;
      sum.cachedBytes += Math.max(0, registry.usedBytes(id)[place]! - pinnedBytes - dirtyBytes);
    }
  }
  if (sum.dirtyBytes === 0) return { ...sum, deletedBytes: 0, hasMoreDeleted: false };
  // A worker learns that data was deleted only once its grace period is over.
  const garbage = await garbageSize(metastore);
  const garbageBytes = live.reduce((total, id) => total + (garbage.bytes.get(id) ?? 0), 0);
  const deletedBytes = Math.min(garbageBytes, sum.dirtyBytes);
  const dirtyBytes = sum.dirtyBytes - deletedBytes;
  return { ...sum, dirtyBytes, deletedBytes, hasMoreDeleted: garbage.isPartial && dirtyBytes > 0 };
}

/**
 * Returns capacity and usage for statfs. Only data that cannot be evicted counts as used. The
 * capacity is that of the workers' tiers, unless files written at `inode` can overflow to a UFS; it
 * is then based on the free space of that UFS.
 */
async function spaceAt(
  parts: MasterParts,
  {
    inode,
    writeType,
  }: { readonly inode: InodeId | undefined; readonly writeType: WriteType | undefined },
  signal: AbortSignal,
): Promise<{ capacityBytes: number; usedBytes: number }> {
  const { metastore, registry } = parts;
  const tiers = { capacityBytes: 0, usedBytes: 0 };
  for (const worker of workersOf(metastore).filter(({ state }) => state === "live")) {
    for (const { quotaBytes } of worker.tiers) tiers.capacityBytes += quotaBytes;
    tiers.usedBytes += registry.dirtyBytes(worker.id);
  }
  // Report no usage if all files are persisted. Any dirty bytes that workers still report belong to
  // superseded versions, which are reclaimed when the space is needed.
  const dirtyBytes = inodeOf(metastore, rootInodeId)?.usage?.unpersistedBytes ?? 0;
  if (dirtyBytes === 0) tiers.usedBytes = 0;
  const at = inode === undefined ? undefined : inodeOf(metastore, inode);
  const mount = at && mountOf(metastore, at.mountId);
  if (at === undefined || mount === undefined) return tiers;
  if ((nearestValue(metastore, at.id, "writeType") ?? writeType) === "MUST_CACHE") return tiers;
  const usedBytes = Math.min(tiers.usedBytes, dirtyBytes);
  const { ufsFreeSpace } = await parts.leader(signal);
  return { capacityBytes: Math.max(usedBytes, await ufsFreeSpace.bytesOf(mount)), usedBytes };
}
