/**
 * Names and attributes of inodes, from the cache or the masters, for one caller.
 *
 * Invariant: what is cached is shared by all callers, and no name of a directory is told to one who may not search it.
 */
import type { Config } from "../../lib/config/config.ts";
import { hasCode, WeirError } from "../../lib/errors.ts";
import { type InodeId, rootInodeId } from "../../lib/ids.ts";
import { mayAccess, permission } from "../../rpc/posix/access.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { MasterConnection } from "../../rpc/discovery/master-connection.ts";
import type { Method } from "../../rpc/transport/method.ts";
import type { Caller, FileStatus } from "../../rpc/protocol/namespace.ts";
import { callerToMasters } from "../caller.ts";
import type { DirectoryEntry } from "../file-system.ts";
import type { MetadataCache } from "./cache.ts";
import type { SharedFile } from "../files/open-file.ts";
import type { InodeClientOptions } from "../shared-parts.ts";
import type { PersistProgress } from "../write/until-persisted.ts";

const listPageSize = 500;

export class InodeMetadata {
  /** As the masters see the caller, as far as that can be told here; undefined: the superuser. */
  readonly caller: Caller | undefined | "unknown";
  readonly #masters: MasterConnection;
  readonly #cache: MetadataCache;
  readonly #config: Config;
  readonly #files: ReadonlyMap<InodeId, SharedFile>;

  /** `files`: those that are open in this client. */
  constructor(
    { masters, cache, config, caller }: InodeClientOptions,
    files: ReadonlyMap<InodeId, SharedFile>,
  ) {
    this.caller = callerToMasters(caller, config.security);
    this.#masters = masters;
    this.#cache = cache;
    this.#config = config;
    this.#files = files;
  }

  /** @throws WeirError `NotFound`, `NotDirectory` */
  async lookup(parent: InodeId, name: string): Promise<FileStatus> {
    const known = this.#cache.name(parent, name);
    if (known !== undefined && (this.caller === undefined || (await this.#maySearch(parent)))) {
      if (known === "absent") throw notFound(parent, name);
      const cached = this.#cache.status(known);
      // Who opened it may have learned sooner than the feed tells that it has lost its name.
      if (cached !== undefined && cached.nlink > 0) return this.overlaid(cached);
    }
    const mark = this.#cache.mark();
    try {
      const { status, appliedIndex } = await this.read(masterApi.lookup, {
        parent,
        name,
        consistency: "linearizable",
      });
      const at = { index: appliedIndex, askedMs: mark.askedMs };
      this.#cache.putName(parent, name, status.inode, at);
      this.#cache.putStatus(status, at);
      return this.overlaid(status);
    } catch (error) {
      if (hasCode(error, "NotFound")) this.#cache.putAbsence(parent, name, mark);
      throw error;
    }
  }

  /**
   * The inode at the end of a way from the root. A mount asks so for each thing that is done in it, and trees may be a thousand
   * directories deep: a name on the way that is known costs a look at the cache, and no more.
   */
  async walk(names: readonly string[]): Promise<FileStatus> {
    let at: InodeId = rootInodeId;
    for (let i = 0; i < names.length - 1; i++) {
      at = this.#knownChild(at, names[i]!) ?? (await this.lookup(at, names[i]!)).inode;
    }
    const last = names.at(-1);
    return last === undefined ? this.getStatus(at) : this.lookup(at, last);
  }

  /** What the name leads to, if that may be told to the caller without asking anybody. */
  #knownChild(parent: InodeId, name: string): InodeId | undefined {
    const known = this.#cache.name(parent, name);
    if (known === undefined || known === "absent") return undefined;
    if (this.caller === undefined) return known;
    const status = this.#cache.status(parent);
    return status !== undefined && this.#mayPass(status) ? known : undefined;
  }

  async getStatus(inode: InodeId): Promise<FileStatus> {
    return this.overlaid(await this.knownStatus(inode));
  }

  /** As it is published: without what this client has written and not committed. */
  async knownStatus(inode: InodeId): Promise<FileStatus> {
    return this.cachedStatus(inode) ?? (await this.freshStatus(inode));
  }

  /** As `knownStatus`, if nobody need be asked for it. */
  cachedStatus(inode: InodeId): FileStatus | undefined {
    return this.#cache.status(inode);
  }

  /** The masters do not know it, which the feed may not have told yet: its names are asked for anew. */
  forget(inode: InodeId): void {
    this.#cache.forgetStatus(inode);
  }

  /** The masters' word on it, now. `access`: a sum of permissions that the caller must have. */
  async freshStatus(inode: InodeId, access?: number): Promise<FileStatus> {
    const { askedMs } = this.#cache.mark();
    const { status, appliedIndex } = await this.read(masterApi.getStatus, {
      inode,
      consistency: "linearizable",
      access,
    });
    this.#cache.putStatus(status, { index: appliedIndex, askedMs });
    return status;
  }

  /** How far the store is with a file. */
  async persistProgress(inode: InodeId): Promise<PersistProgress> {
    const { askedMs } = this.#cache.mark();
    const progress = await this.read(masterApi.persistProgress, { inode });
    this.#cache.putStatus(progress.status, { index: progress.appliedIndex, askedMs });
    return progress;
  }

  /** The names of a directory in byte order, those behind `from` if that is given. */
  async *list(directory: InodeId, from?: string, namesOnly = true): AsyncGenerator<DirectoryEntry> {
    let after = from;
    for (;;) {
      const { askedMs } = this.#cache.mark();
      const page = await this.read(masterApi.list, {
        directory,
        after,
        namesOnly,
        limit: listPageSize,
        consistency: "linearizable",
      });
      const at = { index: page.appliedIndex, askedMs };
      // All before the first is given: who asks may take his time.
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
    // The kernel asks before each write, for nearly all files in vain.
    if (hasXattrs !== true) throw noXattr(inode, name);
    const request = { inode, name, consistency: "linearizable" } as const;
    return Uint8Array.from((await this.read(masterApi.getXattr, request)).value);
  }

  async listXattrs(inode: InodeId): Promise<readonly string[]> {
    const { hasXattrs } = await this.getStatus(inode);
    if (hasXattrs !== true) return [];
    const request = { inode, consistency: "linearizable" } as const;
    return (await this.read(masterApi.listXattrs, request)).names;
  }

  /** What the masters say of an inode, with what this client has written to it and not published yet. */
  overlaid(status: FileStatus): FileStatus {
    return this.#files.get(status.inode)?.overlay(status) ?? status;
  }

  /** Asks the masters, whichever the configuration lets answer reads. */
  read<Q, S>(method: Method<Q, S>, request: Q): Promise<S> {
    const { operationTimeoutMs: deadlineMs, reads: from } = this.#config.client;
    return this.#masters.call(method, request, { deadlineMs, idempotent: true, from });
  }

  /** Whether it is known here that the caller may look for names in the directory. */
  async #maySearch(directory: InodeId): Promise<boolean> {
    return this.caller !== "unknown" && this.#mayPass(await this.knownStatus(directory));
  }

  #mayPass(status: FileStatus): boolean {
    if (this.caller === "unknown") return false;
    // The list itself only the masters have.
    return status.hasAcl !== true && mayAccess(this.caller, status, permission.execute);
  }
}

function notFound(parent: InodeId, name: string): WeirError {
  return new WeirError(
    "NotFound",
    `Cannot find "${name}" in directory ${String(parent)}: there is no such name`,
  );
}

function noXattr(inode: InodeId, name: string): WeirError {
  return new WeirError(
    "NoData",
    `Cannot read attribute "${name}" of inode ${String(inode)}: it has no such attribute`,
  );
}
