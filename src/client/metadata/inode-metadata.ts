/**
 * Looks up names and attributes on behalf of one user, in the client's caches or on the masters.
 *
 * Invariant: a cached name is returned only if the user may search its directory. The check is
 * needed because all users share the cache.
 */
import type { Config } from "../../lib/config/config.ts";
import { hasCode, WeirError } from "../../lib/errors.ts";
import { type InodeId, rootInodeId } from "../../lib/ids.ts";
import { mayAccess, permission } from "../../rpc/inode-rules/access.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { MasterConnection } from "../../rpc/leader-discovery/master-connection.ts";
import type { Method } from "../../rpc/tcp/method.ts";
import type { Caller, FileStatus } from "../../rpc/protocol/namespace.ts";
import { callerToMasters } from "../caller.ts";
import type { DirectoryEntry } from "../file-system.ts";
import { DirectoryLeases } from "../directory-leases/directory-leases.ts";
import type { MetadataCache } from "./cache.ts";
import { noSuchName } from "./no-such-name.ts";
import type { SharedFile } from "../files/open-file.ts";
import type { InodeClientOptions, SharedParts } from "../shared-parts.ts";
import type { PersistProgress } from "../write/until-persisted.ts";

const listPageSize = 500;

export class InodeMetadata {
  /**
   * The user whose permissions the masters will check: undefined for the superuser, or "unknown" if
   * the client cannot tell. See `callerToMasters`.
   */
  readonly caller: Caller | undefined | "unknown";
  readonly leases: DirectoryLeases | undefined;
  readonly atimes: SharedParts["atimes"];
  readonly #masters: MasterConnection;
  readonly #cache: MetadataCache;
  readonly #holder: InodeClientOptions["leaseHolder"];
  readonly #config: Config;
  readonly #files: ReadonlyMap<InodeId, SharedFile>;

  /** `files` are the files open in this client. */
  constructor(
    options: InodeClientOptions,
    { files, atimes }: Pick<SharedParts, "files" | "atimes">,
  ) {
    const { masters, cache, config, caller, leaseHolder } = options;
    this.caller = callerToMasters(caller, config.security, masters.credentials?.user);
    this.leases = leaseHolder && new DirectoryLeases(options, leaseHolder, this.caller);
    this.#masters = masters;
    this.#cache = cache;
    this.#holder = leaseHolder;
    this.#config = config;
    this.#files = files;
    this.atimes = atimes;
  }

  /** @throws WeirError `NotFound`, `NotDirectory` */
  async lookup(parent: InodeId, name: string): Promise<FileStatus> {
    const { leases } = this;
    const prefetch = leases?.untilPrefetched(parent, name);
    if (prefetch !== undefined) await prefetch;
    let leased = leases?.child(parent, name);
    const isMiss = (leased ?? this.#cachedName(parent, name)) === undefined;
    if (isMiss && leases !== undefined && (await leases.onMiss(parent))) {
      leased = leases.child(parent, name);
    }
    const known = leased ?? this.#cachedName(parent, name);
    const isAllowed = leased !== undefined || this.caller === undefined;
    if (known !== undefined && (isAllowed || (await this.#maySearch(parent)))) {
      if (known === "absent") throw noSuchName(parent, name);
      const cached = this.#recentStatus(known);
      // A link count of 0 means that the file was deleted, so ignore the cached name even if its
      // invalidation has not arrived yet.
      if (cached !== undefined && cached.nlink > 0) return this.overlaid(cached);
    }
    const mark = this.#cache.mark();
    try {
      const { status, appliedIndex } = await this.read(masterApi.lookup, {
        parent,
        name,
        consistency: "linearizable",
      });
      const at = { index: appliedIndex, requestedAtMs: mark.requestedAtMs };
      this.#holder?.onLookup(parent, name, status, appliedIndex);
      const isKept =
        leases?.isInDataSet(parent) === true && leases.child(parent, name) === status.inode;
      if (!isKept) this.#cache.putName(parent, name, status.inode, at);
      this.#cache.putStatus(status, at);
      leases?.onFound(parent, status);
      return this.overlaid(status);
    } catch (error) {
      if (hasCode(error, "NotFound")) this.#cache.putAbsence(parent, name, mark);
      throw error;
    }
  }

  /** Looks a name up in the ordinary cache. A name stays missing in a data set until it is loaded. */
  #cachedName(parent: InodeId, name: string): InodeId | "absent" | undefined {
    return this.#cache.name(parent, name, { keepsAbsence: this.leases?.isInDataSet(parent) });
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
    const known = this.#cache.name(parent, name);
    if (known === undefined || known === "absent") return undefined;
    if (this.caller === undefined) return known;
    const status = this.#cache.status(parent);
    return status !== undefined && this.#mayPass(status) ? known : undefined;
  }

  async getStatus(inode: InodeId): Promise<FileStatus> {
    return this.overlaid(await this.knownStatus(inode));
  }

  /** Returns the committed status, without this client's pending writes. */
  async knownStatus(inode: InodeId): Promise<FileStatus> {
    return this.#recentStatus(inode) ?? (await this.freshStatus(inode));
  }

  /** Like `knownStatus`, but only from the cache. */
  cachedStatus(inode: InodeId): FileStatus | undefined {
    return this.leases?.status(inode) ?? this.#cache.status(inode);
  }

  #recentStatus(inode: InodeId): FileStatus | undefined {
    return this.leases?.shouldRefresh(inode) === true ? undefined : this.cachedStatus(inode);
  }

  /** Returns an up-to-date status: cached if a directory lease covers it, else from the masters. */
  async currentStatus(inode: InodeId): Promise<FileStatus> {
    return this.leases?.status(inode) ?? this.freshStatus(inode);
  }

  /** Evicts an inode that the masters reported missing, so its names are looked up again. */
  forget(inode: InodeId): void {
    this.#cache.forgetStatus(inode);
  }

  /** Fetches the status from the masters. The caller must have the permission bits `access`. */
  async freshStatus(inode: InodeId, access?: number): Promise<FileStatus> {
    const { requestedAtMs } = this.#cache.mark();
    const { status, appliedIndex } = await this.read(masterApi.getStatus, {
      inode,
      consistency: "linearizable",
      access,
    });
    this.#cache.putStatus(status, { index: appliedIndex, requestedAtMs });
    return status;
  }

  /** Fetches a file's write-back progress. */
  async persistProgress(inode: InodeId): Promise<PersistProgress> {
    const { requestedAtMs } = this.#cache.mark();
    const progress = await this.read(masterApi.persistProgress, { inode });
    this.#cache.putStatus(progress.status, { index: progress.appliedIndex, requestedAtMs });
    return progress;
  }

  /** Yields a directory's entries in byte order, starting after `from`. */
  async *list(directory: InodeId, from?: string, namesOnly = true): AsyncGenerator<DirectoryEntry> {
    let after = from;
    const leased = namesOnly ? this.leases?.list(directory, from) : undefined;
    while (leased !== undefined) {
      const { done, value } = await leased.next();
      if (value === true) return;
      if (done === true) break;
      const isNamed = this.leases!.table.remainingMs(directory) > 0;
      const present = isNamed ? this.cachedStatus(value.inode) : undefined;
      after = value.name;
      const status = this.overlaid(present ?? value.status);
      yield { name: after, status, isDated: present === undefined };
    }
    for (;;) {
      const { requestedAtMs } = this.#cache.mark();
      const page = await this.read(masterApi.list, {
        directory,
        after,
        namesOnly,
        limit: listPageSize,
        consistency: "linearizable",
      });
      const at = { index: page.appliedIndex, requestedAtMs };
      // Cache the whole page before yielding, because the consumer may be slow.
      for (const { name, status } of page.entries) {
        this.#cache.putName(directory, name, status.inode, at);
        this.#cache.putStatus(status, at);
      }
      for (const { name, status } of page.entries) {
        const isNamed = this.#cache.name(directory, name) === status.inode;
        const present = isNamed ? this.#cache.status(status.inode) : undefined;
        yield { name, status: this.overlaid(present ?? status), isDated: present === undefined };
        after = name;
      }
      if (!page.more || page.entries.length === 0) return;
    }
  }

  async getXattr(inode: InodeId, name: string): Promise<Uint8Array> {
    const { hasXattrs } = await this.getStatus(inode);
    // Avoid an RPC: the kernel asks before every write, and most files have no xattrs.
    if (hasXattrs !== true) {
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

  /** Returns `status` adjusted for this client's uncommitted writes and access times. */
  overlaid(status: FileStatus): FileStatus {
    return this.atimes.overlay(this.#files.get(status.inode)?.overlay(status) ?? status);
  }

  /**
   * Sends a read-only RPC to the leader or to any master, as the `client.reads` setting selects.
   */
  read<Q, S>(method: Method<Q, S>, request: Q): Promise<S> {
    const { operationTimeoutMs: deadlineMs, reads: from } = this.#config.client;
    return this.#masters.call(method, request, { deadlineMs, idempotent: true, from });
  }

  /** Returns whether the client can confirm the caller's search permission by itself. */
  async #maySearch(directory: InodeId): Promise<boolean> {
    return this.caller !== "unknown" && this.#mayPass(await this.knownStatus(directory));
  }

  #mayPass(status: FileStatus): boolean {
    if (this.caller === "unknown") return false;
    // Only the masters can evaluate an ACL, so return false for a directory that has one. The
    // lookup then goes to the masters.
    return status.hasAcl !== true && mayAccess(this.caller, status, permission.execute);
  }
}
