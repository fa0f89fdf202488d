/**
 * The queries of `InodeClient`. Looks up names and attributes on behalf of one user, in the
 * client's cache or on the masters.
 *
 * Invariants
 * 1. A cached name is returned only if the user may search its directory. The check is needed
 *    because all users share the cache.
 * 2. A lookup never returns a directory or symbolic link by a name that another client has removed.
 *
 * There are three ways to ask for an inode's status:
 *
 *   method            source                                  this client's uncommitted writes
 *   getStatus         the cache; the masters after a miss     included
 *   committedStatus   the same                                left out
 *   fetchStatus       always the masters, so it is current    left out
 */
import { hasCode, WeirError } from "../../lib/errors.ts";
import { type InodeId, isDataSetId, rootInodeId } from "../../lib/ids.ts";
import { isGenerationsId } from "../../lib/stable-paths.ts";
import { permission } from "../../rpc/inode-rules/access.ts";
import { accessAclName, type EncodedAcls } from "../../rpc/inode-rules/acl.ts";
import { capabilitiesXattr } from "../../rpc/inode-rules/xattr.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { Method } from "../../rpc/tcp/method.ts";
import type { Actor, FileStatus } from "../../rpc/protocol/namespace.ts";
import type { TokenUser } from "../../security/tls/credentials.ts";
import type { ClientProperties } from "../../lib/object-properties.ts";
import { callerToMasters, hasChangingGroups, may } from "../caller.ts";
import type { Capacity, DirectoryEntry, KeptListing, LookupOptions } from "../file-system.ts";
import { DirectoryLeases } from "./directory-leases.ts";
import { needsNameLease } from "../directory-leases/path-leases.ts";
import { lookUpLeased } from "../directory-leases/lookup-loader.ts";
import type { ParentAndName } from "../path-names.ts";
import type { Mark, MetadataCache } from "../metadata/cache.ts";
import { noSuchName } from "../metadata/no-such-name.ts";
import type { InodeClientOptions } from "../inode-client-options.ts";
import type { SharedFiles } from "../files/shared-files.ts";
import type { Atimes } from "../metadata/atimes.ts";
import {
  isWriteThrough,
  type PersistProgress,
  untilPersisted,
  untilTagged,
} from "../write/until-persisted.ts";
import type { Layouts } from "../read/layouts.ts";
import { directoryPages } from "../metadata/directory-pages.ts";
import type { Waits } from "../session/waits.ts";
import type { RetryLimits } from "../retry-while-busy.ts";

const listPageSize = 500;
/** How long the kernel may miss a data set's new generation. */
const generationMs = 1000;

/** The client's own knowledge of files, which adds to the masters' responses. */
export interface LocalState {
  readonly waits: Waits;
  readonly files: SharedFiles;
  readonly atimes: Atimes;
  readonly layouts: Layouts;
}

export abstract class InodeMetadata {
  /** This client's directory leases, or undefined if it does not use them. */
  readonly leases: DirectoryLeases | undefined;
  readonly layouts: Layouts;
  protected readonly options: InodeClientOptions;
  protected readonly files: SharedFiles;
  protected readonly atimes: Atimes;
  protected readonly cache: MetadataCache;
  protected readonly limits: RetryLimits;
  /** The requests in flight for statuses that were missing from the cache. */
  readonly #fetching = new Map<InodeId, Promise<FileStatus>>();
  #identity:
    | { readonly user: TokenUser | undefined; readonly actor: Actor | "unknown" }
    | undefined;

  constructor(options: InodeClientOptions, { files, atimes, layouts, waits }: LocalState) {
    const { masters, cache, leaseHolder, clock, config } = options;
    const { operationTimeoutMs } = config.client;
    this.limits = { clock, operationTimeoutMs, outages: masters.outages, waits };
    this.leases = leaseHolder && new DirectoryLeases(options, leaseHolder, this);
    this.layouts = layouts.through(masters);
    this.options = options;
    this.files = files;
    this.atimes = atimes;
    this.cache = cache;
  }

  /**
   * The user whose permissions the masters will check, or "unknown" if the client cannot tell. See
   * `callerToMasters`. Do not keep the value: it changes with the token's user.
   */
  get identity(): Actor | "unknown" {
    const { masters, config, caller, leaseHolder } = this.options;
    const user = masters.credentials?.user;
    if (this.#identity === undefined || this.#identity.user !== user) {
      // A mount learns of new groups from the change feed, a moment later than the masters. Clients
      // without leases gain little from local checks, so they do not accept even that delay.
      const asksMasters = leaseHolder === undefined && hasChangingGroups(user);
      const actor = asksMasters ? "unknown" : callerToMasters(caller, config.security, user);
      this.#identity = { user, actor };
    }
    return this.#identity.actor;
  }

  /** @throws WeirError `NotFound`, `NotDirectory` */
  async lookup(parent: InodeId, name: string, options?: LookupOptions): Promise<FileStatus> {
    if (this.options.dataSets?.covers(parent) === true)
      return (await this.read(masterApi.lookup, { parent, name, consistency: "linearizable" }))
        .status;
    const isFresh = options?.fresh === true || this.options.freshNames === true;
    const hit = isFresh ? undefined : this.#lookedUp(parent, name);
    if (hit !== undefined) return this.overlaid(hit);
    const { leaseHolder, caller } = this.options;
    const mayJoin = !isFresh && this.cache.name(parent, name) === undefined;
    const hint = mayJoin ? leaseHolder?.announced.join(caller, { parent, name }) : undefined;
    if (hint !== undefined) await hint;
    const { leases } = this;
    let leased = leases?.child(parent, name);
    const isMiss = (leased ?? this.cache.name(parent, name)) === undefined;
    if (isMiss && leases !== undefined && (await leases.onMiss(parent))) {
      leased = leases.child(parent, name);
    }
    const known = isFresh ? leased : (leased ?? this.cache.name(parent, name));
    const isAllowed = leased !== undefined || this.identity === "superuser";
    const isUsable =
      known === "absent" || (known !== undefined && this.#isCurrent(parent, name, known));
    if (isUsable && (isAllowed || (await this.#maySearch(parent)))) {
      if (known === "absent") throw noSuchName(parent, name);
      const cached = this.#cachedUnlessRefreshIsDue(known);
      // A link count of 0 means that the file was deleted, so ignore the cached name even if its
      // invalidation has not arrived yet.
      if (cached !== undefined && cached.nlink > 0) return this.overlaid(cached);
    }
    const mark = this.cache.mark();
    try {
      const response = await this.#ask({ parent, name }, mark, isMiss);
      const { status, appliedIndex, layout, freshForMs } = response;
      if (isDataSetId(status.inode)) return status;
      const at = { index: appliedIndex, requestedAtMs: mark.requestedAtMs, freshForMs };
      this.cache.putLookup(parent, name, status, at);
      if (layout !== undefined) {
        this.layouts.adopt(layout);
        leaseHolder?.onLayout(layout);
      }
      leases?.onFound(parent, status);
      if (known !== undefined && needsNameLease(status))
        leases?.paths.onRepeated(parent, name, status);
      return this.overlaid(status);
    } catch (error) {
      if (hasCode(error, "NotFound") && !this.options.dataSets?.covers(parent))
        this.cache.putAbsence(parent, name, mark, error.freshForMs);
      throw error;
    }
  }

  /** Answers for a name that a lease covers without a listing, with the fewest checks of that lease. */
  #lookedUp(parent: InodeId, name: string): FileStatus | undefined {
    const { cache } = this;
    if (cache.listings.of(parent)?.decides(name) === true) return undefined;
    const inode = cache.lookedUpName(parent, name)?.inode;
    if (inode === undefined || !this.#isKnownSearchable(parent)) return undefined;
    if (cache.listings.covered(inode)?.state === "lagging") return undefined;
    const status = this.cache.status(inode);
    return status?.nlink === 0 ? undefined : status;
  }

  async #ask(location: ParentAndName, { requestedAtMs }: Mark, isMiss: boolean) {
    const { leaseHolder } = this.options;
    // Such a name is probably unknown or due for a sync, so a follower would only redirect the call.
    const directory = this.cache.status(location.parent);
    const from = directory?.loaded === false ? "leader" : undefined;
    const send = (withCover?: { expired: readonly string[] }) =>
      this.read(masterApi.lookup, { ...location, consistency: "linearizable", withCover }, from);
    if (leaseHolder === undefined || this.identity === "unknown") return send();
    // This lookup only refreshes a listed entry. An open fetches the layouts of its whole page.
    const listed = this.leases!.child(location.parent, location.name);
    if (typeof listed === "number" && this.cache.leased(listed) !== undefined) return send();
    if (typeof listed === "number") this.leases!.onListedMiss(listed);
    const { paths } = this.leases!;
    if (isMiss && directory !== undefined) paths.onMiss(directory);
    const response = await lookUpLeased(leaseHolder, location, requestedAtMs, send);
    const { cover, status, appliedIndex } = response;
    if (cover !== undefined || status.kind !== "file" || directory === undefined) return response;
    // Repeating a lookup that has overtaken its lease saves the request of the open, and later ones.
    const isEarly = await paths.isGrantedAfter(directory, appliedIndex);
    return isEarly ? lookUpLeased(leaseHolder, location, requestedAtMs, send) : response;
  }

  /** Returns whether a cached name has a lease, or needs none. */
  #isCurrent(parent: InodeId, name: string, inode: InodeId): boolean {
    if (this.leases?.paths.covers(parent, name, inode) === true) return true;
    const status = this.cache.status(inode);
    if (status === undefined || needsNameLease(status)) return false;
    return this.leases?.paths.predatesLease(parent, name, status) !== true;
  }

  /**
   * Resolves path components from the root. FUSE calls this for every operation, so cached
   * components are resolved synchronously.
   */
  async walk(names: readonly string[]): Promise<FileStatus> {
    let at: InodeId = rootInodeId;
    for (let i = 0; i < names.length - 1; i++) {
      at = this.#knownChild(at, names[i]!) ?? (await this.lookup(at, names[i]!)).inode;
    }
    const last = names.at(-1);
    return last === undefined ? this.getStatus(at) : this.lookup(at, last);
  }

  /** Returns a cached child if the cache also shows that the caller may search `parent`. */
  #knownChild(parent: InodeId, name: string): InodeId | undefined {
    const leased = this.leases?.child(parent, name);
    if (leased !== undefined) return leased === "absent" ? undefined : leased;
    const known = this.cache.name(parent, name);
    if (known === undefined || known === "absent") return undefined;
    if (!this.#isCurrent(parent, name, known)) return undefined;
    return this.#isKnownSearchable(parent) ? known : undefined;
  }

  #isKnownSearchable(directory: InodeId): boolean {
    if (this.identity === "superuser") return true;
    const status = this.cache.status(directory);
    return status !== undefined && may(this.identity, status, permission.execute);
  }

  /** Returns the status that a program sees. It may come from the cache, and so be slightly old. */
  async getStatus(inode: InodeId): Promise<FileStatus> {
    return this.overlaid(await this.committedStatus(inode));
  }

  /** Like `getStatus`, but without this client's uncommitted writes and access times. */
  async committedStatus(inode: InodeId): Promise<FileStatus> {
    const cached = this.#cachedUnlessRefreshIsDue(inode);
    if (cached !== undefined) return cached;
    const running = this.#fetching.get(inode);
    if (running === undefined) {
      const request = this.fetchStatus(inode).finally(() => this.#fetching.delete(inode));
      this.#fetching.set(inode, request);
      return request;
    }
    // Many readers miss a common ancestor at once, so they share a request. But request A may have
    // been answered before a change that caller B has already heard of, and B must not get the older
    // status. The cache rejects a response that predates a known change, so B waits for A, reads the
    // cache, and sends its own request only if the status is still missing.
    await running.catch((error: unknown) => {
      if (hasCode(error, "Unavailable", "DeadlineExceeded")) throw error;
    });
    return this.cache.status(inode) ?? this.fetchStatus(inode);
  }

  /** Returns the cached status, unless `DirectoryLeases.shouldRefresh` wants it fetched again. */
  #cachedUnlessRefreshIsDue(inode: InodeId): FileStatus | undefined {
    return this.leases?.shouldRefresh(inode) === true ? undefined : this.cache.status(inode);
  }

  /** See `FileSystem.isWithin`. The cache knows the parents of directories, but not of files. */
  async isWithin(inode: InodeId, directory: InodeId, options?: LookupOptions): Promise<boolean> {
    // Statuses of different ages can form a cycle.
    const seen = new Set<InodeId>();
    let at = options?.fresh === true ? undefined : inode;
    for (; at !== undefined && !seen.has(at); at = this.cache.status(at)?.parent) {
      if (at === directory) return true;
      seen.add(at);
    }
    const request = { inode, directory, consistency: "linearizable" } as const;
    return (await this.read(masterApi.isWithin, request)).isWithin;
  }

  /** Evicts an inode that the masters reported missing, so its names are looked up again. */
  forget(inode: InodeId): void {
    this.cache.forgetStatus(inode);
  }

  /**
   * Like `fetchStatus`, but uses the cached status if a directory lease guarantees that the content
   * is unchanged. Its `persistence` field may then be outdated.
   */
  async leasedOrFetchedStatus(inode: InodeId): Promise<FileStatus> {
    return this.leases?.status(inode) ?? this.fetchStatus(inode);
  }

  /** Fetches the status from the masters. The caller must have the permission bits `access`. */
  async fetchStatus(inode: InodeId, access?: number): Promise<FileStatus> {
    const { requestedAtMs } = this.cache.mark();
    const request = { inode, consistency: "linearizable", access } as const;
    // Before a write, the leader checks the file against the UFS.
    const from = ((access ?? 0) & permission.write) === 0 ? undefined : "leader";
    const { status, appliedIndex } = await this.read(masterApi.getStatus, request, from);
    this.cache.putStatus(status, { index: appliedIndex, requestedAtMs });
    return status;
  }

  /** Fetches a file's write-back progress. */
  async #persistProgress(inode: InodeId): Promise<PersistProgress> {
    const { requestedAtMs } = this.cache.mark();
    const progress = await this.read(masterApi.persistProgress, { inode });
    this.cache.putStatus(progress.status, { index: progress.appliedIndex, requestedAtMs });
    return progress;
  }

  list(directory: InodeId, after?: string, namesOnly = true): AsyncGenerator<DirectoryEntry> {
    const listed = this.cache.status(directory);
    if (listed !== undefined) this.wasRead(listed);
    return this.entries(directory, after, namesOnly);
  }

  /** Like `list`, but leaves the directory's access time unchanged. */
  protected async *entries(
    directory: InodeId,
    from?: string,
    namesOnly = true,
  ): AsyncGenerator<DirectoryEntry> {
    let after = from;
    const isIndexed =
      this.options.dataSets?.covers(directory) || this.cache.status(directory)?.isIndexed;
    const leased = namesOnly && isIndexed !== true ? this.leases?.list(directory, from) : undefined;
    while (leased !== undefined) {
      const { done, value } = await leased.next();
      if (value === true) return;
      if (done === true) break;
      const isNamed = this.leases!.table.remainingMs(directory) > 0;
      const present = isNamed ? this.cache.status(value.inode) : undefined;
      after = value.name;
      const status = this.overlaid(present ?? value.status);
      yield { name: after, status, isDated: present === undefined };
    }
    const request = {
      directory,
      namesOnly,
      limit: listPageSize,
      consistency: "linearizable",
    } as const;
    const pages = directoryPages(async (name = after) => {
      const { requestedAtMs } = this.cache.mark();
      const { entries, more, appliedIndex, freshForMs } = await this.read(masterApi.list, {
        ...request,
        after: name,
      });
      return { entries, more, at: { index: appliedIndex, requestedAtMs, freshForMs } };
    });
    for await (const { entries, at } of pages) {
      if (entries.some(({ status }) => isDataSetId(status.inode))) {
        for (const entry of entries)
          yield entry.status.attributesPending === true ? { ...entry, isDated: true } : entry;
        continue;
      }
      // Cache the whole page before yielding, because the consumer may be slow.
      for (const { name, status } of entries) {
        this.cache.putName(directory, name, status.inode, at);
        this.cache.putStatus(status, at);
      }
      for (const { name, status } of entries) {
        const isNamed = this.cache.name(directory, name) === status.inode;
        const present = isNamed ? this.cache.status(status.inode) : undefined;
        yield { name, status: this.overlaid(present ?? status), isDated: present === undefined };
      }
    }
  }

  /**
   * Returns what a copy of an entry should get. The status of a data set's entry may have defaults, so
   * this asks the UFS for its owner, mode, mtime and ACLs. Any other status is returned as it is.
   */
  async storedOf(
    status: FileStatus,
  ): Promise<{ status: FileStatus; acls?: EncodedAcls | undefined }> {
    const { dataSets, masters } = this.options;
    if (dataSets === undefined || !isDataSetId(status.inode)) return { status };
    return dataSets.with(masters, status.inode, async (snapshot) =>
      snapshot.storedOf(await snapshot.entryOf(status.inode)),
    );
  }

  async getXattr(inode: InodeId, name: string): Promise<Uint8Array> {
    const { hasXattrs, hasAcl, hasCapabilities } = await this.getStatus(inode);
    // Avoid an RPC: the kernel asks for capabilities before writes, and for the ACL after lookups.
    // Few files have either, even among those with other attributes.
    const mayExist =
      name === accessAclName ? hasAcl : name === capabilitiesXattr ? hasCapabilities : hasXattrs;
    if (mayExist !== true) {
      const text = `Cannot read attribute "${name}" of inode ${inode}: it has no such attribute`;
      throw new WeirError("NoData", text);
    }
    const request = { inode, name, consistency: "linearizable" } as const;
    return Uint8Array.from((await this.read(masterApi.getXattr, request)).value);
  }

  async listXattrs(inode: InodeId): Promise<readonly string[]> {
    const { hasXattrs } = await this.getStatus(inode);
    if (hasXattrs !== true) return [];
    const request = { inode, consistency: "linearizable" } as const;
    return (await this.read(masterApi.listXattrs, request)).names;
  }

  async propertiesOf(inode: InodeId): Promise<ClientProperties | undefined> {
    const { path } = await this.read(masterApi.pathOf, { inode });
    const wanted = { follow: false, forReading: true, withProperties: true };
    const found = await this.read(masterApi.resolve, {
      path,
      consistency: "linearizable",
      ...wanted,
    });
    const { properties } = found;
    if (found.status.inode !== inode || properties === undefined) return undefined;
    // Callers give these to other files, which have other checksums.
    return { headers: properties.headers, tags: properties.tags };
  }

  wasRead(status: FileStatus): void {
    const { atime, directoryAtime } = this.options.config.client;
    if (atime !== "relatime" || (status.kind === "directory" && !directoryAtime)) return;
    // A handle's status dates from its open, so prefer the cached one.
    this.atimes.read(this.cache.status(status.inode) ?? status);
  }

  keepUnchanged(status: FileStatus, wantedMs: number): number {
    if (isDataSetId(status.inode)) return wantedMs;
    if (this.files.get(status.inode)?.writer !== undefined) return 0;
    return this.leases?.keepUnchanged(status, wantedMs) ?? 0;
  }

  keepName(parent: InodeId, name: string, status: FileStatus, wantedMs: number): number {
    // A generation has inode ids of its own, so only the names that lead into one ever change.
    if (isDataSetId(parent) && !isGenerationsId(parent)) return wantedMs;
    if (isDataSetId(status.inode)) return Math.min(wantedMs, generationMs);
    return this.leases?.paths.keepName(parent, name, status, wantedMs) ?? 0;
  }

  keepAbsent(parent: InodeId, name: string, wantedMs: number): number {
    if (isDataSetId(parent)) return isGenerationsId(parent) ? 0 : wantedMs;
    return this.leases?.keepAbsent(parent, name, wantedMs) ?? 0;
  }

  keepListing(directory: InodeId, wantedMs: number): KeptListing | undefined {
    return this.leases?.keepListing(directory, wantedMs);
  }

  statFs(inode?: InodeId): Promise<Capacity> {
    const { writeType } = this.options.config.client;
    return this.read(masterApi.statFs, { inode, writeType });
  }

  /** Waits until the UFS has at least `version` (default: current). See `untilPersisted`. */
  waitPersisted(inode: InodeId, version?: number, conflictIndex?: number): Promise<void> {
    const progress = (inode: InodeId) => this.#persistProgress(inode);
    return untilPersisted(inode, { ...this.limits, version, conflictIndex, progress });
  }

  /** Returns whether a directory's path policy, or else this client's default, is write-through. */
  async writesThrough(directory: InodeId): Promise<boolean> {
    const { policyWriteType } = await this.#persistProgress(directory);
    return isWriteThrough(policyWriteType ?? this.options.config.client.writeType);
  }

  /** See `untilTagged`. */
  waitTagged(status: FileStatus): Promise<void> {
    const defaultWriteType = this.options.config.client.writeType;
    const progress = (inode: InodeId) => this.#persistProgress(inode);
    return untilTagged(status, { ...this.limits, defaultWriteType, progress });
  }

  /** Returns `status` adjusted for this client's uncommitted writes and access times. */
  overlaid(status: FileStatus): FileStatus {
    return this.atimes.overlay(this.files.get(status.inode)?.overlay(status) ?? status);
  }

  /** Sends a read-only RPC. The `client.reads` setting selects the master for namespace reads. */
  read<Q, S>(
    method: Method<Q, S>,
    request: Q,
    from = "consistency" in (request as object) ? this.options.config.client.reads : "leader",
  ): Promise<S> {
    const { operationTimeoutMs: deadlineMs } = this.options.config.client;
    return this.options.masters.call(method, request, { deadlineMs, idempotent: true, from });
  }

  /** Returns whether the client can confirm the caller's search permission by itself. */
  async #maySearch(directory: InodeId): Promise<boolean> {
    if (this.identity === "unknown") return false;
    const status = await this.committedStatus(directory);
    return may(this.identity, status, permission.execute);
  }
}
