/**
 * RPC handlers for on-demand UFS sync. Each call covers one directory. To sync a tree, the client
 * walks it, which lets it resume after a leader change.
 */
import { WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import { permission } from "../../rpc/inode-rules/access.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { Actor } from "../../rpc/protocol/namespace.ts";
import type { Inode } from "../state/core/model.ts";
import { syncIntervalOf } from "../state/mounts/sync-interval.ts";
import { noCounts } from "../ufs-sync/flights.ts";
import { maxEventsPerCall } from "../../rpc/protocol/notifications.ts";
import { listedAtMs } from "../ufs-sync/freshness.ts";
import { directoriesBelow } from "../reads/listings.ts";
import {
  confirmedLeader,
  existingInode,
  isFresh,
  type MasterParts,
  type MasterServer,
  readBarrier,
  waitForUfs,
} from "./context.ts";
import { requireAccess } from "../auth/read-permissions.ts";
import { edgeOf } from "../state/core/queries.ts";
import { isValidName } from "../state/namespace/links.ts";
import { temporaryPrefix } from "../../lib/reserved-names.ts";
import { isDataSetRoot } from "../state/core/queries.ts";

/** Maximum entries scanned for one page of subdirectories. */
const maxScanned = 10_000;
const maxObserved = 1000;
const maxWaitMs = 10_000;

export function serveSync(server: MasterServer, parts: MasterParts): void {
  const { metastore, config, leadership } = parts;

  server.handle(masterApi.freshness, async ({ queries }, { signal }) => {
    const { observer, leaderTerm } = await parts.leader(signal);
    const { freshness } = observer;
    // Each query stands for a use, which may start a refresh ahead of expiry.
    for (const { directory, name } of queries) isFresh(parts, directory, name);
    // The follower's read waits until it has applied `appliedIndex`.
    parts.raft.flushStream();
    return {
      term: leaderTerm.term,
      clusterTimeMs: parts.leadership.clusterTimeMs(),
      appliedIndex: parts.metastore.appliedIndex,
      times: queries.map(({ directory, name }) => ({
        listedAtMs: freshness.listings.get(directory),
        rightsAtMs: freshness.rights.get(directory),
        nameAtMs: name === undefined ? undefined : freshness.checkedAtMs(directory, name),
      })),
    };
  });

  server.handle(masterApi.syncDirectory, async (request, { signal }) => {
    const { directory, caller } = request;
    const { observer } = await confirmedLeader(parts, signal);
    const requested = request.since ?? leadership.clusterTimeMs();
    const found = directoryFor(parts, caller, directory);
    const isIndexed = isDataSetRoot(parts.metastore, found) || undefined;
    if (isIndexed || (requested < 0 && found.loaded))
      return { since: requested, done: true, ...noCounts(), isIndexed };
    // A negative `since` asks only that the directory be loaded, so accept a UFS listing of any
    // age.
    const since = Math.max(requested, 0);
    const waitMs = Math.min(request.waitMs, maxWaitMs);
    const synced = await waitForUfs(
      parts,
      signal,
      observer.syncWithin(directory, { since, waitMs }, signal),
    );
    return { since, done: synced.isDone, ...synced.counts };
  });

  server.handle(masterApi.syncName, async ({ parent, name, caller }, { signal }) => {
    const { observer } = await confirmedLeader(parts, signal);
    directoryFor(parts, caller, parent);
    return waitForUfs(parts, signal, observer.syncName(parent, name, signal));
  });

  server.handle(masterApi.notifyChanges, async ({ events }, { signal }) => {
    if (events.length > maxEventsPerCall) {
      const reason = `expected at most ${maxEventsPerCall}`;
      throw new WeirError("InvalidArgument", `Cannot accept ${events.length} events: ${reason}`);
    }
    (await confirmedLeader(parts, signal)).hints.notify(events);
    return {};
  });

  server.handle(masterApi.checkName, async ({ parent, name, caller }, { signal }) => {
    const { observer } = await confirmedLeader(parts, signal);
    const directory = existingInode(metastore, parent);
    const needed = permission.write | permission.execute;
    requireAccess(metastore, caller, directory, needed, `Cannot create in directory ${parent}`);
    await waitForUfs(parts, signal, observer.writeChecks.checkNew({ parent, name }, signal));
    return { isFree: directory.loaded && edgeOf(metastore, parent, name) === undefined };
  });

  server.handle(masterApi.observeNames, async (request, { signal }) => {
    const { parent, below, names, caller } = request;
    const operation = `Cannot look up names in directory ${parent}`;
    if (Math.max(below.length, names.length) > maxObserved) {
      throw new WeirError("InvalidArgument", `${operation}: expected at most ${maxObserved}`);
    }
    const leader = await confirmedLeader(parts, signal);
    await waitForUfs(parts, signal, leader.observer.loadAttributes([parent], signal));
    requireAccess(
      metastore,
      caller,
      existingInode(metastore, parent),
      permission.execute,
      operation,
    );
    // Invalid names must not reach the UFS. The command that follows reports them.
    const isUsable = (name: string) => isValidName(name) && !name.startsWith(temporaryPrefix);
    if (!below.every(isUsable)) return { observed: [] };
    const usable = { ...request, names: names.filter(isUsable) };
    return {
      observed: await waitForUfs(parts, signal, leader.observer.observeNames(usable, signal)),
    };
  });

  server.handle(masterApi.subdirectories, async (request, { signal }) => {
    const { directory, after, limit, caller } = request;
    await readBarrier(parts, "linearizable", { signal });
    directoryFor(parts, caller, directory);
    const below = await directoriesBelow(metastore, directory, maxScanned, after);
    const entries = below.directories.slice(0, Math.max(limit, 1)).map((each) => {
      return { name: each.name, inode: each.child };
    });
    const isCut = entries.length < below.directories.length;
    return { entries, after: isCut ? entries.at(-1)?.name : below.scanned };
  });

  server.handle(masterApi.syncInterval, async ({ directory, caller }, { signal }) => {
    const { observer } = await confirmedLeader(parts, signal);
    const syncedAtMs = listedAtMs(directoryFor(parts, caller, directory), observer.freshness);
    const interval = syncIntervalOf(metastore, directory, config.master.syncIntervalMs);
    const nowMs = leadership.clusterTimeMs();
    const ageMs = syncedAtMs === undefined ? undefined : Math.max(0, nowMs - syncedAtMs);
    return { ...interval, ageMs };
  });
}

/** Returns the directory after checking that the caller may list it. */
function directoryFor({ metastore }: MasterParts, caller: Actor, id: InodeId): Inode {
  const found = existingInode(metastore, id);
  if (found.kind !== "directory") {
    throw new WeirError("NotDirectory", `Cannot use inode ${id}: it is a ${found.kind}`);
  }
  const needed = permission.read | permission.execute;
  requireAccess(metastore, caller, found, needed, `Cannot list inode ${id}`);
  return found;
}
