/**
 * Finds out what a UFS holds under names that are about to be replaced or deleted, so that the
 * change applies to that version. Unlike write-checks.ts, it also covers names with pending
 * write-back, and names in directories that Weir has just created or does not know.
 */
import pMap from "p-map";
import type { Clock } from "../../lib/clock.ts";
import { WeirError } from "../../lib/errors.ts";
import { mayListOutOfOrder } from "../../lib/escaped-names.ts";
import type { InodeId, MountId } from "../../lib/ids.ts";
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
import type { UfsEntry } from "../../rpc/protocol/commands/leader-ufs.ts";
import type { Actor } from "../../rpc/protocol/namespace.ts";
import type { StateReader } from "../metastore/types.ts";
import type { Link, Mount } from "../state/core/model.ts";
import type { WritebackOp } from "../state/core/records/writeback.ts";
import { edgeOf, inodeOf, isRefreshable, may, mountOf } from "../state/core/queries.ts";
import { remainingPathsOf } from "../state/core/op-queries.ts";
import { bucketsOf } from "../state/mounts/buckets.ts";
import { mayBeSameObject } from "../state/mounts/fingerprints.ts";
import { ufsPathOf } from "../state/mounts/ufs-paths.ts";
import { baseOf, hasNewStoreTime, sourceNameOf } from "../state/writeback/base-versions.ts";
import { hasPendingWriteback } from "../state/commands/writeback/conditional-writes.ts";
import { mayReplaceUnloaded } from "../state/writeback/observed-objects.ts";
import { isReserved } from "../state/writeback/reserved-entries.ts";
import type { CachedTree } from "./cached-tree.ts";
import { prices } from "./prices.ts";
import type { Reconciler } from "./reconciler.ts";
import type { MovesOf, UfsLister } from "./ufs-lister.ts";
import type { WaitPolicy } from "./wait-policy.ts";
import { sourceOf } from "../state/core/file-states.ts";

const concurrency = 32;
/**
 * Polling for write-back backs off. Each poll makes write-back commit at once, and while a UFS is down
 * many callers poll for a long time.
 */
const hurrying: RetryPolicy = { ...policies.localPoll, maxMs: 100 };

/** See `masterApi.observeNames`. */
export interface NamesRequest {
  readonly parent: InodeId;
  readonly below: readonly string[];
  readonly names: readonly string[];
  readonly mode: "lenient" | "strict" | "settled";
  readonly caller: Actor;
}

export interface NameSources {
  readonly reader: StateReader;
  readonly cached: CachedTree;
  readonly waits: WaitPolicy;
  readonly lister: UfsLister;
  readonly reconciler: Reconciler;
  readonly clock: Clock;
  readonly movesOf: MovesOf;
  /** Returns the last queued write-back operation for a UFS path. */
  readonly latestOpAt: (mount: MountId, path: string) => WritebackOp | undefined;
  /** Ends the delays of a file's write-back. */
  readonly hurry: (inode: InodeId) => void;
}

/** One call of `observeNames`. */
interface Scope extends NamesRequest, NameSources {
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
  sources: NameSources,
  request: NamesRequest,
  signal: AbortSignal,
): Promise<{ name: string; observation: Observation }[]> {
  const { reader, movesOf } = sources;
  const parent = inodeOf(reader, request.parent);
  const above = parent && ufsPathOf(reader, parent);
  if (parent?.kind !== "directory" || above === undefined) {
    throw new WeirError("NotFound", `Cannot use directory ${request.parent}: it was removed`);
  }
  const mount = mountOf(reader, parent.mountId);
  if (mount?.readOnly !== false) return [];
  const scope = { ...sources, ...request, mount, path: join(above, ...request.below), signal };
  // In a bucket, a name is reported even if nothing unexpected is there. The delete that follows is
  // then marked `isObserved`.
  const isReported = bucketsOf(reader, parent).length > 0 && scope.mode !== "settled";
  const isAsked = (path: string) => request.names.some((name) => join(scope.path, name) === path);
  const isRenaming = () => {
    const moves = movesOf(mount.id);
    return (
      moves.affecting(scope.path).some(({ action }) => action.kind === "rename") ||
      moves.partialRenames.some((op) => remainingPathsOf(op)!.some(isAsked))
    );
  };
  const listed = await askUfs(scope, async (limited) => {
    await waitWhile(scope, isRenaming, parent.id, limited);
    return fetchRange(scope, limited);
  });
  const observe = async (name: string) => {
    const unloaded = listed && (await observeName(scope, name, listed));
    return isReported || unloaded !== undefined ? [{ name, observation: { unloaded } }] : [];
  };
  return (await pMap(request.names, observe, { concurrency })).flat();
}

async function observeName(
  scope: Scope,
  name: string,
  listed: Entries,
): Promise<ObjectVersion | undefined> {
  const { reader, reconciler, mode, signal } = scope;
  for (let mustWait = mode === "settled"; ; mustWait = true) {
    if (isDenied(scope)) return undefined;
    if (mustWait) await untilSettled(scope, name);
    const before = expectedAt(scope, name);
    const entries =
      listed.has(name) && !mustWait
        ? listed
        : await askUfs(scope, (limited) => fetchName(scope, name, limited));
    if (entries === undefined) return undefined;
    const entry = entries.get(name);
    const { link, isLeaf, inode } = locate(scope, name);
    if (
      inode?.hasMarker !== undefined &&
      entry?.kind === "directory" &&
      isLeaf &&
      mode !== "lenient"
    ) {
      await syncMarker(scope, inode.id, link);
    }
    const isDirty = inode?.kind === "file" && !isRefreshable(inode);
    if (entry === undefined && (inode === undefined || isDirty)) return undefined;
    const isPending = isQueued(scope, link);
    // Write-back may replace the object while the lookup is in flight, so the versions before and
    // after it are both Weir's own. A clean file is reloaded after any change, even of its time
    // alone, because its permissions may be different.
    const bases = [before, expectedAt(scope, name)];
    const isKnown =
      isPending || isDirty || inode === undefined
        ? entry && bases.some((base) => isBase(entry, base))
        : entry &&
          isLeaf &&
          entry.fingerprint === sourceOf(inode)?.fingerprint &&
          !hasNewStoreTime(reader, link, entry);
    if (isKnown === true) return undefined;
    if (!isPending && !isDirty) {
      await reconciler.syncName(link, {}, signal);
      // The metastore now has the UFS's version, with two exceptions that take another round. The
      // sync may have loaded only a directory on the way to the name. Or a client has changed the
      // name meanwhile, and the sync has skipped it.
      const isDeeper = locate(scope, name).link.parent !== link.parent;
      if (!isDeeper && !isQueued(scope, link)) return undefined;
    } else if (entry === undefined) {
      if (mode !== "settled") return undefined;
    } else if (
      mode !== "settled" &&
      isLeaf &&
      entry.kind === "file" &&
      mayReplaceUnloaded(reader, scope.caller, link) &&
      (await mayOverwrite(scope, entry))
    ) {
      return pickVersion(entry);
    } else if (!isPending) {
      const reason = "it was changed in the UFS, and Weir has changes to it that are not persisted";
      throw new WeirError("Conflict", `Cannot change "${name}": ${reason}`);
    }
  }
}

/**
 * Checks an object's own rights. The caller needs read permission too, because it is given the
 * object's fingerprint, which is a hash of the content.
 */
async function mayOverwrite(scope: Scope, listed: UfsEntry): Promise<boolean> {
  if (scope.caller === "superuser") return true;
  const { name, fingerprint, attributesPending } = listed;
  const query = (limited: AbortSignal) => fetchName(scope, name, limited);
  const entry = attributesPending === true ? (await askUfs(scope, query))?.get(name) : listed;
  if (entry?.fingerprint !== fingerprint) return false;
  const write = entry.hasDefaultRights === true ? 0 : permission.write;
  return mayAccess(scope.caller, entry, permission.read | write, undefined);
}

/** Returns whether the caller is known to lack search permission on the way to the names. */
function isDenied({ reader, parent, below, caller }: Scope): boolean {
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
async function syncMarker(scope: Scope, directory: InodeId, { parent }: Link): Promise<void> {
  const { reader, cached, reconciler, signal } = scope;
  const retry = new Retry(policies.costlyRace);
  do {
    const before = inodeOf(reader, parent)?.removedIndex;
    if (cached.isMoving(directory)) return;
    await reconciler.syncName({ parent: directory, name: "" }, {}, signal);
    // If write-back has changed the parent meanwhile, the lookup may predate that change, and
    // `noteMarker` has ignored it. It is then repeated.
    if (inodeOf(reader, parent)?.removedIndex === before) return;
  } while (await retry.again());
}

/** Follows the path to a name as far as Weir has directories for it. */
function locate({ reader, parent, below }: Scope, leaf: string) {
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
function expectedAt(scope: Scope, name: string): BaseVersion | undefined {
  const { reader, latestOpAt } = scope;
  // After `rm -r d`, the delete of "d/f" is queued but Weir has no "d" any more, so `locate` cannot
  // reach its base version. The operation still names it.
  const op = latestOpAt(scope.mount.id, join(scope.path, name));
  if (op?.action.kind === "delete") return baseOf(reader, sourceNameOf(op));
  const { link, isLeaf, inode } = locate(scope, name);
  return isLeaf && (inode ?? op) !== undefined ? baseOf(reader, link) : undefined;
}

function isQueued({ reader }: Scope, link: Link): boolean {
  return hasPendingWriteback(reader, link) || isReserved(reader, link);
}

function untilSettled(scope: Scope, name: string): Promise<void> {
  const isPending = () => {
    const { link, isLeaf, inode } = locate(scope, name);
    const isMarking =
      isLeaf &&
      inode?.kind === "directory" &&
      (inode.writeback.kind === "queued" || inode.attributesOp !== undefined);
    return isMarking || isQueued(scope, link);
  };
  return waitWhile(scope, isPending, locate(scope, name).inode?.id ?? scope.parent, scope.signal);
}

async function waitWhile(
  scope: Scope,
  isPending: () => boolean,
  inode: InodeId,
  signal: AbortSignal,
): Promise<void> {
  for (const retry = new Retry(hurrying, { clock: scope.clock, signal }); isPending();) {
    scope.hurry(inode);
    await retry.pause();
    signal.throwIfAborted();
  }
}

function askUfs<T>(
  { waits, mode, mount, signal }: Scope,
  query: (signal: AbortSignal) => Promise<T>,
): Promise<T | undefined> {
  return mode === "lenient" ? waits.attempt({ mountId: mount.id }, query, signal) : query(signal);
}

async function fetchName(scope: Scope, name: string, signal: AbortSignal): Promise<Entries> {
  const { entries } = await scope.lister.listAt(scope, { only: name }, signal);
  return new Map([[name, entries[0]]]);
}

/** Lists the range that contains the names, for as long as that saves lookups. */
async function fetchRange(scope: Scope, signal: AbortSignal): Promise<Entries> {
  const found: Entries = new Map();
  // A page would save little in a union, which deletes its files one by one anyway. It also compares
  // the times that lookups show, so each of its names is looked up.
  if (scope.mount.layers !== undefined) return found;
  let left = scope.names.filter((name) => !mayListOutOfOrder(name)).sort();
  // A listing starts after a name, so the first name is left to a lookup.
  while (left.length > prices.pageForBatch) {
    const page = await scope.lister.listAt(scope, { after: left.shift()! }, signal);
    const upTo = page.after ?? page.entries.at(-1)?.name ?? "";
    const covered = left.filter((name) => page.last || name <= upTo);
    const byName = new Map(page.entries.map((entry) => [entry.name, entry]));
    for (const name of covered) found.set(name, byName.get(name));
    if (covered.length < prices.pageForBatch) break;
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
