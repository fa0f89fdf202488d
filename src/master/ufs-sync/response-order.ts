/**
 * Keeps a late response from overwriting a newer one.
 *
 * Lookup A asks the UFS for "f" and sees version 1. Another program writes version 2. Listing B,
 * which began after A, sees version 2, and Weir records that the directory is fresh as of B's start.
 * Only now A's response arrives. Applying it would bring version 1 back, and B's time would vouch
 * for it during a whole sync interval. A is *overtaken*, and must ask again.
 *
 * It can also go wrong the other way round. A's proposal of version 1 is in flight, and the file is
 * deleted. B finds "f" neither in the UFS nor in the metastore, and records its time. Then A's
 * proposal is applied. So B must wait for that proposal before it compares.
 *
 * Responses that agree neither wait nor cause a request.
 *
 * Invariants
 * 1. A response is announced before it is compared, and until its time is in freshness.ts.
 * 2. It is compared only after the proposals that contradict it have been applied.
 * 3. No overtaken fact is proposed. Nothing is awaited between that check and the proposal.
 */
import { assert } from "../../lib/assert.ts";
import { mayListOutOfOrder } from "../../lib/escaped-names.ts";
import type { InodeId } from "../../lib/ids.ts";
import { capabilitiesOf } from "../../lib/ufs-capabilities.ts";
import { areSameRights } from "../../rpc/inode-rules/rights.ts";
import type { UfsEntry } from "../../rpc/protocol/commands/leader-ufs.ts";
import type { PointReader } from "../metastore/types.ts";
import type { Inode, Link } from "../state/core/model.ts";
import { edgeOf, inodeOf, mountOf } from "../state/core/queries.ts";
import { showsOtherRights, storedRightsOf } from "../state/writeback/ufs-rights.ts";
import { compareEntry, entriesByName } from "./comparison.ts";
import type { Freshness } from "./freshness.ts";
import { uploadOpOf } from "../state/core/file-states.ts";

/** The state of one name in a response. Without an entry, the name is missing. */
export interface Fact extends Link {
  readonly entry: UfsEntry | undefined;
  /** Set if the entry is this directory's own status. */
  readonly self?: InodeId;
}

/** The part of a response that concerns the entries of one directory. */
interface View {
  readonly parent: InodeId;
  contradicts(fact: Fact): boolean;
}

/** Identifies a sync. Its start, in cluster time, is the time that it will record. */
export interface Run {
  readonly startedAtMs: number;
}

/** A listing of the names in (`from`, `upTo`]. Those that it omits are as in the metastore. */
interface Page {
  readonly from?: string | undefined;
  readonly upTo?: string | undefined;
  /** The names up to this one are omitted. */
  readonly after?: string | undefined;
  /** Undefined if all are omitted. */
  readonly entries: readonly UfsEntry[] | undefined;
}

export class ResponseOrder {
  readonly #reader: PointReader;
  readonly #freshness: Freshness;
  readonly #announced = new ByDirectory<Run, View>();
  readonly #proposed = new ByDirectory<Promise<unknown>, Fact>();

  constructor(reader: PointReader, freshness: Freshness) {
    this.#reader = reader;
    this.#freshness = freshness;
  }

  /**
   * Returns a directory's own status, if there is one, as a fact about its name, because a response
   * for its parent shows the same rights. The root of a mount has the empty name in itself.
   */
  ownStatus(
    self: InodeId,
    seen: { readonly self?: UfsEntry | undefined; readonly hasMarker?: boolean | undefined },
  ): Fact[] {
    const inode = seen.self && inodeOf(this.#reader, self);
    if (inode === undefined) return [];
    const link = (inode.mountPoint ? undefined : inode.link) ?? { parent: self, name: "" };
    return [{ ...link, self, entry: { ...seen.self!, hasMarker: seen.hasMarker } }];
  }

  viewOfPage(parent: InodeId, { from = "", after = from, upTo, entries }: Page): View {
    let listed: Map<string, UfsEntry> | undefined;
    const contradicts = (fact: Fact) => {
      const { name } = fact;
      const entry = entries && (listed ??= entriesByName({ entries })).get(name);
      if (entry !== undefined) return !agree(entry, fact.entry);
      if (mayListOutOfOrder(name)) return this.#differs(fact);
      if (name <= from || (upTo !== undefined && name > upTo)) return false;
      return entries && name > after ? fact.entry !== undefined : this.#differs(fact);
    };
    return { parent, contradicts };
  }

  /**
   * Announces a run's latest response, until `end`. Returns a promise if the comparison has to wait.
   * It never rejects.
   */
  announce(run: Run, facts: readonly Fact[], page?: View): Promise<unknown> | undefined {
    const views = facts.map(viewOf).concat(page ?? []);
    this.#announced.set(run, views);
    const proposals = views.flatMap((view) => this.#proposalsAgainst(view));
    return proposals.length === 0 ? undefined : Promise.allSettled(proposals);
  }

  end(run: Run): void {
    this.#announced.delete(run);
  }

  /** Tracks a proposal that has just been made. It must not settle while it can still be applied. */
  track<T>(run: Run, facts: readonly Fact[], proposal: Promise<T>): Promise<T> {
    assert(this.#announced.has(run), "a response is proposed without being announced");
    this.#proposed.set(proposal, facts);
    const remove = () => this.#proposed.delete(proposal);
    proposal.then(remove, remove);
    return proposal;
  }

  /** Returns whether a request that began after cluster time `atMs` has shown something else. */
  isOvertaken(fact: Fact, atMs: number): boolean {
    for (const [{ startedAtMs }, views] of this.#announced.in(fact.parent))
      if (startedAtMs > atMs && views.some((view) => view.contradicts(fact))) return true;
    return this.#comparedAtMs(fact) > atMs && this.#differs(fact);
  }

  /** Returns whether a fact is overtaken, or would have to wait for a proposal. */
  isContested(fact: Fact, atMs: number): boolean {
    return this.isOvertaken(fact, atMs) || this.#proposalsAgainst(viewOf(fact)).length > 0;
  }

  #proposalsAgainst(view: View): Promise<unknown>[] {
    const proposals = [];
    for (const [proposal, facts] of this.#proposed.in(view.parent))
      if (facts.some((fact) => view.contradicts(fact))) proposals.push(proposal);
    return proposals;
  }

  /**
   * Returns when the latest finished request that can show the fact began. In a bucket, a listing of
   * the parent shows no rights. If it counted for a directory's own status, a parent that is listed
   * again and again would overtake every attempt to load new rights.
   */
  #comparedAtMs(fact: Fact): number {
    const { listings, rights } = this.#freshness;
    const { parent, name, entry, self } = fact;
    const id = entry?.kind === "directory" ? this.#idOf(fact) : undefined;
    const ownMs = id === undefined ? -1 : Math.max(listings.get(id) ?? -1, rights.get(id) ?? -1);
    const directory = self && inodeOf(this.#reader, self);
    const mount = directory && mountOf(this.#reader, directory.mountId);
    if (mount && (mount.layers || capabilitiesOf(mount).listsKeys)) return ownMs;
    return Math.max(
      ownMs,
      listings.get(parent) ?? -1,
      this.#freshness.checkedAtMs(parent, name) ?? -1,
    );
  }

  /** Returns whether proposing a fact would change the metastore. */
  #differs(fact: Fact): boolean {
    const { parent, name, entry } = fact;
    const id = this.#idOf(fact);
    const inode = id && inodeOf(this.#reader, id);
    if (!inode) return entry !== undefined;
    if (fact.self !== undefined)
      return (
        showsOtherRights(this.#reader, inode, inode.link, entry!) || hasOtherMarker(inode, entry!)
      );
    const verdict = compareEntry(this.#reader, inode, { parent, name }, entry);
    return verdict !== "same" && verdict !== "kept";
  }

  #idOf({ self, parent, name }: Fact): InodeId | undefined {
    return self ?? edgeOf(this.#reader, parent, name)?.child;
  }
}

function viewOf({ parent, name, entry }: Fact): View {
  return { parent, contradicts: (other) => other.name === name && !agree(entry, other.entry) };
}

/** Compares the attributes that both entries show. A bucket's listing shows no rights. */
function agree(a: UfsEntry | undefined, b: UfsEntry | undefined): boolean {
  if (a === undefined || b === undefined) return a === b;
  if (a.kind !== b.kind || a.target !== b.target || areOpposite(a.hasMarker, b.hasMarker))
    return false;
  if (a.kind === "file" && a.fingerprint !== b.fingerprint) return false;
  const [ours, theirs] = [storedRightsOf(a), storedRightsOf(b)];
  if (ours === undefined || theirs === undefined) return true;
  return areSameRights(ours, theirs) && ours.directoryId === theirs.directoryId;
}

/** Returns whether a directory's marker was created or deleted outside Weir. */
function hasOtherMarker(directory: Inode, entry: UfsEntry): boolean {
  const queued = uploadOpOf(directory) ?? directory.attributesOp;
  return queued === undefined && areOpposite(directory.hasMarker, entry.hasMarker);
}

function areOpposite(a: boolean | undefined, b: boolean | undefined): boolean {
  return a !== undefined && b === !a;
}

/** Holds items for their owners, and finds them by directory. */
class ByDirectory<Owner, Item extends { readonly parent: InodeId }> {
  readonly #byOwner = new Map<Owner, readonly Item[]>();
  readonly #byParent = new Map<InodeId, Map<Owner, Item[]>>();

  has(owner: Owner): boolean {
    return this.#byOwner.has(owner);
  }

  in(parent: InodeId): Iterable<[Owner, Item[]]> {
    return this.#byParent.get(parent) ?? [];
  }

  set(owner: Owner, items: readonly Item[]): void {
    this.delete(owner);
    this.#byOwner.set(owner, items);
    for (const item of items) {
      const owners = this.#byParent.get(item.parent) ?? new Map<Owner, Item[]>();
      if (!owners.has(owner)) this.#byParent.set(item.parent, owners.set(owner, []));
      owners.get(owner)!.push(item);
    }
  }

  delete(owner: Owner): void {
    for (const { parent } of this.#byOwner.get(owner) ?? []) {
      const owners = this.#byParent.get(parent);
      if (owners?.delete(owner) && owners.size === 0) this.#byParent.delete(parent);
    }
    this.#byOwner.delete(owner);
  }
}
