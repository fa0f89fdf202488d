/**
 * Checks a name against the UFS just before its file is modified, so that an append continues from
 * the latest content. Changes that keep no content, such as an exclusive create or a rename, trust
 * what Weir has learned within the sync interval.
 *
 * This is best effort. A change that keeps content waits longer for a slow UFS than others do (wait-policy.ts).
 * If the UFS or all workers are unavailable, every change goes ahead. Write-back still does not overwrite an
 * outside change, because it uses conditional writes.
 */
import type { Clock } from "../../lib/clock.ts";
import { lru } from "../../lib/collections/lru.ts";
import type { InodeId } from "../../lib/ids.ts";
import { capabilitiesOf } from "../../lib/ufs-capabilities.ts";
import { changesRights } from "../../rpc/inode-rules/rights.ts";
import type { Command } from "../../rpc/protocol/commands.ts";
import type { PointReader } from "../metastore/types.ts";
import type { UfsChecks } from "../state/command-descriptor.ts";
import { descriptorOf } from "../state/command-table.ts";
import { tombstoneKey } from "../state/core/keys.ts";
import type { Link } from "../state/core/model.ts";
import {
  edgeOf,
  inodeOf,
  isRefreshable,
  linksOf,
  mountOf,
  primaryLinkOf,
} from "../state/core/queries.ts";
import { isValidName } from "../state/namespace/links.ts";
import type { CachedTree } from "./cached-tree.ts";
import type { Reconciler } from "./reconciler.ts";
import type { WaitPolicy } from "./wait-policy.ts";
import { existsInUfs } from "../state/core/file-states.ts";

/** An append skips its UFS check if the file was checked at open less than this long ago. */
const openIsRecentMs = 1000;
/**
 * Maximum number of a file's hard links to check against the UFS when it is opened. External
 * changes to the remaining links are detected during write-back.
 */
const maxCheckedLinks = 16;
const maxOpened = 10_000;

/** An empty `name` stands for the directory `parent` itself. */
interface NameToCheck extends Link {
  /**
   * Keep the entry even if it was deleted from the UFS, so that writes to the open file survive.
   */
  readonly keepsMissing?: boolean;
  /** The change is an append or may be a partial overwrite. */
  readonly keepsContent?: boolean;
}

/**
 * Returns the directory entry to compare with the UFS before a file is modified. Returns undefined
 * if the file has changes that are not in the UFS yet.
 */
export function nameOfCleanFile(reader: PointReader, inode: InodeId): Link | undefined {
  const file = inodeOf(reader, inode);
  return file !== undefined && isRefreshable(file) ? primaryLinkOf(reader, inode) : undefined;
}

interface WriteChecksOptions {
  readonly reader: PointReader;
  readonly cached: CachedTree;
  readonly waits: WaitPolicy;
  readonly reconciler: Reconciler;
  readonly clock: Clock;
}

/** The methods that take a `signal` reject only if it aborts. */
export class WriteChecks {
  readonly #options: WriteChecksOptions;
  /** Monotonic time of each file's last check at open. */
  readonly #openedMs = lru<InodeId, number>(maxOpened);

  constructor(options: WriteChecksOptions) {
    this.#options = options;
  }

  /** Returns the names to pass to `checkName` before the commands are proposed. */
  namesToCheck(commands: readonly Command[]): NameToCheck[] {
    const names: NameToCheck[] = [];
    const { reader, clock } = this.#options;
    const check: UfsChecks = {
      name: (link) => this.#addName(names, link),
      content: (link) => this.#addName(names, link, { keepsContent: true }),
      expiredName: (link) => this.#addName(names, link, { trustsFresh: true }),
      file: (inode) => this.#addFile(names, inode),
      directory: (inode) => this.#addDirectory(names, inode),
      append: (inode) => {
        const ageMs = clock.monotonicMs() - (this.#openedMs.get(inode) ?? -Infinity);
        if (ageMs >= openIsRecentMs) this.#addFile(names, inode, { keepsContent: true });
      },
    };
    for (const command of commands) {
      const { revalidates, attributes } = descriptorOf(command);
      revalidates?.(check, command, reader);
      if (attributes === undefined) continue;
      const { inode, mtime, touch, isAcl, ...rights } = attributes(command);
      const setsRights = isAcl === true || changesRights(rights);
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
    this.#addName(names, link, { keepsContent: true });
    for (const name of names) await this.checkName(name, signal);
  }

  /**
   * Refreshes a file's metadata from the UFS when it is opened for writing. Returns false if one of
   * its names turned out to be gone.
   */
  async checkOpened(inode: InodeId, signal: AbortSignal): Promise<boolean> {
    const { reader, clock } = this.#options;
    const links = linksOf(reader, inode);
    const check = (link: Link) => this.checkName({ ...link, keepsContent: true }, signal);
    await Promise.all(links.slice(0, maxCheckedLinks).map(check));
    this.#openedMs.set(inode, clock.monotonicMs());
    return linksOf(reader, inode).length >= Math.max(1, links.length);
  }

  /** Syncs a name, unless its directory is being renamed or the UFS does not respond. */
  async checkName(
    { keepsMissing, keepsContent, ...link }: NameToCheck,
    signal: AbortSignal,
  ): Promise<void> {
    const { reader, cached, waits, reconciler } = this.#options;
    const mountId = inodeOf(reader, link.parent)?.mountId;
    if (mountId === undefined || mountOf(reader, mountId)?.readOnly !== false) return;
    if (cached.isMoving(link.parent)) return;
    const sync = (limit: AbortSignal) => reconciler.syncName(link, { keepsMissing }, limit);
    await waits.attempt({ mountId, keepsContent }, sync, signal);
  }

  /** Adds a check of a directory's own rights, which decide who may change or move it. */
  #addDirectory(names: NameToCheck[], id: InodeId | undefined): void {
    const { reader } = this.#options;
    const directory = id && inodeOf(reader, id);
    if (directory?.kind !== "directory" || directory.attributesOp !== undefined) return;
    if (!capabilitiesOf(mountOf(reader, directory.mountId)).hasDirectories) return;
    if (existsInUfs(directory)) names.push({ parent: directory.id, name: "" });
  }

  #addFile(
    names: NameToCheck[],
    inode: InodeId,
    how: Pick<NameToCheck, "keepsContent"> = {},
  ): void {
    const { reader } = this.#options;
    const link = nameOfCleanFile(reader, inode);
    if (link !== undefined)
      names.push({ ...link, ...how, keepsMissing: inodeOf(reader, inode)?.nlink === 1 });
  }

  #addName(
    names: NameToCheck[],
    { parent, name }: Link,
    { trustsFresh = false, keepsContent = false } = {},
  ): void {
    const { reader, cached } = this.#options;
    const directory = inodeOf(reader, parent);
    if (directory?.kind !== "directory") return;
    const sinceMs = cached.sinceMsOf(directory);
    const isOwn = directory.createdAtMs !== undefined && directory.createdAtMs >= sinceMs;
    if (!isValidName(name)) return;
    if (trustsFresh && cached.isFresh(parent, name, sinceMs)) return;
    const edge = edgeOf(reader, parent, name);
    // A name that is not in the metastore needs no check in three cases. Weir has created its directory
    // within the sync interval. Or the directory is not loaded, and `confirmAbsent` asks the UFS
    // anyway. Or the name has a tombstone, and write-back is about to delete the UFS entry.
    const isNeeded =
      edge === undefined
        ? !isOwn && directory.loaded && reader.get(tombstoneKey(parent, name)) === undefined
        : nameOfCleanFile(reader, edge.child) !== undefined;
    if (isNeeded) names.push({ parent, name, ...(keepsContent && { keepsContent }) });
  }
}
