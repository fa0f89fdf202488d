/**
 * Finds out what a UFS holds under names that are about to be replaced or deleted, so that the
 * change applies to that version. Unlike write-checks.ts, it also covers names with pending
 * write-back, and names in directories that Weir has just created or does not know.
 */
import pMap from "p-map";
import { WeirError } from "../../lib/errors.ts";
import { mayListOutOfOrder } from "../../lib/escaped-names.ts";
import type { InodeId } from "../../lib/ids.ts";
import { policies, type RetryPolicy } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import { mayAccess, permission } from "../../rpc/inode-rules/access.ts";
import { isExpectedVersion, pickVersion } from "../../rpc/inode-rules/object-versions.ts";
import {
  type BaseVersion,
  isStoredAs,
  type ObjectVersion,
  type Observation,
} from "../../rpc/protocol/conflicts.ts";
import type { UfsEntry } from "../../rpc/protocol/leader-commands.ts";
import type { Actor } from "../../rpc/protocol/namespace.ts";
import type { Link, Mount } from "../state/core/model.ts";
import {
  edgeOf,
  inodeOf,
  may,
  mountOf,
  movesPath,
  remainingPathsOf,
} from "../state/core/queries.ts";
import { bucketsOf } from "../state/mounts/buckets.ts";
import { mayBeSameObject } from "../state/mounts/fingerprints.ts";
import { isRefreshable } from "../state/commands/namespace/load.ts";
import { ufsPathOf } from "../state/mounts/ufs-paths.ts";
import { baseOf, hasNewStoreTime, sourceNameOf } from "../state/writeback/base-versions.ts";
import { hasPendingWriteback } from "../state/commands/writeback/conditional-writes.ts";
import { mayReplaceUnloaded } from "../state/writeback/observed-objects.ts";
import { isReserved } from "../state/writeback/reserved-entries.ts";
import { isMoving, type SyncContext } from "./context.ts";

/** A page of a listing is cheaper than looking up this many names. */
const minNamesPerPage = 8;
const concurrency = 32;
/** Each poll makes write-back commit at once, and many callers wait while a UFS is down. */
const hurrying: RetryPolicy = { ...policies.localPoll, maxMs: 100 };

/** See `masterApi.observeNames`. */
export interface NamesRequest {
  readonly parent: InodeId;
  readonly below: readonly string[];
  readonly names: readonly string[];
  readonly mode: "lenient" | "strict" | "settled";
  readonly caller: Actor;
}

interface Scope extends NamesRequest {
  readonly mount: Mount;
  /** UFS path of the directory of the names. */
  readonly path: string;
  readonly signal: AbortSignal;
}

/** The UFS entries of the names that were looked up. A missing name maps to undefined. */
type Entries = Map<string, UfsEntry | undefined>;

/**
 * Implements `masterApi.observeNames`.
 * @throws WeirError the UFS's error; `NotFound` if `parent` was removed; `Conflict` if an object
 *   can be neither loaded nor replaced; the reason of `signal`
 */
export async function observeNames(
  sync: SyncContext,
  request: NamesRequest,
  signal: AbortSignal,
): Promise<{ name: string; observation: Observation }[]> {
  const { reader, renamesOf } = sync;
  const parent = inodeOf(reader, request.parent);
  const above = parent && ufsPathOf(reader, parent);
  if (parent?.kind !== "directory" || above === undefined) {
    throw new WeirError("NotFound", `Cannot use directory ${request.parent}: it was removed`);
  }
  const mount = mountOf(reader, parent.mountId);
  if (mount?.readOnly !== false) return [];
  const scope = { ...request, mount, path: join(above, ...request.below), signal };
  // Even an empty observation marks a delete as `isObserved`.
  const isReported = bucketsOf(reader, parent).length > 0 && scope.mode !== "settled";
  const isAsked = (path: string) => request.names.some((name) => join(scope.path, name) === path);
  const isRenaming = () =>
    renamesOf(mount.id).some(
      (op) => movesPath(op, scope.path) || remainingPathsOf(op)?.some(isAsked) === true,
    );
  const listed = await ask(sync, scope, async (limited) => {
    await waitWhile(sync, isRenaming, parent.id, limited);
    return listRange(sync, scope, limited);
  });
  const observe = async (name: string) => {
    const unloaded = listed && (await observeName(sync, scope, name, listed));
    return isReported || unloaded !== undefined ? [{ name, observation: { unloaded } }] : [];
  };
  return (await pMap(request.names, observe, { concurrency })).flat();
}

async function observeName(
  sync: SyncContext,
  scope: Scope,
  name: string,
  listed: Entries,
): Promise<ObjectVersion | undefined> {
  const { reader, reconciler } = sync;
  const { mode, signal } = scope;
  for (let mustWait = mode === "settled"; ; mustWait = true) {
    if (isDenied(sync, scope)) return undefined;
    if (mustWait) await untilSettled(sync, scope, name);
    const before = expectedAt(sync, scope, name);
    const entries =
      listed.has(name) && !mustWait
        ? listed
        : await ask(sync, scope, (limited) => lookUp(sync, scope, name, limited));
    if (entries === undefined) return undefined;
    const entry = entries.get(name);
    const { link, isLeaf, inode } = locate(sync, scope, name);
    if (
      inode?.hasMarker !== undefined &&
      entry?.kind === "directory" &&
      isLeaf &&
      mode !== "lenient"
    ) {
      await syncMarker(sync, inode.id, link, signal);
    }
    const isDirty = inode?.kind === "file" && !isRefreshable(inode);
    if (entry === undefined && (inode === undefined || isDirty)) return undefined;
    const isPending = isQueued(sync, link);
    // A clean file is reloaded after any change, because its permissions may be different.
    const bases = [before, expectedAt(sync, scope, name)];
    const isKnown =
      isPending || isDirty || inode === undefined
        ? entry && bases.some((base) => isBase(entry, base))
        : entry &&
          isLeaf &&
          entry.fingerprint === inode.source?.fingerprint &&
          !hasNewStoreTime(reader, link, entry);
    if (isKnown === true) return undefined;
    if (!isPending && !isDirty) {
      await reconciler.syncName(link, {}, signal);
      // Go on if that has revealed the next directory, or if a new change has hidden the entry.
      const isDeeper = locate(sync, scope, name).link.parent !== link.parent;
      if (!isDeeper && !isQueued(sync, link)) return undefined;
    } else if (entry === undefined) {
      if (mode !== "settled") return undefined;
    } else if (
      mode !== "settled" &&
      isLeaf &&
      entry.kind === "file" &&
      mayReplaceUnloaded(reader, scope.caller, link) &&
      (await mayOverwrite(sync, scope, entry))
    ) {
      return pickVersion(entry);
    } else if (!isPending) {
      const reason = "it was changed in the UFS, and Weir has changes to it that are not persisted";
      throw new WeirError("Conflict", `Cannot change "${name}": ${reason}`);
    }
  }
}

/** Checks an object's own rights. That includes reading, since its fingerprint is a hash. */
async function mayOverwrite(sync: SyncContext, scope: Scope, listed: UfsEntry): Promise<boolean> {
  if (scope.caller === "superuser") return true;
  const { name, fingerprint, attributesPending } = listed;
  const query = (limited: AbortSignal) => lookUp(sync, scope, name, limited);
  const entry = attributesPending === true ? (await ask(sync, scope, query))?.get(name) : listed;
  if (entry?.fingerprint !== fingerprint) return false;
  if (entry.hasDefaultRights === true) return true;
  return mayAccess(scope.caller, entry, permission.read | permission.write, undefined);
}

/** Returns whether the caller is known to lack search permission on the way to the names. */
function isDenied(sync: SyncContext, { parent, below, caller }: Scope): boolean {
  const { reader } = sync;
  for (const name of below) {
    const edge = edgeOf(reader, parent, name);
    const inode = edge && inodeOf(reader, edge.child);
    if (inode?.kind !== "directory" || inode.attributesPending === true) return false;
    if (!may(reader, caller, inode, permission.execute)) return true;
    parent = inode.id;
  }
  return false;
}

/** Updates whether a directory has a marker, which a sync of its name leaves alone. */
async function syncMarker(
  sync: SyncContext,
  directory: InodeId,
  { parent }: Link,
  signal: AbortSignal,
): Promise<void> {
  const { reader, reconciler } = sync;
  const retry = new Retry(policies.costlyRace);
  do {
    const before = inodeOf(reader, parent)?.removedIndex;
    if (isMoving(sync, directory)) return;
    await reconciler.syncName({ parent: directory, name: "" }, {}, signal);
    // `noteMarker` ignores a lookup that overlaps write-back in the parent.
    if (inodeOf(reader, parent)?.removedIndex === before) return;
  } while (await retry.again());
}

/** Follows the path to a name as far as Weir has directories for it. */
function locate(sync: SyncContext, { parent, below }: Scope, leaf: string) {
  const { reader } = sync;
  for (let depth = 0; ; depth++) {
    const link = { parent, name: below[depth] ?? leaf };
    const edge = edgeOf(reader, parent, link.name);
    const inode = edge && inodeOf(reader, edge.child);
    const isLeaf = depth === below.length;
    if (isLeaf || inode?.kind !== "directory" || inode.mountPoint) return { link, isLeaf, inode };
    parent = inode.id;
  }
}

/** Returns the version that write-back expects at a name. */
function expectedAt(sync: SyncContext, scope: Scope, name: string): BaseVersion | undefined {
  const { reader, latestOpAt } = sync;
  // A queued delete may belong to a directory that has been removed too.
  const op = latestOpAt(scope.mount.id, join(scope.path, name));
  if (op?.action.kind === "delete") return baseOf(reader, sourceNameOf(op));
  const { link, isLeaf, inode } = locate(sync, scope, name);
  return isLeaf && (inode ?? op) !== undefined ? baseOf(reader, link) : undefined;
}

function isQueued(sync: SyncContext, link: Link): boolean {
  const { reader } = sync;
  return hasPendingWriteback(reader, link) || isReserved(reader, link);
}

function untilSettled(sync: SyncContext, scope: Scope, name: string): Promise<void> {
  const isPending = () => {
    const { link, isLeaf, inode } = locate(sync, scope, name);
    const isMarking =
      isLeaf &&
      inode?.kind === "directory" &&
      (inode.persistence === "pending" || inode.attributesOp !== undefined);
    return isMarking || isQueued(sync, link);
  };
  return waitWhile(
    sync,
    isPending,
    locate(sync, scope, name).inode?.id ?? scope.parent,
    scope.signal,
  );
}

async function waitWhile(
  sync: SyncContext,
  isPending: () => boolean,
  inode: InodeId,
  signal: AbortSignal,
): Promise<void> {
  for (const retry = new Retry(hurrying, { clock: sync.clock, signal }); isPending(); ) {
    sync.hurry(inode);
    await retry.pause();
    signal.throwIfAborted();
  }
}

function ask<T>(
  sync: SyncContext,
  { mode, mount, signal }: Scope,
  query: (signal: AbortSignal) => Promise<T>,
): Promise<T | undefined> {
  return mode === "lenient"
    ? sync.waits.attempt({ mountId: mount.id }, query, signal)
    : query(signal);
}

async function lookUp(
  sync: SyncContext,
  scope: Scope,
  name: string,
  signal: AbortSignal,
): Promise<Entries> {
  const { entries } = await sync.lister.listAt(scope, { only: name }, signal);
  return new Map([[name, entries[0]]]);
}

/** Lists the range that contains the names, for as long as that saves lookups. */
async function listRange(sync: SyncContext, scope: Scope, signal: AbortSignal): Promise<Entries> {
  const found: Entries = new Map();
  // A union deletes files one by one anyway, and compares the times that lookups show.
  if (scope.mount.layers !== undefined) return found;
  let left = scope.names.filter((name) => !mayListOutOfOrder(name)).sort();
  // A listing starts after a name, so the first name is left to a lookup.
  while (left.length > minNamesPerPage) {
    const page = await sync.lister.listAt(scope, { after: left.shift()! }, signal);
    const upTo = page.after ?? page.entries.at(-1)?.name ?? "";
    const covered = left.filter((name) => page.last || name <= upTo);
    const byName = new Map(page.entries.map((entry) => [entry.name, entry]));
    for (const name of covered) found.set(name, byName.get(name));
    if (covered.length < minNamesPerPage) break;
    left = left.slice(covered.length);
  }
  return found;
}

function isBase(entry: UfsEntry, base: BaseVersion | undefined): boolean {
  if (base === undefined || entry.kind !== "file") return false;
  if (!isExpectedVersion(base, entry)) return false;
  const { object, uploads, observed = [] } = base;
  return (
    (object !== undefined &&
      mayBeSameObject(object.fingerprint, entry.fingerprint, { hasNewTime: false })) ||
    observed.some(({ fingerprint }) => fingerprint === entry.fingerprint) ||
    uploads.some(({ size, mtime }) => size === entry.size && isStoredAs(mtime, entry.mtime))
  );
}

function join(...parts: string[]): string {
  return parts.filter((part) => part !== "").join("/");
}
