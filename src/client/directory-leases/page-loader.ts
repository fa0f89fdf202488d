/**
 * Acquires leases and fetches pages of leased directories, with one caller's permissions.
 *
 * Invariants
 * 1. A client fetches one page of a directory at a time.
 * 2. A page is cached only if the lease was held from before the page was read until it arrived.
 */
import { hasCode } from "../../lib/errors.ts";
import type { InodeId, Position } from "../../lib/ids.ts";
import type { LeaseMode } from "../../rpc/protocol/directory-leases.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { LeaseOptions } from "./unlisted.ts";
import type { LeaseHolder } from "./holder.ts";
import { positionOfRead } from "../metadata/listings.ts";
import type { ChangeLog } from "./own-changes.ts";

export const pageSize = 500;
/**
 * Delay before retrying a lease renewal that did not refresh the listing. That happens when the
 * client considers the directory due for a UFS sync slightly before the leader does.
 */
const renewAgainMs = 500;

interface PageRequest {
  readonly lease?: LeaseMode;
  readonly renews?: Position | undefined;
  readonly ifCached?: boolean;
  readonly after: string | undefined;
  readonly limit: number;
  readonly namesOnly: boolean;
}

export class PageLoader {
  readonly #options: LeaseOptions;
  readonly #holder: LeaseHolder;

  constructor(options: LeaseOptions, holder: LeaseHolder) {
    this.#options = options;
    this.#holder = holder;
  }

  /**
   * Takes one step towards a complete listing: acquires or renews the lease, or fetches the next
   * page. Returns false if the caller should proceed without a lease. With `ifCached`, the
   * masters do not list the UFS for it.
   * @throws WeirError if the masters do not respond
   */
  async advance(
    directory: InodeId,
    mode: LeaseMode = "shared",
    { ifCached = false } = {},
  ): Promise<boolean> {
    const { table, listings, demand, acquiring } = this.#holder;
    // Of two concurrent grants, the masters would report the first as refused.
    if (acquiring.has(directory)) await acquiring.get(directory)!.catch(() => undefined);
    const listing = listings.of(directory);
    if (listing !== undefined && this.isHeld(directory, mode)) {
      return this.load(directory, {
        after: listing.upTo,
        limit: pageSize,
        namesOnly: true,
        ifCached,
      });
    }
    // The client has the lease but cannot use it until the masters' change feed confirms that no
    // recall was missed. Requesting the lease again would not help.
    if (table.has(directory) && table.remainingMs(directory) === 0) return false;
    if (demand.isRefused(directory, mode)) return false;
    // When renewing, request only one entry, because the cached listing is still valid. If the
    // leader finds that the directory has changed in the UFS, it recalls the lease.
    const limit = listing === undefined ? pageSize : 1;
    const lease = { lease: mode, renews: table.idOf(directory, mode), ifCached };
    return this.load(directory, { ...lease, after: undefined, limit, namesOnly: true });
  }

  /** Returns whether the lease is still valid and the directory is not yet due for a UFS sync. */
  isHeld(directory: InodeId, mode: LeaseMode): boolean {
    const { table } = this.#holder;
    return table.freshMs(directory) > 0 && table.remainingMs(directory, mode) > 0;
  }

  /**
   * Fetches a page of the listing, or waits for the fetch in flight. Returns false if the caller
   * should proceed without a lease. Throws if the masters do not respond.
   */
  async load(directory: InodeId, request: PageRequest): Promise<boolean> {
    const { loading, ownChanges, demand } = this.#holder;
    const running = loading.get(directory);
    if (running !== undefined) return running;
    if (!this.#holder.mayLoad(directory, request.limit - 1)) return false;
    const log: ChangeLog = [];
    ownChanges.logs.add(log);
    const fetching = this.#fetch(directory, request, log)
      .catch((error: unknown) => {
        demand.refuse(directory, "shared");
        // If the masters are unreachable, fail now instead of waiting for a second timeout. After
        // any other error the caller retries without a lease, and that request reports the error.
        if (hasCode(error, "Unavailable", "DeadlineExceeded")) throw error;
        return false;
      })
      .finally(() => {
        ownChanges.logs.delete(log);
        loading.delete(directory);
      });
    loading.set(directory, fetching);
    return fetching;
  }

  async #fetch(directory: InodeId, request: PageRequest, log: ChangeLog): Promise<boolean> {
    const { masters, session, cache, clock, config } = this.#options;
    const { table, listings, ownChanges, demand } = this.#holder;
    let listing = listings.of(directory);
    // A large directory cannot be leased until the masters have loaded it from the UFS. The request
    // below starts that load.
    const wasUnloaded = cache.status(directory)?.loaded === false;
    const holder = await session.ensure();
    const requestedAtMs = clock.monotonicMs();
    const isGrant = request.lease !== undefined && request.renews === undefined;
    const from = isGrant ? "leader" : config.client.reads;
    const page = await masters.call(
      masterApi.list,
      { ...request, directory, withLayouts: request.limit > 1, consistency: "linearizable" },
      { deadlineMs: config.client.operationTimeoutMs, idempotent: true, from },
    );
    if (holder !== session.current) return false;
    // This is no refusal: the masters list the directory once it has had enough lookups.
    if (request.ifCached === true && page.status === undefined) return false;
    const position = positionOfRead(page.appliedIndex);
    if (request.lease !== undefined) {
      const isGranted = page.lease !== undefined && table.onGrant(page.lease, requestedAtMs);
      if (!isGranted || !this.isHeld(directory, request.lease)) {
        const isShared = isGranted && this.isHeld(directory, "shared");
        const isBrief = listings.of(directory) !== undefined || wasUnloaded;
        if (isShared) demand.refuse(directory, request.lease);
        else demand.refuse(directory, "shared", isBrief ? renewAgainMs : undefined);
      }
      if (!isGranted) return false;
      listing = listings.of(directory) ?? listings.begin(page.status!, position);
      listing.self.update(page.status, position);
    }
    if (listing === undefined || listing !== listings.of(directory)) return false;
    const at = { index: page.appliedIndex, requestedAtMs };
    for (const { name, status } of page.entries) {
      listings.set(listing, name, status, position);
      if (name > listing.upTo) listing.upTo = name;
      if (listings.covered(status.inode)?.listing !== listing) cache.putStatus(status, at);
    }
    if (!page.more) listing.isComplete = true;
    for (const layout of page.layouts ?? []) this.#holder.onLayout(layout, page.token);
    ownChanges.replay(log, directory, position);
    return listing === listings.of(directory) && (listing.isComplete || page.entries.length > 0);
  }
}
