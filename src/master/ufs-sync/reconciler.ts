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
import { WeirError } from "../../lib/errors.ts";
import { mayListOutOfOrder } from "../../lib/escaped-names.ts";
import type { InodeId } from "../../lib/ids.ts";
import { temporaryPrefix } from "../../lib/reserved-names.ts";
import type { RetryPolicy } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import { capabilitiesOf } from "../../lib/ufs-capabilities.ts";
import type { UfsEntry } from "../../rpc/protocol/commands/leader-ufs.ts";
import { namesBelow } from "../reads/listings.ts";
import { abortable } from "../runtime/signals.ts";
import { arrivalKey, baseKey, inodeKey } from "../state/core/keys.ts";
import type { Inode, Link } from "../state/core/model.ts";
import { edgeOf, inodeOf, isDataSetRoot, mountOf, primaryLinkOf } from "../state/core/queries.ts";
import { hasPendingAttributes } from "../state/writeback/pending-attributes.ts";
import { showsOtherRights } from "../state/writeback/ufs-rights.ts";
import { isValidName } from "../state/namespace/links.ts";
import { isUnpersisted } from "../state/core/usage.ts";
import { compareEntry, entriesByName } from "./comparison.ts";
import { nameKey, noCounts, type SyncEnd } from "./flights.ts";
import { pageLength } from "./prices.ts";
import type { Listing, ListRequest } from "./ufs-lister.ts";
import { stoppedWaiting } from "./wait-policy.ts";
import { sourceOf } from "../state/core/file-states.ts";
import {
  lookups,
  type SyncRun,
  type LookupOptions,
  type NameEnd,
  type ReconcilerOptions,
  type Difference,
} from "./reconciler/sync-run.ts";
import { SyncProposals } from "./reconciler/proposals.ts";

/** A page that is rejected as stale is listed again, for about 15 s. */
const stalePages: RetryPolicy = { firstMs: 20, maxMs: 1000, attempts: 21 };

/** A directory entry in the metastore. */
interface Known {
  readonly name: string;
  readonly child: InodeId;
}

export class Reconciler {
  readonly #options: ReconcilerOptions;
  readonly #proposals: SyncProposals;

  constructor(options: ReconcilerOptions) {
    this.#options = options;
    this.#proposals = new SyncProposals(options, (...args) => this.syncName(...args));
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
      ? this.#proposals.propose(
          run,
          listing,
          { entries: [], missing: [] },
          { isLast: false },
          signal,
        )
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
      await this.#proposals.proposeAttributes(run, current, signal);
    } finally {
      order.end(run);
    }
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
      const isStale = await this.#proposals.propose(
        run,
        listing,
        difference,
        { isLast: false },
        signal,
      );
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
        return this.#proposals.propose(run, listing, whole, { isLast }, signal);
      }
      if (await this.#proposals.propose(run, listing, difference, { isLast: false }, signal))
        return true;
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
}
