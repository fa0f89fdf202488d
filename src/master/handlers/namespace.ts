/** RPC: reads of the namespace. */
import { sleepOn } from "../../lib/clock.ts";
import { toWeirError, WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import { quoted } from "../../lib/truncate-text.ts";
import { permission } from "../../rpc/posix/access.ts";
import { isHeld, obstacleTo } from "../../rpc/posix/locks.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import { type Caller, type FileKind, maxNameBytes } from "../../rpc/protocol/namespace.ts";
import type { CallContext, RpcServer } from "../../rpc/transport/server.ts";
import { statusForOpen } from "../state/policies/immutable.ts";
import { locksOf } from "../state/sessions/locks.ts";
import {
  firstLinkOf,
  dataPoliciesOf,
  type Found,
  inodeCount,
  inodeOf,
  lookup,
  mountInfoOf,
  mountsOf,
  mountTargetOf,
  pathOf,
  statusOf,
  type Unknown,
  xattrOf,
} from "../state/core/queries.ts";
import { type PathOptions, pathSteps, resolvePath } from "../state/namespace/path-walk.ts";
import { hasPendingAttributes } from "../state/mounts/pending-attributes.ts";
import { tightestQuotas } from "../state/quotas/quotas.ts";
import { treeOpInfoOf } from "../state/tree-ops/info.ts";
import { replicasToSpare } from "../replication/target-replicas.ts";
import { isListed, xattrRefusal } from "../state/access/xattr-permissions.ts";
import {
  countWritebackOpsAt,
  listDirectory,
  treeOpsPage,
  turnToList,
  xattrNames,
} from "../reads/listings.ts";
import {
  answerFrom,
  freshen,
  isFresh,
  isNeverSynced,
  type MasterParts,
  readPoint,
} from "./context.ts";
import { dropReplicas } from "../replication/cached-replicas.ts";
import {
  nameOf,
  needOpenable,
  needReachable,
  needReadable,
  needRight,
  needSuperuser,
} from "../auth/read-permissions.ts";
import { nameOfCleanFile } from "../ufs-sync/revalidation.ts";
import { noInode } from "./paths.ts";
import { spaceAt } from "./free-space.ts";

/** Most names in one page of a listing: it is read in one turn, and each name's inode is searched for. */
const longestPage = 500;
/** Before it is looked again where a file lies that was made again: that of one that is lost at once is not asked for in a circle. */
const lostAgainMs = 5;
/** Longest path that is walked, in bytes: sixteen times what Linux takes, since names are relative to a mount there. */
const longestPathBytes = 65_536;

export function serveNamespace(server: RpcServer, parts: MasterParts): void {
  const { metastore, config, clock } = parts;
  const appliedIndex = () => metastore.appliedIndex;

  server.handle(masterApi.lookup, ({ parent, name, consistency, caller }, call) => {
    const answer = (found: Found) => {
      if (!found.found) throw missing(found.code, `Cannot look up ${quoted(name)}`, caller);
      return { appliedIndex: appliedIndex(), status: statusOf(found.inode) };
    };
    checkLength(name);
    const find = () => lookup(metastore, parent, name, caller);
    const read = () => whenLoaded(parts, find, call, answer);
    return answerFrom(parts, consistency, call, () =>
      consistency === "stale" || isFresh(parts, parent)
        ? read()
        : freshen(parts, parent, name, call.signal).then(read),
    );
  });

  server.handle(masterApi.resolve, ({ path, consistency, caller, follow }, call) => {
    const answer = (found: Found) => {
      if (!found.found) throw missing(found.code, `Cannot find ${quoted(path)}`, caller);
      const { inode, parent } = found;
      checkEnd(path, inode);
      return { appliedIndex: appliedIndex(), status: statusOf(inode), parent };
    };
    checkLength(path);
    const find = () => resolvePath(metastore, path, { caller, follow });
    const read = () => whenLoaded(parts, find, call, answer);
    return answerFrom(parts, consistency, call, () =>
      isNeverSynced(parts) || consistency === "stale"
        ? read()
        : freshenAlong(parts, path, { follow }, call.signal).then(read),
    );
  });

  server.handle(masterApi.getStatus, ({ inode, consistency, caller, access }, call) => {
    const read = () =>
      hasPendingAttributes(metastore, inode)
        ? loadAttributes(parts, [inode], call.signal).then(answer)
        : answer();
    const answer = () => {
      const node = inodeOf(metastore, inode);
      if (node === undefined) throw noInode(inode);
      if (access !== undefined) needOpenable(metastore, caller, node, access);
      const status = statusForOpen(metastore, node);
      return { appliedIndex: appliedIndex(), status, feedIndex: parts.feed.lastTold };
    };
    return answerFrom(parts, consistency, call, () => {
      if (isForWriting(access)) return revalidateOpened(parts, inode, call.signal).then(read);
      if (isNeverSynced(parts) || consistency === "stale") return read();
      const link = firstLinkOf(metastore, inode);
      if (link === undefined || isFresh(parts, link.parent)) return read();
      return freshen(parts, link.parent, link.name, call.signal).then(read);
    });
  });

  server.handle(masterApi.getXattr, ({ inode, name, consistency, caller }, call) => {
    checkLength(name);
    return answerFrom(parts, consistency, call, () => {
      const node = inodeOf(metastore, inode);
      if (node === undefined) throw noInode(inode);
      const operation = `Cannot read attribute ${quoted(name)} of inode ${inode}`;
      const refusal = xattrRefusal(metastore, caller, node, { name, isWrite: false });
      if (refusal !== undefined)
        throw new WeirError(refusal.code, `${operation}: ${refusal.detail}`);
      const value = xattrOf(metastore, inode, name);
      if (value === undefined)
        throw new WeirError("NoData", `${operation}: it has no such attribute`);
      return { appliedIndex: appliedIndex(), value };
    });
  });

  server.handle(masterApi.testLock, ({ inode, lock, wait }, call) =>
    answerFrom(parts, "linearizable", call, () => {
      const node = inodeOf(metastore, inode);
      if (node === undefined) throw noInode(inode);
      const { held, waiting } = locksOf(metastore, inode);
      return {
        ...{ appliedIndex: appliedIndex(), status: statusOf(node) },
        ...{ obstacle: obstacleTo(lock, held), isHeld: isHeld(lock, held) },
        isWaiting: waiting.some(({ position }) => position === wait),
      };
    }),
  );

  server.handle(masterApi.sessionLocks, ({ inode, session }, call) =>
    answerFrom(parts, "linearizable", call, () => {
      const { held, waiting } = locksOf(metastore, inode);
      return {
        appliedIndex: appliedIndex(),
        held: held.filter((lock) => lock.session === session),
        waits: waiting.filter(({ lock }) => lock.session === session).map((wait) => wait.position),
      };
    }),
  );

  server.handle(masterApi.listXattrs, async ({ inode, consistency, caller }, { signal }) => {
    await readPoint(parts, consistency, { signal });
    const node = inodeOf(metastore, inode);
    if (node === undefined) throw noInode(inode);
    const reflects = appliedIndex();
    const names = node.xattrCount === undefined ? [] : await xattrNames(metastore, inode);
    return { appliedIndex: reflects, names: names.filter((name) => isListed(caller, name)) };
  });

  server.handle(masterApi.list, async (request, { signal }) => {
    const { directory, after, consistency, caller } = request;
    await readPoint(parts, consistency, { signal });
    if (caller !== undefined) await loadAttributes(parts, [directory], signal);
    const found = inodeOf(metastore, directory);
    if (found === undefined) throw noInode(directory);
    if (found.kind !== "directory") {
      throw new WeirError(
        "NotDirectory",
        `Cannot list inode ${String(directory)}: it is a ${found.kind}`,
      );
    }
    // Each name comes with what stat(2) says of it, for which one has to search.
    const needed = permission.read | permission.execute;
    needRight(metastore, caller, found, needed, `Cannot list inode ${String(directory)}`);
    // The pages of one listing are read one after the other: only the first looks at its age.
    if (found.loaded && after === undefined && consistency !== "stale" && !isNeverSynced(parts)) {
      await freshen(parts, directory, undefined, signal);
    }
    const limit = Math.min(Math.max(request.limit, 1), longestPage);
    for (;;) {
      // While it is being loaded, what comes is answered as it comes.
      const upTo =
        inodeOf(metastore, directory)?.loaded === false
          ? await (await parts.leader(signal)).loader.reach(directory, after, signal)
          : undefined;
      await turnToList(metastore, directory, limit);
      const reflects = appliedIndex();
      const { entries, more } = await listDirectory(metastore, directory, { after, limit, upTo });
      const pending = entries.filter(({ status }) => status.attributesPending === true);
      if (pending.length > 0 && request.namesOnly !== true) {
        await loadAttributes(
          parts,
          pending.map(({ status }) => status.inode),
          signal,
        );
        continue;
      }
      // A page without names is an end to who reads it: what was known is gone again, and more will follow.
      if (entries.length === 0 && upTo !== undefined) continue;
      return { appliedIndex: reflects, entries, more: more || upTo !== undefined };
    }
  });

  server.handle(masterApi.layout, async (request, { signal }) => {
    const { inode, offset, length, consistency, caller, opened, changed, max, access } = request;
    const { attemptTimeoutMs } = request;
    await readPoint(parts, consistency, { signal });
    if (isForWriting(access)) await revalidateOpened(parts, inode, signal);
    await loadAttributes(parts, [inode], signal);
    const node = access === undefined ? undefined : inodeOf(metastore, inode);
    if (node !== undefined) needOpenable(metastore, caller, node, access!);
    if (length > 0) needReadable(metastore, caller, inode, opened ?? false);
    const leader = await parts.leader(signal);
    if (changed !== undefined) await lookAgain(parts, inode, changed, signal);
    const longestMs = config.master.recoveryWaitMs;
    const untilMs = clock.monotonicMs() + Math.min(attemptTimeoutMs ?? longestMs, longestMs);
    for (let isAgain = false; ; isAgain = true) {
      if (isAgain) await sleepOn(clock, lostAgainMs, signal);
      const reflects = appliedIndex();
      const layout = await leader.layouts.layoutOf(inode, offset, length, max);
      if (length === 0 || !leader.layouts.isLost(layout)) {
        return { appliedIndex: reflects, layout };
      }
      const leftMs = untilMs - clock.monotonicMs();
      const waitsFor =
        leftMs > 0
          ? await leader.recovery.untilReadable(inode, { attemptTimeoutMs: leftMs, signal })
          : "it is lost as fast as it is made";
      if (waitsFor === undefined) continue;
      if (attemptTimeoutMs !== undefined) return { appliedIndex: reflects, layout, waitsFor };
      // A caller that sets no timeout takes any layout for one to read by.
      const file = quoted(pathOf(metastore, inode) ?? "");
      throw new WeirError("DeadlineExceeded", `Cannot read ${file} yet: ${waitsFor}`);
    }
  });

  server.handle(masterApi.pathOf, async ({ inode, caller }, { signal }) => {
    await readPoint(parts, "linearizable", { signal });
    needReachable(metastore, caller, inode, "first");
    const path = pathOf(metastore, inode);
    if (path === undefined) throw noInode(inode);
    return { path };
  });

  server.handle(masterApi.mounts, async (_request, { signal }) => {
    await readPoint(parts, "linearizable", { signal });
    const mounts = mountsOf(metastore).map((mount) => ({
      ...mountInfoOf(metastore, mount),
      unhealthy: parts.registry.unhealthyAt(mount.id, config.master.workerTimeoutMs),
    }));
    return { mounts };
  });

  server.handle(
    masterApi.mountTargets,
    parts.proofs.only("mountTargets", async (_request, { signal }) => {
      await readPoint(parts, "linearizable", { signal });
      return { mounts: mountsOf(metastore).map(mountTargetOf) };
    }),
  );

  server.handle(masterApi.free, async ({ inode, caller }, { signal }) => {
    await readPoint(parts, "linearizable", { signal });
    if (caller !== undefined) await loadAttributes(parts, [inode], signal);
    const node = inodeOf(metastore, inode);
    if (node === undefined) throw noInode(inode);
    needRight(metastore, caller, node, permission.write, `Cannot free inode ${String(inode)}`);
    const blockFiles = await dropCached(parts, inode, signal);
    return { blockFiles };
  });

  server.handle(masterApi.pendingWritebackOps, async ({ inode }, { signal }) => {
    await readPoint(parts, "linearizable", { signal });
    // Callers wait for this count to fall.
    parts.leading()?.writebackDelay.flush();
    if (inode === undefined) {
      const count = mountsOf(metastore).reduce((sum, mount) => sum + mount.pendingOps, 0);
      return { count };
    }
    const node = inodeOf(metastore, inode);
    return { count: node === undefined ? 0 : await countWritebackOpsAt(metastore, node) };
  });

  server.handle(masterApi.treeOps, async ({ caller }, { signal }) => {
    await readPoint(parts, "linearizable", { signal });
    const reflects = appliedIndex();
    const page = await treeOpsPage(metastore);
    const shown =
      caller === undefined ? page : page.filter(({ of }) => of.caller?.uid === caller.uid);
    return {
      appliedIndex: reflects,
      treeOps: shown.map(({ id, of }) => treeOpInfoOf(metastore, id, of)),
    };
  });

  server.handle(masterApi.dataPolicies, async ({ caller }, { signal }) => {
    needSuperuser(caller, "Cannot show data policies");
    await readPoint(parts, "linearizable", { signal });
    return { appliedIndex: appliedIndex(), policies: dataPoliciesOf(metastore) };
  });

  server.handle(masterApi.statFs, async ({ inode, caller, writeType }, { signal }) => {
    await readPoint(parts, "linearizable", { signal });
    if (inode !== undefined) needReachable(metastore, caller, inode, "any");
    const { bytes, inodes } = inode === undefined ? noQuotas : tightestQuotas(metastore, inode);
    const space =
      bytes === undefined
        ? await spaceAt(parts, { inode, writeType }, signal)
        : { capacityBytes: bytes.limit, usedBytes: bytes.used };
    return {
      ...space,
      inodes: inodes?.used ?? inodeCount(metastore),
      freeInodes: inodes && Math.max(0, inodes.limit - inodes.used),
    };
  });
}

const noQuotas: ReturnType<typeof tightestQuotas> = { bytes: undefined, inodes: undefined };

/**
 * Asks the store for a file whose object was found to be another one than it was known as, or none.
 * @throws WeirError `NotFound` when it is gone
 */
async function lookAgain(
  parts: MasterParts,
  inode: InodeId,
  known: string,
  signal: AbortSignal,
): Promise<void> {
  const { metastore, logger } = parts;
  const link = firstLinkOf(metastore, inode);
  if (link === undefined || inodeOf(metastore, inode)?.source?.fingerprint !== known) return;
  const { loader } = await parts.leader(signal);
  try {
    await loader.syncName(link.parent, link.name, signal);
  } catch (thrown) {
    if (signal.aborted) throw thrown;
    const { message } = toWeirError(thrown, "Cannot ask the store");
    logger.warn({ inode, error: message }, "a changed object is shown as it was known");
  }
  if (firstLinkOf(metastore, inode) === undefined) {
    throw new WeirError("NotFound", `Cannot read ${quoted(link.name)}: it is gone from its store`);
  }
}

function isForWriting(access = 0): boolean {
  return (access & permission.write) !== 0;
}

/**
 * Syncs a file that is being opened for writing.
 * @throws WeirError `NotFound` if it lost a name: the caller must look up its path again
 */
async function revalidateOpened(
  parts: MasterParts,
  inode: InodeId,
  signal: AbortSignal,
): Promise<void> {
  if (nameOfCleanFile(parts.metastore, inode) === undefined) return;
  const { revalidation } = await parts.leader(signal);
  if (!(await revalidation.checkOpened(inode, signal))) throw noInode(inode);
}

/** As `freshen`, for all directories that a path leads through. */
async function freshenAlong(
  parts: MasterParts,
  path: string,
  options: PathOptions,
  signal: AbortSignal,
): Promise<void> {
  for (const { directory, name } of pathSteps(parts.metastore, path, options)) {
    if (name !== "." && name !== ".." && !isFresh(parts, directory)) {
      await freshen(parts, directory, name, signal);
    }
  }
}

/** What `answer` makes of what `find` found, once no directory that decides it is unknown any more. */
function whenLoaded<T>(
  parts: MasterParts,
  find: () => Found,
  call: CallContext,
  answer: (found: Found) => T,
): T | Promise<T> {
  const found = find();
  const isKnown = pendingIn(found) === undefined && (found.found || found.unloaded === undefined);
  return isKnown ? answer(found) : known(parts, find, call.signal).then(answer);
}

async function known(parts: MasterParts, find: () => Found, signal: AbortSignal): Promise<Found> {
  for (let asked: Unknown | undefined; ; ) {
    const { loader, attributes } = await parts.leader(signal);
    const found = find();
    const pending = pendingIn(found);
    if (pending !== undefined) {
      await attributes.loadWithReadAhead(pending, signal);
      continue;
    }
    if (found.found || found.unloaded === undefined) return found;
    const { directory, name } = found.unloaded;
    if (directory === asked?.directory && name === asked.name) return found;
    asked = found.unloaded;
    await loader.know(directory, name, signal);
  }
}

/** Returns the inode whose attributes must be loaded before the lookup is answered. */
function pendingIn(found: Found): InodeId | undefined {
  const inode = found.found ? found.inode : found.pending;
  return inode?.attributesPending === true ? inode.id : undefined;
}

/** Needs the leader only if some attributes are pending. */
async function loadAttributes(
  parts: MasterParts,
  inodes: readonly InodeId[],
  signal: AbortSignal,
): Promise<void> {
  if (!inodes.some((inode) => hasPendingAttributes(parts.metastore, inode))) return;
  await (await parts.leader(signal)).attributes.load(inodes, signal);
}

/** Asks the workers to drop what they hold of a file and need not; resolves when they have. */
async function dropCached(
  parts: MasterParts,
  inode: InodeId,
  signal: AbortSignal,
): Promise<number> {
  const { metastore, locations } = parts;
  const file = inodeOf(metastore, inode);
  if (file === undefined) throw noInode(inode);
  if (file.kind !== "file") return 0;
  if (file.persistence !== "persisted") {
    throw new WeirError(
      "InvalidArgument",
      `Cannot free ${quoted(pathOf(metastore, inode) ?? "")}: its content is not in the under storage yet`,
    );
  }
  const leader = await parts.leader(signal);
  const replicas = replicasToSpare(metastore, locations, file);
  return await dropReplicas(leader.dispatcher, locations, replicas, signal);
}

/** Refuses a path, or a name, that nothing can have. */
function checkLength(path: string): void {
  if (path.length <= maxNameBytes) return;
  if (path.length > longestPathBytes) {
    throw new WeirError(
      "NameTooLong",
      `Cannot find ${quoted(path)}: it has ${String(path.length)} bytes, wanted at most ${String(longestPathBytes)}`,
    );
  }
  const long = path.split("/").find((name) => name.length > maxNameBytes);
  if (long === undefined) return;
  throw new WeirError(
    "NameTooLong",
    `Cannot find ${quoted(path)}: a name in it has ${String(long.length)} bytes, wanted at most ${String(maxNameBytes)}`,
  );
}

/** A path that ends in a slash is that of a directory. */
function checkEnd(path: string, { kind }: { readonly kind: FileKind }): void {
  if (kind === "directory" || !path.endsWith("/")) return;
  const wanted = 'wanted a directory, since the path ends in "/"';
  throw new WeirError("NotDirectory", `Cannot find ${quoted(path)}: it is a ${kind}, ${wanted}`);
}

type Missing = Extract<Found, { found: false }>["code"];

function missing(code: Missing, operation: string, caller: Caller | undefined): WeirError {
  const why = {
    NotFound: "no such file or directory",
    NotDirectory: "a part of the path is no directory",
    PermissionDenied: `${nameOf(caller)} may not search a directory of the path, or follow a link in it`,
    InvalidArgument: "it leads through too many symbolic links",
  };
  return new WeirError(code, `${operation}: ${why[code]}`);
}
