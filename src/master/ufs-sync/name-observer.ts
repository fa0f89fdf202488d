/**
 * Finds out what a UFS holds under names that are about to be replaced or deleted, so that the
 * change applies to that version. Unlike revalidation.ts, it also covers names with pending
 * write-back, and names in directories that Weir has just created or does not know.
 */
import pMap from "p-map";
import { backoffMs } from "../../lib/backoff.ts";
import { isExpectedVersion, pickVersion } from "../../rpc/inode-rules/object-versions.ts";
import { sleep } from "../../lib/clock.ts";
import { WeirError } from "../../lib/errors.ts";
import { mayListOutOfOrder } from "../../lib/escaped-names.ts";
import type { InodeId, MountId } from "../../lib/ids.ts";
import { mayAccess, permission } from "../../rpc/inode-rules/access.ts";
import {
  type BaseVersion,
  isStoredAs,
  type ObjectVersion,
  type Observation,
} from "../../rpc/protocol/conflicts.ts";
import type { UfsEntry } from "../../rpc/protocol/leader-commands.ts";
import type { Actor } from "../../rpc/protocol/namespace.ts";
import type { PointReader } from "../metastore/types.ts";
import type { Link, Mount, WritebackOp } from "../state/core/model.ts";
import {
  edgeOf,
  inodeOf,
  may,
  mountOf,
  movesPath,
  remainingPathsOf,
} from "../state/core/queries.ts";
import { mayBeSameObject } from "../state/mounts/fingerprints.ts";
import { isRefreshable } from "../state/mounts/load-commands.ts";
import { ufsPathOf } from "../state/mounts/ufs-paths.ts";
import { baseOf, hasNewStoreTime, sourceNameOf } from "../state/writeback/base-versions.ts";
import { hasPendingWriteback } from "../state/writeback/conditional-writes.ts";
import { mayReplaceUnloaded } from "../state/writeback/observed-objects.ts";
import { isReserved } from "../state/writeback/reserved-entries.ts";
import type { DirectoryLoader } from "./directory-loader.ts";
import type { Revalidation } from "./revalidation.ts";
import { bucketsOf } from "../state/mounts/buckets.ts";

/** A page of a listing is cheaper than looking up this many names. */
const minNamesPerPage = 8;
const concurrency = 32;
const markerAttempts = 5;

interface NameObserverOptions {
  readonly reader: PointReader;
  readonly loader: DirectoryLoader;
  readonly revalidation: Revalidation;
  readonly renamesOf: (mount: MountId) => readonly WritebackOp[];
  readonly latestOpAt: (mount: MountId, path: string) => WritebackOp | undefined;
  /** Ends the delays of a file's write-back. */
  readonly hurry: (inode: InodeId) => void;
}

/** See `masterApi.observeNames`. */
interface Lookup {
  readonly parent: InodeId;
  readonly below: readonly string[];
  readonly names: readonly string[];
  readonly mode: "lenient" | "strict" | "settled";
  readonly caller: Actor;
}

interface Scope extends Lookup {
  readonly mount: Mount;
  /** UFS path of the directory of the names. */
  readonly path: string;
  readonly signal: AbortSignal;
}

/** The UFS entries of the names that were looked up. A missing name maps to undefined. */
type Entries = Map<string, UfsEntry | undefined>;

export class NameObserver {
  readonly #options: NameObserverOptions;

  constructor(options: NameObserverOptions) {
    this.#options = options;
  }

  /**
   * Implements `masterApi.observeNames`.
   * @throws WeirError the UFS's error; `NotFound` if `parent` was removed; `Conflict` if an object
   *   can be neither loaded nor replaced; the reason of `signal`
   */
  async observe(
    request: Lookup,
    signal: AbortSignal,
  ): Promise<{ name: string; observation: Observation }[]> {
    const { reader, renamesOf } = this.#options;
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
    const isMoving = () =>
      renamesOf(mount.id).some(
        (op) => movesPath(op, scope.path) || remainingPathsOf(op)?.some(isAsked) === true,
      );
    const listed = await this.#query(scope, async (limited) => {
      await this.#waitWhile(isMoving, parent.id, limited);
      return this.#listRange(scope, limited);
    });
    const observe = async (name: string) => {
      const unloaded = listed && (await this.#observeName(scope, name, listed));
      return isReported || unloaded !== undefined ? [{ name, observation: { unloaded } }] : [];
    };
    return (await pMap(request.names, observe, { concurrency })).flat();
  }

  async #observeName(
    scope: Scope,
    name: string,
    listed: Entries,
  ): Promise<ObjectVersion | undefined> {
    const { reader, loader } = this.#options;
    const { mode, signal } = scope;
    for (let mustWait = mode === "settled"; ; mustWait = true) {
      if (this.#isDenied(scope)) return undefined;
      if (mustWait) await this.#untilSettled(scope, name);
      const before = this.#baseOf(scope, name);
      const entries =
        listed.has(name) && !mustWait
          ? listed
          : await this.#query(scope, (limited) => this.#lookUp(scope, name, limited));
      if (entries === undefined) return undefined;
      const entry = entries.get(name);
      const { link, isLeaf, inode } = this.#locate(scope, name);
      if (
        inode?.hasMarker !== undefined &&
        entry?.kind === "directory" &&
        isLeaf &&
        mode !== "lenient"
      ) {
        await this.#syncMarker(inode.id, link, signal);
      }
      const isDirty = inode?.kind === "file" && !isRefreshable(inode);
      if (entry === undefined && (inode === undefined || isDirty)) return undefined;
      const isPending = this.#isPending(link);
      // A clean file is reloaded after any change, because its permissions may be different.
      const bases = [before, this.#baseOf(scope, name)];
      const isKnown =
        isPending || isDirty || inode === undefined
          ? entry && bases.some((base) => isBase(entry, base))
          : entry &&
            isLeaf &&
            entry.fingerprint === inode.source?.fingerprint &&
            !hasNewStoreTime(reader, link, entry);
      if (isKnown === true) return undefined;
      if (!isPending && !isDirty) {
        await loader.syncName(link.parent, link.name, signal);
        // Go on if that has revealed the next directory, or if a new change has hidden the entry.
        const isDeeper = this.#locate(scope, name).link.parent !== link.parent;
        if (!isDeeper && !this.#isPending(link)) return undefined;
      } else if (entry === undefined) {
        if (mode !== "settled") return undefined;
      } else if (
        mode !== "settled" &&
        isLeaf &&
        entry.kind === "file" &&
        mayReplaceUnloaded(reader, scope.caller, link) &&
        (await this.#mayOverwrite(scope, entry))
      ) {
        return pickVersion(entry);
      } else if (!isPending) {
        const reason =
          "it was changed in the UFS, and Weir has changes to it that are not persisted";
        throw new WeirError("Conflict", `Cannot change "${name}": ${reason}`);
      }
    }
  }

  /** Checks an object's own rights. That includes reading, since its fingerprint is a hash. */
  async #mayOverwrite(scope: Scope, listed: UfsEntry): Promise<boolean> {
    if (scope.caller === "superuser") return true;
    const { name, fingerprint, attributesPending } = listed;
    const lookUp = (limited: AbortSignal) => this.#lookUp(scope, name, limited);
    const entry =
      attributesPending === true ? (await this.#query(scope, lookUp))?.get(name) : listed;
    if (entry?.fingerprint !== fingerprint) return false;
    if (entry.hasDefaultRights === true) return true;
    return mayAccess(scope.caller, entry, permission.read | permission.write, undefined);
  }

  /** Returns whether the caller is known to lack search permission on the way to the names. */
  #isDenied({ parent, below, caller }: Scope): boolean {
    const { reader } = this.#options;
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
  async #syncMarker(directory: InodeId, { parent }: Link, signal: AbortSignal): Promise<void> {
    const { reader, loader } = this.#options;
    for (let attempt = 1; attempt <= markerAttempts; attempt++) {
      const before = inodeOf(reader, parent)?.removedIndex;
      await loader.revalidate({ parent: directory, name: "" }, signal);
      // `noteMarker` ignores a lookup that overlaps write-back in the parent.
      if (inodeOf(reader, parent)?.removedIndex === before) return;
    }
  }

  /** Follows the path to a name as far as Weir has directories for it. */
  #locate({ parent, below }: Scope, leaf: string) {
    const { reader } = this.#options;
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
  #baseOf(scope: Scope, name: string): BaseVersion | undefined {
    const { reader, latestOpAt } = this.#options;
    // A queued delete may belong to a directory that has been removed too.
    const op = latestOpAt(scope.mount.id, join(scope.path, name));
    if (op?.action.kind === "delete") return baseOf(reader, sourceNameOf(op));
    const { link, isLeaf, inode } = this.#locate(scope, name);
    return isLeaf && (inode ?? op) !== undefined ? baseOf(reader, link) : undefined;
  }

  #isPending(link: Link): boolean {
    const { reader } = this.#options;
    return hasPendingWriteback(reader, link) || isReserved(reader, link);
  }

  #untilSettled(scope: Scope, name: string): Promise<void> {
    const isPending = () => {
      const { link, isLeaf, inode } = this.#locate(scope, name);
      const isMarking =
        isLeaf &&
        inode?.kind === "directory" &&
        (inode.persistence === "pending" || inode.attributesOp !== undefined);
      return isMarking || this.#isPending(link);
    };
    return this.#waitWhile(
      isPending,
      this.#locate(scope, name).inode?.id ?? scope.parent,
      scope.signal,
    );
  }

  async #waitWhile(isPending: () => boolean, inode: InodeId, signal: AbortSignal): Promise<void> {
    for (let polls = 0; isPending(); polls++) {
      this.#options.hurry(inode);
      await sleep(backoffMs(polls, 5, 100), signal);
    }
  }

  #query<T>(
    { mode, mount, signal }: Scope,
    query: (signal: AbortSignal) => Promise<T>,
  ): Promise<T | undefined> {
    const { revalidation } = this.#options;
    return mode === "lenient" ? revalidation.ifReachable(mount.id, query, signal) : query(signal);
  }

  async #lookUp(scope: Scope, name: string, signal: AbortSignal): Promise<Entries> {
    const { entries } = await this.#options.loader.lister.listAt(scope, { only: name }, signal);
    return new Map([[name, entries[0]]]);
  }

  /** Lists the range that contains the names, for as long as that saves lookups. */
  async #listRange(scope: Scope, signal: AbortSignal): Promise<Entries> {
    const found: Entries = new Map();
    // A union deletes files one by one anyway, and compares the times that lookups show.
    if (scope.mount.layers !== undefined) return found;
    let left = scope.names.filter((name) => !mayListOutOfOrder(name)).sort();
    // A listing starts after a name, so the first name is left to a lookup.
    while (left.length > minNamesPerPage) {
      const page = await this.#options.loader.lister.listAt(
        scope,
        { after: left.shift()! },
        signal,
      );
      const upTo = page.after ?? page.entries.at(-1)?.name ?? "";
      const covered = left.filter((name) => page.last || name <= upTo);
      const byName = new Map(page.entries.map((entry) => [entry.name, entry]));
      for (const name of covered) found.set(name, byName.get(name));
      if (covered.length < minNamesPerPage) break;
      left = left.slice(covered.length);
    }
    return found;
  }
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
