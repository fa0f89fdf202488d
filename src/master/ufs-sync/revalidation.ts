/**
 * Checks a name against the UFS just before its file is modified, so that an append continues from
 * the latest content. Changes that keep no content, such as an exclusive create or a rename, trust
 * what Weir has learned within the sync interval.
 *
 * This is best effort. If the UFS or all workers are unavailable, the change goes ahead. Write-back
 * still does not overwrite an outside change, because it uses conditional writes.
 */
import { type Clock, timeoutSignal } from "../../lib/clock.ts";
import type { Config } from "../../lib/config/config.ts";
import type { InodeId, MountId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import { lru } from "../../lib/collections/lru.ts";
import type { Command } from "../../rpc/protocol/commands.ts";
import { tombstoneKey } from "../state/core/keys.ts";
import { isValidName } from "../state/namespace/links.ts";
import { isRefreshable } from "../state/mounts/load-commands.ts";
import type { Link } from "../state/core/model.ts";
import { edgeOf, primaryLinkOf, inodeOf, linksOf, mountOf } from "../state/core/queries.ts";
import { freshSinceMs } from "../state/mounts/sync-interval.ts";
import type { PointReader } from "../metastore/types.ts";
import type { DirectoryLoader } from "./directory-loader.ts";
import { isFreshSince } from "./freshness.ts";
import { isObjectStoreUri } from "../../lib/s3-limits.ts";
import { descriptorOf } from "../state/command-table.ts";
import type { UfsChecks } from "../state/command-descriptor.ts";

/** An append skips its UFS check if the file was checked at open less than this long ago. */
const openIsRecentMs = 1000;
/**
 * After a UFS check fails, checks on that mount pause for this many times as long as the failed
 * check took.
 */
const backoffFactor = 4;
/**
 * Maximum number of a file's hard links to check against the UFS when it is opened. External
 * changes to the remaining links are detected during write-back.
 */
const maxCheckedLinks = 16;

/** An empty `name` stands for the directory `parent` itself. */
export interface NameToCheck extends Link {
  /**
   * Keep the entry even if it was deleted from the UFS, so that writes to the open file survive.
   */
  readonly keepsMissing?: boolean;
}

export interface RevalidationOptions {
  readonly reader: PointReader;
  readonly loader: DirectoryLoader;
  readonly config: Pick<Config["master"], "syncIntervalMs" | "syncWaitMs">;
  readonly clusterTimeMs: () => number;
  readonly clock: Clock;
  readonly logger: Logger;
}

/**
 * Returns the directory entry to compare with the UFS before a file is modified. Returns undefined
 * if the file has changes that are not in the UFS yet.
 */
export function nameOfCleanFile(reader: PointReader, inode: InodeId): Link | undefined {
  const file = inodeOf(reader, inode);
  return file !== undefined && isRefreshable(file) ? primaryLinkOf(reader, inode) : undefined;
}

export class Revalidation {
  readonly #options: RevalidationOptions;
  /** Monotonic time of each file's last check at open. */
  readonly #openedMs = lru<InodeId, number>(10_000);
  readonly #backoffUntilMs = new Map<MountId, number>();

  constructor(options: RevalidationOptions) {
    this.#options = options;
  }

  /** Returns the names to check before the commands are proposed. */
  namesFor(commands: readonly Command[]): NameToCheck[] {
    const names: NameToCheck[] = [];
    const { reader, clock } = this.#options;
    const check: UfsChecks = {
      name: (link) => this.#add(names, link),
      expiredName: (link) => this.#add(names, link, { trustsFresh: true }),
      file: (inode) => this.#addFile(names, inode),
      directory: (inode) => this.#addDirectory(names, inode),
      append: (inode) => {
        const ageMs = clock.monotonicMs() - (this.#openedMs.get(inode) ?? -Infinity);
        if (ageMs >= openIsRecentMs) this.#addFile(names, inode);
      },
    };
    for (const command of commands) {
      const { revalidates, attributes } = descriptorOf(command);
      revalidates?.(check, command, reader);
      if (attributes === undefined) continue;
      const { inode, mode, uid, gid, mtime, touch, isAcl } = attributes(command);
      const setsRights = isAcl === true || (mode ?? uid ?? gid) !== undefined;
      if (setsRights || mtime !== undefined || touch === true) check.file(inode);
      if (setsRights) check.directory(inode);
    }
    return names;
  }

  /**
   * Checks the UFS for a name that a client wants to create locally and commit later. This is the
   * check that a create with `keepsContent` gets before it is proposed.
   */
  async checkNew(link: Link, signal: AbortSignal): Promise<void> {
    const names: NameToCheck[] = [];
    this.#add(names, link);
    for (const name of names) await this.check(name, signal);
  }

  /**
   * Refreshes a file's metadata from the UFS when it is opened for writing. Returns false if one of
   * its names turned out to be gone.
   */
  async checkOpened(inode: InodeId, signal: AbortSignal): Promise<boolean> {
    const { reader, clock } = this.#options;
    const links = linksOf(reader, inode);
    await Promise.all(links.slice(0, maxCheckedLinks).map((link) => this.check(link, signal)));
    this.#openedMs.set(inode, clock.monotonicMs());
    return linksOf(reader, inode).length >= Math.max(1, links.length);
  }

  /**
   * Refreshes one name from the UFS, waiting at most `syncWaitMs`. Rejects only if `signal` aborts.
   */
  async check(name: NameToCheck, signal: AbortSignal): Promise<void> {
    const { reader, loader } = this.#options;
    const mountId = inodeOf(reader, name.parent)?.mountId;
    if (mountId === undefined || mountOf(reader, mountId)?.readOnly !== false) return;
    await this.ifReachable(mountId, (limited) => loader.revalidate(name, limited), signal);
  }

  /** Returns the result of a UFS query, or undefined if it fails or takes over `syncWaitMs`. */
  async ifReachable<T>(
    mountId: MountId,
    query: (signal: AbortSignal) => Promise<T>,
    signal: AbortSignal,
  ): Promise<T | undefined> {
    const { config, clock, logger } = this.#options;
    const startMs = clock.monotonicMs();
    if (startMs < (this.#backoffUntilMs.get(mountId) ?? 0)) return undefined;
    try {
      return await query(AbortSignal.any([signal, timeoutSignal(config.syncWaitMs)]));
    } catch (error) {
      if (signal.aborted) throw error;
      const nowMs = clock.monotonicMs();
      this.#backoffUntilMs.set(mountId, nowMs + backoffFactor * (nowMs - startMs));
      logger.debug({ mountId, error: String(error) }, "cannot revalidate a name against the UFS");
      return undefined;
    }
  }

  /** Resumes the checks of a mount whose UFS answers again. */
  resume(mount: MountId): void {
    this.#backoffUntilMs.delete(mount);
  }

  /** Adds a check of a directory's own rights, which decide who may change or move it. */
  #addDirectory(names: NameToCheck[], id: InodeId | undefined): void {
    const { reader } = this.#options;
    const directory = id && inodeOf(reader, id);
    if (directory?.kind !== "directory" || directory.attributesOp !== undefined) return;
    if (isObjectStoreUri(mountOf(reader, directory.mountId)?.uri ?? "")) return;
    if (directory.mountPoint || directory.persistence === "persisted")
      names.push({ parent: directory.id, name: "" });
  }

  #addFile(names: NameToCheck[], inode: InodeId): void {
    const { reader } = this.#options;
    const link = nameOfCleanFile(reader, inode);
    if (link !== undefined)
      names.push({ ...link, keepsMissing: inodeOf(reader, inode)?.nlink === 1 });
  }

  #add(names: NameToCheck[], { parent, name }: Link, { trustsFresh = false } = {}): void {
    const { reader, loader, config, clusterTimeMs } = this.#options;
    const directory = inodeOf(reader, parent);
    if (directory?.kind !== "directory") return;
    const sinceMs = freshSinceMs(reader, directory, config.syncIntervalMs, clusterTimeMs());
    const isOwn = directory.createdAtMs !== undefined && directory.createdAtMs >= sinceMs;
    if (!isValidName(name)) return;
    if (trustsFresh && isFreshSince(directory, { name, sinceMs }, loader.freshness)) return;
    const edge = edgeOf(reader, parent, name);
    // A name that is not in the metastore needs no check in two cases. If its directory is not
    // loaded, the directory loader queries the UFS anyway. If the name has a tombstone, write-back
    // is about to delete the UFS entry.
    const isNeeded =
      edge === undefined
        ? !isOwn && directory.loaded && reader.get(tombstoneKey(parent, name)) === undefined
        : nameOfCleanFile(reader, edge.child) !== undefined;
    if (isNeeded) names.push({ parent, name });
  }
}
