/**
 * Turns observations of a UFS into proposals. A worker lists a page or looks up a name, and the
 * leader compares the result with the same name range in the metastore and proposes the differences.
 *
 * Invariants
 * 1. Pages are applied one by one in name order, so all names up to a page's last one are loaded.
 * 2. Each proposal covers only part of a page, so that other work can interleave. A directory that
 *    disappeared is emptied bottom-up and is never removed while it has entries.
 * 3. A page rejected as stale, because of a concurrent change through Weir, is listed again.
 * 4. A sync of a loaded directory that finds no difference proposes nothing (freshness.ts).
 * 5. If request A begins before B but is answered after it, A's older view does not overwrite B's
 *    (response-order.ts).
 */
import pMap from "p-map";
import { assert } from "../../lib/assert.ts";
import type { Clock } from "../../lib/clock.ts";
import { knownCode, WeirError } from "../../lib/errors.ts";
import { mayListOutOfOrder } from "../../lib/escaped-names.ts";
import type { InodeId } from "../../lib/ids.ts";
import { temporaryPrefix } from "../../lib/reserved-names.ts";
import type { RetryPolicy } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import { capabilitiesOf } from "../../lib/ufs-capabilities.ts";
import type { Command } from "../../rpc/protocol/commands.ts";
import type { UfsEntry } from "../../rpc/protocol/leader-commands.ts";
import type { StateReader } from "../metastore/types.ts";
import { namesBelow } from "../reads/listings.ts";
import type { Propose } from "../runtime/leader-loop.ts";
import { abortable } from "../runtime/signals.ts";
import { arrivalKey, baseKey, inodeKey } from "../state/core/keys.ts";
import type { Inode, Link } from "../state/core/model.ts";
import { edgeOf, inodeOf, isDataSetRoot, mountOf, primaryLinkOf } from "../state/core/queries.ts";
import { hasPendingAttributes } from "../state/writeback/pending-attributes.ts";
import { showsOtherRights } from "../state/writeback/ufs-rights.ts";
import { layerOf } from "../state/mounts/fingerprints.ts";
import { isValidName } from "../state/namespace/links.ts";
import { unlistedMoveOf } from "../state/tree-ops/migrations.ts";
import { isUnpersisted } from "../state/core/usage.ts";
import { hasUnrecordedTime } from "../state/writeback/base-versions.ts";
import type { ChangedNames } from "./changed-names.ts";
import type { LinkSightings } from "./link-sightings.ts";
import { compareEntry, entriesByName } from "./comparison.ts";
import { type Flights, nameKey, noCounts, type SyncCounts, type SyncEnd } from "./flights.ts";
import type { FirstReads, WillRead } from "./first-reads.ts";
import type { LookupBatcher } from "./lookup-batcher.ts";
import type { Freshness } from "./freshness.ts";
import { pageLength } from "./prices.ts";
import type { Fact, ResponseOrder, Run } from "./response-order.ts";
import type { Listing, ListRequest, UfsLister } from "./ufs-lister.ts";
import { stoppedWaiting } from "./wait-policy.ts";
import { pickRights } from "../../rpc/inode-rules/rights.ts";
import { existsInUfs, sourceOf } from "../state/core/file-states.ts";

/** Entries added or removed per command. Applying them takes a few milliseconds. */
const namesPerCommand = 250;
/** Concurrent lookups of changed entries. */
const lookups = { concurrency: 16 };
/** A page that is rejected as stale is listed again, for about 15 s. */
const stalePages: RetryPolicy = { firstMs: 20, maxMs: 1000, attempts: 21 };

/** Parameters and progress of one directory sync. */
export interface SyncRun extends Pick<ListRequest, "hint" | "withSelf"> {
  readonly directory: InodeId;
  /** Start of the sync, in cluster time. */
  readonly startedAtMs: number;
  readonly counts: SyncCounts;
  /** To resume an interrupted sync: the last name that it loaded. */
  readonly after?: string | undefined;
  /** The names up to `after` may not be loaded, so the last page does not complete the directory. */
  readonly isPartial?: boolean;
  /** For single-name syncs: retain the entry even if it is missing from the UFS. */
  readonly keepsMissing?: boolean | undefined;
  /** Leaves the loaded entries as they are, except for a file that hides a directory. */
  readonly addsOnly?: boolean | undefined;
  /** Marks a reader's lookup of an unknown name, which shares its log entry and may fetch bytes. */
  readonly first?: { readonly willRead: WillRead } | undefined;
  /** Called when all entries up to this name are loaded. Returning false stops the sync. */
  onPage?(upTo: string): boolean;
  /**
   * Set by the sync if some entry did not equal the UFS's. The next sync must then compare the page
   * again, even if the UFS has not changed, so its digest is not kept.
   */
  isUnsettled?: boolean;
}

type LookupOptions = Partial<
  Pick<SyncRun, "counts" | "hint" | "withSelf" | "addsOnly" | "keepsMissing" | "first">
>;

/** Result of a single-name sync. `unsure` means that the directory was moved meanwhile. */
export type NameEnd = "known" | "unsure";

interface ReconcilerOptions {
  readonly reader: StateReader;
  readonly lister: UfsLister;
  readonly changed: ChangedNames;
  readonly sightings: LinkSightings;
  readonly freshness: Freshness;
  readonly order: ResponseOrder;
  readonly flights: Flights;
  readonly firstReads: FirstReads;
  readonly batcher: LookupBatcher;
  readonly propose: Propose;
  readonly leaderTerm: { readonly signal: AbortSignal };
  readonly clock: Clock;
  readonly clusterTimeMs: () => number;
}

/** A directory entry in the metastore. */
interface Known {
  readonly name: string;
  readonly child: InodeId;
}

/** The differences between a UFS listing and the metastore. */
interface Difference {
  readonly entries: UfsEntry[];
  readonly missing: { name: string; inode: InodeId }[];
  readonly omitsChanged?: true;
}

export class Reconciler {
  readonly #options: ReconcilerOptions;

  constructor(options: ReconcilerOptions) {
    this.#options = options;
  }

  /**
   * Syncs a directory. `fetched` replaces the first request.
   * @throws WeirError the UFS's error; `Stale` after too many retries; the reason of `signal`
   */
  async syncDirectory(run: SyncRun, signal: AbortSignal, fetched?: Listing): Promise<SyncEnd> {
    const { reader, freshness, flights, lister, order } = this.#options;
    const { directory, startedAtMs } = run;
    if (!this.#maySync(directory)) return "whole";
    let { after } = run;
    const retry = new Retry(stalePages, { clock: this.#options.clock, signal });
    const syncPage = async (): Promise<SyncEnd | undefined> => {
      const marker = inodeOf(reader, directory)?.loaded ? this.#markerOf(directory) : undefined;
      const request = { after, marker };
      const listing = fetched ?? (await lister.list(directory, request, signal));
      fetched = undefined;
      if (listing === undefined) return "gone";
      const view = order.viewOfPage(directory, { ...listing, from: run.after, after });
      await order.announce(run, order.ownStatus(directory, listing), view);
      const isStale = await this.#applyListing(run, listing, after, signal);
      if (isStale) {
        await this.#backOff(directory, retry, signal);
        return undefined;
      }
      run.counts.names += listing.entries.length;
      if (listing.self !== undefined) freshness.noteRights(directory, startedAtMs, listing.self);
      retry.reset();
      after = listing.upTo;
      if (after !== undefined) return run.onPage?.(after) === false ? "partial" : undefined;
      freshness.noteListing(directory, startedAtMs);
      freshness.cursors.delete(directory);
      return listing.isGone ? "gone" : "whole";
    };
    try {
      for (;;) {
        const end = await flights.add("page", directory, { ended: syncPage() }).ended;
        if (end !== undefined) return end;
      }
    } finally {
      order.end(run);
    }
  }

  /**
   * Syncs the page after `run.after`, unless it still has `digest`. Returns where it ends, with its
   * digest if the entries in the metastore were the same. Returns undefined if the page is stale, or
   * its directory is gone or being moved. The caller must end the run in `ResponseOrder`.
   * @throws WeirError the UFS's error; the reason of `signal`
   */
  async syncRange(
    run: SyncRun,
    page: Pick<ListRequest, "limit" | "digest">,
    signal: AbortSignal,
  ): Promise<Pick<Listing, "upTo" | "digest"> | undefined> {
    const { reader, lister, freshness, order, changed } = this.#options;
    const { directory, after, startedAtMs } = run;
    const withSelf = after === undefined;
    const marker = this.#markerOf(directory);
    const request = { ...page, after, withSelf, marker, hint: "known" } as const;
    const listing = await lister.list(directory, request, signal);
    if (listing?.isSteady !== true || listing.isGone) return undefined;
    const isSame = listing.digest === page.digest;
    const shown = {
      from: after,
      upTo: listing.upTo,
      entries: isSame ? undefined : listing.entries,
    };
    await order.announce(
      run,
      order.ownStatus(directory, listing),
      order.viewOfPage(directory, shown),
    );
    // The same digest shows that the UFS equals the metastore as it was before the request. If a sync
    // or write-back has changed the directory since, the entries are needed after all.
    const inode = inodeOf(reader, directory);
    if (isSame && inode && !changed.isUntouched(inode, listing.listedAtIndex))
      return this.syncRange(run, { ...page, digest: "" }, signal);
    const isStale = await (isSame
      ? this.#propose(run, listing, { entries: [], missing: [] }, { isLast: false }, signal)
      : this.#applyListing(run, listing, after, signal));
    if (isStale) return undefined;
    if (withSelf) freshness.noteRights(directory, startedAtMs, listing.self);
    return { upTo: listing.upTo, digest: run.isUnsettled ? undefined : listing.digest };
  }

  /**
   * The entries of a data set are in its index, and never become rows. Its root, whose name here is "",
   * has the rights of the UFS's directory, unless it shows a generation of another mount.
   */
  #maySync(directory: InodeId, name?: string): boolean {
    const { reader } = this.#options;
    const inode = inodeOf(reader, directory);
    if (inode === undefined || !isDataSetRoot(reader, inode)) return true;
    return name === "" && mountOf(reader, inode.mountId)!.index!.origin === undefined;
  }

  /**
   * Returns the marker that Weir has read before, so that a listing need not read it again if its
   * time is the same. Suppose that chmod has since written a new marker, and the store's wrong clock
   * gave it the same time. The remembered one would then restore the old rights, so it is used only
   * while it agrees with the inode.
   */
  #markerOf(directory: InodeId): UfsEntry | undefined {
    const { reader, freshness } = this.#options;
    const [inode, marker] = [inodeOf(reader, directory), freshness.markers.get(directory)];
    return inode && marker && !showsOtherRights(reader, inode, inode.link, marker)
      ? marker
      : undefined;
  }

  /** Syncs a single name, or with an empty name the directory's own status. Throws as `syncDirectory`. */
  syncName(link: Link, options: LookupOptions, signal: AbortSignal): Promise<NameEnd> {
    const { flights, order, clusterTimeMs } = this.#options;
    const run = {
      directory: link.parent,
      startedAtMs: clusterTimeMs(),
      counts: noCounts(),
      ...options,
    };
    const ended = this.#runNameSync(run, link.name, signal).finally(() => order.end(run));
    return flights.add("name", nameKey(link), { ended }).ended;
  }

  /**
   * Syncs an inode whose object has turned out to be replaced. Otherwise the inode would have the old
   * object's size and fingerprint, with the new one's attributes or properties.
   */
  async adoptReplacement(inode: InodeId, signal: AbortSignal): Promise<void> {
    const { reader } = this.#options;
    const link = primaryLinkOf(reader, inode);
    if (link !== undefined) await this.syncName(link, {}, signal);
  }

  /**
   * Replaces placeholder attributes with those of a request that began at `startedAtMs`. An inode
   * without an entry keeps its placeholders, which grant no access. If a later request has shown
   * other rights for a directory, it stays pending, and the caller asks again.
   */
  async storeAttributes(
    seen: readonly { inode: Inode; entry: UfsEntry | undefined }[],
    startedAtMs: number,
    signal: AbortSignal,
  ): Promise<void> {
    const { order } = this.#options;
    const run = { startedAtMs };
    const all = seen.map(({ inode, entry }) => {
      const self = entry?.kind === "directory" ? entry : undefined;
      return { inode, entry, facts: order.ownStatus(inode.id, { self }) };
    });
    try {
      await order.announce(
        run,
        all.flatMap(({ facts }) => facts),
      );
      const current = all.filter(
        ({ facts }) => !facts.some((fact) => order.isOvertaken(fact, startedAtMs)),
      );
      await this.#proposeAttributes(run, current, signal);
    } finally {
      order.end(run);
    }
  }

  async #proposeAttributes(
    run: Run,
    seen: readonly { inode: Inode; entry: UfsEntry | undefined; facts: Fact[] }[],
    signal: AbortSignal,
  ): Promise<void> {
    const { reader, freshness } = this.#options;
    const inodes = seen.map(({ inode, entry }) => {
      const { mtime } = entry === undefined || entry.lacksMtime === true ? inode : entry;
      const rights = pickRights({ ...(entry ?? inode), directoryId: undefined });
      const now = inodeOf(reader, inode.id) ?? inode;
      // Another request may have loaded different rights meanwhile. The state machine then ignores
      // this command, so its time must not vouch for those rights.
      if (entry?.kind === "directory" && !showsOtherRights(reader, now, now.link, entry)) {
        // A lookup that began later may have recorded its time, although it had only placeholders to
        // compare with. The rights that are stored now are only as recent as this request.
        if (now.attributesPending === true) freshness.rights.delete(inode.id);
        freshness.noteRights(inode.id, run.startedAtMs, entry);
      }
      const { version } = sourceOf(now)?.fingerprint === entry?.fingerprint ? now : inode;
      const { hasMarker, hasDefaultRights } = entry ?? {};
      const layer = (entry?.kind === "directory" && layerOf(entry.fingerprint)) || undefined;
      return { inode: inode.id, version, rights, mtime, hasMarker, hasDefaultRights, layer };
    });
    const facts = seen.flatMap((each) => each.facts);
    await this.#commit(run, { kind: "loadAttributes", inodes }, facts, signal);
  }

  /**
   * Proposes a command. A caller that stops waiting cannot take it back, so later responses must
   * still wait for it. It is therefore tracked under the term's signal, and not the caller's.
   */
  #commit(run: Run, command: Command, facts: readonly Fact[], signal: AbortSignal) {
    const { order, propose, leaderTerm } = this.#options;
    const proposal = order.track(run, facts, propose([command], leaderTerm.signal));
    return signal === leaderTerm.signal ? proposal : abortable(proposal, signal, stoppedWaiting);
  }

  async #runNameSync(run: SyncRun, name: string, signal: AbortSignal): Promise<NameEnd> {
    // A UFS would find Weir's hidden files, which its listings omit.
    if (name !== "" && (!isValidName(name) || name.startsWith(temporaryPrefix))) return "known";
    if (!this.#maySync(run.directory, name)) return "known";
    const { order } = this.#options;
    const request = { only: name, hint: run.hint, withSelf: run.withSelf };
    for (const retry = new Retry(stalePages, { clock: this.#options.clock, signal }); ;) {
      const listing = await (run.first && retry.failures === 0
        ? this.#lookUpForReader(run, request, signal)
        : this.#options.lister.list(run.directory, request, signal));
      if (listing === undefined) return "unsure";
      const listed = entriesByName(listing);
      const facts = order.ownStatus(run.directory, listing);
      if (name !== "") facts.push({ parent: run.directory, name, entry: listed.get(name) });
      const earlier = order.announce(run, facts);
      if (earlier !== undefined) await abortable(earlier, signal, stoppedWaiting);
      const known = this.#knownAt(run.directory, name);
      const difference = await this.#compare(run, known, listed, signal, { isLookup: true });
      difference.entries.push(...listed.values());
      if (run.keepsMissing === true) difference.missing.length = 0;
      const isStale = await this.#propose(run, listing, difference, { isLast: false }, signal);
      if (!isStale) {
        const isCompared = listing.isSteady && run.keepsMissing !== true && run.addsOnly !== true;
        if (isCompared) {
          await this.#storeLookedUpAttributes(run, name, listing, signal);
          this.#noteLookup(run, name, listing);
        }
        return listing.isSteady ? "known" : "unsure";
      }
      await this.#backOff(run.directory, retry, signal);
    }
  }

  async #lookUpForReader(
    { directory, first }: SyncRun,
    request: ListRequest,
    signal: AbortSignal,
  ): Promise<Listing | undefined> {
    const { reader, lister, firstReads, batcher } = this.#options;
    const mount = mountOf(reader, inodeOf(reader, directory)!.mountId);
    // Reserving ids takes a log entry, which fails if the journal is full. The lookup then goes on
    // without one, so that a missing name is still reported as missing.
    const { mayReadInLookup } = capabilitiesOf(mount);
    const id = mayReadInLookup ? await firstReads.takeId().catch(() => undefined) : undefined;
    const route = id && firstReads.routeOf(mount, id, first!.willRead);
    const lookup = lister.list(directory, { ...request, ...route }, signal);
    const listing = await batcher.join(lookup, (found) => found?.entries.length === 1);
    return listing && { ...listing, reservedId: id };
  }

  /** Stores the attributes of an entry that was only listed before, which saves a request. */
  async #storeLookedUpAttributes(
    { directory, startedAtMs, first }: SyncRun,
    name: string,
    { entries }: Listing,
    signal: AbortSignal,
  ): Promise<void> {
    const { reader } = this.#options;
    const entry = entries.find((each) => each.name === name);
    const edge = edgeOf(reader, directory, name);
    if (entry === undefined || entry.attributesPending === true) return;
    if (edge?.kind !== entry.kind || !hasPendingAttributes(reader, edge.child)) return;
    const inode = inodeOf(reader, edge.child)!;
    // A listing has added the file, without attributes, while this first lookup was in flight. The
    // lookup's attributes apply if both have seen the same object.
    const isSameFile = first && sourceOf(inode)?.fingerprint === entry.fingerprint;
    if (entry.kind !== "directory" && !isSameFile) return;
    if (hasPendingAttributes(reader, directory)) return;
    await this.storeAttributes([{ inode, entry }], startedAtMs, signal);
  }

  #noteLookup(run: SyncRun, name: string, { self, entries }: Listing): void {
    const { directory, startedAtMs, withSelf } = run;
    const { reader, freshness } = this.#options;
    freshness.noteName(directory, name, startedAtMs);
    if (self !== undefined || withSelf === true) freshness.noteRights(directory, startedAtMs, self);
    const edge = edgeOf(reader, directory, name);
    const entry = entries.find((each) => each.name === name);
    // The root of a mount has the rights of another UFS than the one that was asked.
    if (edge?.kind === "directory" && inodeOf(reader, edge.child)?.mountPoint === false)
      freshness.noteRights(edge.child, startedAtMs, entry);
  }

  #knownAt(directory: InodeId, name: string): Known[] {
    const edge = edgeOf(this.#options.reader, directory, name);
    return edge === undefined ? [] : [{ name, child: edge.child }];
  }

  async #backOff(directory: InodeId, retry: Retry, signal: AbortSignal): Promise<void> {
    if (retry.isLast) {
      throw new WeirError(
        "Stale",
        `Cannot load directory ${directory}: concurrent changes through Weir keep invalidating the UFS listing; retry later`,
      );
    }
    await retry.pause();
    signal.throwIfAborted();
  }

  /**
   * Updates the metastore to match one page of a UFS listing. Returns true if a concurrent change
   * has made the page stale, so that it must be listed again.
   */
  async #applyListing(
    run: SyncRun,
    listing: Listing,
    after: string | undefined,
    signal: AbortSignal,
  ): Promise<boolean> {
    const { reader } = this.#options;
    const { upTo } = listing;
    const listed = entriesByName(listing);
    let from = after;
    for (;;) {
      const isEmpty = inodeOf(reader, run.directory)?.childCount === 0;
      const page = isEmpty ? [] : await namesBelow(reader, run.directory, pageLength, from);
      const inRange = upTo === undefined ? page : page.filter(({ name }) => name <= upTo);
      const difference = await this.#compare(run, inRange, listed, signal);
      const isEnd = page.length < pageLength || inRange.length < page.length;
      if (isEnd) {
        // A name that is escaped in its S3 key sorts differently in the bucket and in the
        // metastore. Such a name may fall outside the range just compared, so look up each
        // unmatched name in the metastore before treating it as new.
        const known = [...listed.keys()].flatMap((name) => this.#knownAt(run.directory, name));
        const further = await this.#compare(run, known, listed, signal);
        const whole = {
          entries: [...difference.entries, ...further.entries, ...listed.values()],
          missing: [...difference.missing, ...further.missing],
        };
        const isLast = upTo === undefined && run.isPartial !== true;
        return this.#propose(run, listing, whole, { isLast }, signal);
      }
      if (await this.#propose(run, listing, difference, { isLast: false }, signal)) return true;
      from = page[page.length - 1]!.name;
    }
  }

  /** Compares metastore entries with a listing, and removes the matched names from `listed`. */
  async #compare(
    run: SyncRun,
    known: readonly Known[],
    listed: Map<string, UfsEntry>,
    signal: AbortSignal,
    { isLookup = false } = {},
  ): Promise<Difference> {
    const { reader } = this.#options;
    const difference: Difference = { entries: [], missing: [] };
    const inexact: UfsEntry[] = [];
    const guessed: string[] = [];
    const addsOnly = run.addsOnly === true;
    await reader.readAhead(
      known.flatMap(({ name, child }) => [inodeKey(child), baseKey(run.directory, name)]),
    );
    for (const { name, child } of known) {
      let entry = listed.get(name);
      if (entry !== undefined) this.#options.sightings.note(run.directory, entry);
      const isHidden = entry?.kind === "directory" && inodeOf(reader, child)?.kind === "file";
      if (addsOnly && !isHidden) {
        listed.delete(name);
        continue;
      }
      // A name that is escaped in its S3 key may appear on another page of the listing, so look it
      // up in the UFS before treating it as deleted.
      if (entry === undefined) run.isUnsettled = true;
      if (mayListOutOfOrder(name)) entry ??= await this.#fetchEntry(run.directory, name, signal);
      listed.delete(name);
      const inode = inodeOf(reader, child);
      if (inode === undefined) continue;
      const link = { parent: run.directory, name };
      const verdict = compareEntry(reader, inode, link, entry, { isLookup });
      if (verdict !== "same" || isUnpersisted(inode)) run.isUnsettled = true;
      if (verdict === "changed") difference.entries.push(entry!);
      else if (verdict === "inexact") inexact.push(entry!);
      else if (verdict === "guessed") guessed.push(name);
      else if (verdict === "kept" && entry === undefined && !inode.mountPoint) run.counts.kept++;
      if (verdict !== "gone") continue;
      // The directory no longer exists in the UFS. Remove its contents first.
      if (inode.childCount > 0 && !this.#isArriving(run.directory, name)) {
        await this.#removeContents(run, child, signal);
      }
      if (entry !== undefined) difference.entries.push(entry);
      else difference.missing.push({ name, inode: child });
    }
    const exact = await pMap(
      inexact,
      async ({ name, fingerprint, writtenSec }) => {
        const entry = await this.#fetchEntry(run.directory, name, signal);
        // Later listings are compared with this time, and some servers round it differently in a HEAD.
        return entry?.fingerprint === fingerprint ? { ...entry, writtenSec } : entry;
      },
      lookups,
    );
    difference.entries.push(...exact.filter((entry) => entry !== undefined));
    // The UFS has refused to show the rights of these entries, so each sync asks whether it does now.
    // If it refuses for good, that would cost a request per entry in every sync. So they are asked
    // for in batches, and the rest is skipped after a batch in which every entry is still refused.
    while (guessed.length > 0) {
      const found = await pMap(guessed.splice(0, lookups.concurrency), (name) =>
        this.#fetchEntry(run.directory, name, signal).catch(() => undefined),
      );
      const shown = found.flatMap((entry) => (entry && !entry.hasGuessedRights ? [entry] : []));
      if (shown.length === 0) break;
      difference.entries.push(...shown);
    }
    return difference;
  }

  /**
   * Returns whether a queued write-back operation, such as a rename, has yet to create this name in
   * the UFS. A listing of that path would have to wait for the operation.
   */
  #isArriving(directory: InodeId, name: string): boolean {
    return this.#options.reader.get(arrivalKey(directory, name)) !== undefined;
  }

  async #fetchEntry(
    directory: InodeId,
    name: string,
    signal: AbortSignal,
  ): Promise<UfsEntry | undefined> {
    const listing = await this.#options.lister.list(directory, { only: name }, signal);
    return listing?.entries.find((entry) => entry.name === name);
  }

  async #removeContents(above: SyncRun, directory: InodeId, signal: AbortSignal): Promise<void> {
    const { startedAtMs, counts } = above;
    const names = counts.names;
    await this.syncDirectory({ directory, startedAtMs, counts }, signal);
    counts.names = names;
  }

  /** Proposes the differences in batches. Returns true if the listing is stale. */
  async #propose(
    run: SyncRun,
    listing: Listing,
    { entries, missing }: Difference,
    { isLast }: { readonly isLast: boolean },
    signal: AbortSignal,
  ): Promise<boolean> {
    const max = namesPerCommand;
    for (let at = 0; ; at += max) {
      const part = { entries: entries.slice(at, at + max), missing: missing.slice(at, at + max) };
      const isEnd = at + max >= Math.max(entries.length, missing.length);
      let isStale = await this.#proposePart(run, listing, part, isLast && isEnd, signal);
      const rest = isStale ? this.#withoutChanged(run, listing, part) : undefined;
      if (rest) isStale = await this.#proposePart(run, listing, rest, isLast && isEnd, signal);
      if (isStale || isEnd) return isStale;
    }
  }

  /**
   * Syncs the names for which a later request has shown something else, and returns the other
   * differences. The later request cannot simply win: it began later, but the UFS may have served
   * it first. Only a third request settles that.
   */
  async #resyncOvertaken(
    run: SyncRun,
    overtaken: readonly Fact[],
    { entries, missing }: Difference,
    signal: AbortSignal,
  ): Promise<Difference> {
    const { directory: parent, counts, addsOnly, keepsMissing } = run;
    const options = { counts, addsOnly, keepsMissing };
    const names = new Set(overtaken.map(({ name }) => name));
    run.isUnsettled = true;
    await pMap(names, (name) => this.syncName({ parent, name }, options, signal), lookups);
    const isLeft = ({ name }: { name: string }) => !names.has(name);
    return { entries: entries.filter(isLeft), missing: missing.filter(isLeft) };
  }

  /**
   * Salvages a stale listing by leaving out the names that write-back has changed since it was
   * taken. Returns undefined if the leader cannot tell which names those are.
   */
  #withoutChanged(
    { directory }: SyncRun,
    { listedAtIndex }: Listing,
    { entries, missing }: Difference,
  ): Difference | undefined {
    const { changed } = this.#options;
    if (!changed.covers(directory, listedAtIndex)) return undefined;
    const contains = ({ name }: { name: string }) =>
      changed.isUnchanged(directory, name, listedAtIndex);
    return {
      entries: entries.filter(contains),
      missing: missing.filter(contains),
      omitsChanged: true,
    };
  }

  /** Returns whether the state machine must learn of a complete listing that shows no change. */
  #needsEndRecorded(id: InodeId, { isSteady }: Listing): boolean {
    const { reader } = this.#options;
    const directory = inodeOf(reader, id);
    if (directory?.loaded !== true || !isSteady) return true;
    if (!existsInUfs(directory)) return true;
    return unlistedMoveOf(reader, directory) !== undefined;
  }

  async #proposePart(
    run: SyncRun,
    listing: Listing,
    { entries, missing, omitsChanged }: Difference,
    isLast: boolean,
    signal: AbortSignal,
  ): Promise<boolean> {
    const { reader, order } = this.#options;
    const { directory, startedAtMs, counts } = run;
    const { hasMarker } = listing;
    assert(!isLast || listing.upTo === undefined, "a page before the last completes its directory");
    const known = inodeOf(reader, directory);
    const { self } = listing;
    const hasSameMarker = hasMarker === undefined || hasMarker === known?.hasMarker;
    const isSame =
      hasSameMarker && !(known && self && showsOtherRights(reader, known, known.link, self));
    const isNews = isLast && this.#needsEndRecorded(directory, listing);
    if (entries.length === 0 && missing.length === 0 && isSame && !isNews) return false;
    const facts: Fact[] = [
      ...order.ownStatus(directory, listing),
      ...entries.map((entry) => ({ parent: directory, name: entry.name, entry })),
      ...missing.map(({ name }) => ({ parent: directory, name, entry: undefined })),
    ];
    const overtaken = facts.filter((fact) => order.isOvertaken(fact, listing.requestedAtMs));
    if (overtaken.length > 0) {
      // In two cases, the whole page is listed again instead of only the overtaken names.
      // - The directory's own rights are in doubt. Its new entries could otherwise become visible
      //   under rights that the UFS no longer grants.
      // - `omitsChanged` turns off the state machine's check for stale pages, because the names that
      //   write-back has changed were removed a moment ago. During the lookups it could change
      //   another name, and nothing would keep this page from undoing that.
      if (omitsChanged || overtaken.some((fact) => fact.self !== undefined)) return true;
      const rest = await this.#resyncOvertaken(run, overtaken, { entries, missing }, signal);
      return this.#proposePart(run, listing, rest, isLast, signal);
    }
    const exists = (name: string) => edgeOf(reader, directory, name) !== undefined;
    const present = entries.filter(({ name }) => exists(name)).length;
    const retimed = entries.filter((entry) => {
      const link = { parent: directory, name: entry.name };
      const edge = edgeOf(reader, directory, entry.name);
      const inode = edge && inodeOf(reader, edge.child);
      if (inode === undefined) return false;
      return (
        hasUnrecordedTime(reader, link, entry) && !showsOtherRights(reader, inode, link, entry)
      );
    });
    const command: Command = {
      kind: "loadPage",
      directory,
      entries: entries.map((entry) => this.#options.sightings.note(directory, entry)),
      listedAtIndex: listing.listedAtIndex,
      last: isLast,
      missing,
      startedAtMs,
      omitsChanged,
      hasMarker,
      self,
      ids: listing.reservedId && [listing.reservedId],
    };
    const [result] = await this.#commit(run, command, facts, signal);
    if (result?.ok === true) {
      const kept = missing.filter(({ name }) => exists(name)).length;
      counts.added += entries.length - present;
      counts.changed += present - retimed.length;
      counts.removed += missing.length - kept;
      counts.kept += kept;
      return false;
    }
    // If the directory was deleted meanwhile, the retry detects that and stops.
    if (result?.code === "Stale" || result?.code === "NotFound") return true;
    throw new WeirError(
      knownCode(result?.code ?? "Internal"),
      `Cannot load directory ${directory}: ${result?.detail ?? "no answer"}`,
    );
  }
}
