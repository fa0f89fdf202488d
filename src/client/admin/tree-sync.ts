/**
 * Syncs a tree's metadata from the UFS. The client drives the walk with one idempotent call per
 * directory, so a leader change loses no progress.
 *
 * Invariants
 * 1. The walk is depth-first with bounded concurrency: memory grows with depth, not tree size.
 * 2. All requests use the same cluster time; directories synced since then are not listed again.
 * 3. A failure in one directory is counted and does not stop the others.
 */
import { hasCode, toWeirError, WeirError, undefinedOn } from "../../lib/errors.ts";
import { type InodeId, rootInodeId } from "../../lib/ids.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { Method } from "../../rpc/tcp/method.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import type { Paths } from "../paths.ts";
import { DataSets, type Reader, type SyncOptions } from "../by-path/data-sets.ts";
import { join } from "node:path/posix";
import { withoutInodes } from "../../lib/error-paths.ts";

/** Directories in flight at once. */
const concurrency = 8;
/** Subdirectories fetched per request. */
const pageLength = 256;
/** Interval between progress responses for a large directory. */
const progressIntervalMs = 1000;
/** Maximum number of failures reported in detail. */
const maxReportedFailures = 20;

export interface TreeSyncProgress {
  readonly directories: number;
  /** Number of entries listed in the UFS. */
  readonly names: number;
  readonly added: number;
  readonly changed: number;
  readonly removed: number;
  /**
   * Number of entries that are missing from the UFS but were not removed from Weir, because they
   * are not persisted yet or changed after the UFS was listed.
   */
  readonly kept: number;
  /** Number of entries that the indexes of data sets have left out, if there are any. */
  readonly skipped?: number;
  /** Number of files that may or may not have changed, because the earlier index was damaged. */
  readonly uncompared?: number;
  /** The data sets that were synced, if any, with the readers of their older generations. */
  readonly dataSets?: readonly SyncedDataSet[];
  readonly failed: number;
  /** Details of the first few failures. */
  readonly failures: readonly { readonly path: string; readonly message: string }[];
}

export interface SyncedDataSet {
  readonly path: string;
  /** The number of the current one. */
  readonly generation: number;
  readonly readers: readonly Reader[];
  /** It was left as it is, because only a sync of its own root ends a rollback. */
  readonly isRolledBack?: true;
}

export interface TreeSyncOptions {
  readonly recursive?: boolean | undefined;
  /**
   * Whether directories whose metadata is already loaded are skipped (`"enough"`) or listed again
   * from the UFS (`"stale"`).
   */
  readonly known?: "enough" | "stale" | undefined;
  /** A new source for the data set that the path is in. */
  readonly source?: SyncOptions["source"];
  readonly onProgress?: ((progress: TreeSyncProgress) => void) | undefined;
  readonly signal?: AbortSignal | undefined;
}

interface Directory {
  readonly inode: InodeId;
  readonly path: string;
}

/** A directory whose subdirectories are being visited. */
interface Frame {
  readonly directory: Directory;
  readonly waiting: Directory[];
  after?: string | undefined;
  isListed: boolean;
  filling?: Promise<void> | undefined;
}

type Counts = {
  -readonly [K in keyof Omit<TreeSyncProgress, "failures" | "dataSets">]: TreeSyncProgress[K];
};

export class TreeSync {
  readonly #paths: Paths;
  readonly #options: TreeSyncOptions;
  readonly #frames: Frame[] = [];
  readonly #counts: Counts = {
    directories: 0,
    names: 0,
    added: 0,
    changed: 0,
    removed: 0,
    kept: 0,
    failed: 0,
  };
  readonly #failures: { path: string; message: string }[] = [];
  readonly #dataSets: SyncedDataSet[] = [];
  /** For each directory whose sync is still running, the number of entries listed so far. */
  readonly #partial = new Map<InodeId, number>();
  /** The path that `run` was given. */
  #named: string | undefined;
  #since: number | undefined;
  #firstError: WeirError | undefined;
  #inFlight = 0;
  #idle: (() => void)[] = [];

  constructor(paths: Paths, options: TreeSyncOptions) {
    this.#paths = paths;
    this.#options = options;
    this.#since = options.known === "enough" ? -1 : undefined;
  }

  /** @param names Path components, from the root. */
  async run(names: readonly string[]): Promise<TreeSyncProgress> {
    const isSourced = this.#options.source !== undefined;
    this.#named = join("/", ...names);
    if (isSourced) await this.#syncDataSet(this.#named);
    const directory = isSourced ? undefined : await this.#find(names);
    if (directory !== undefined) {
      await this.#walk(directory);
      const [only] = this.#failures;
      if (only !== undefined && this.#options.recursive !== true) {
        throw new WeirError("Unavailable", `Cannot sync "${directory.path}": ${only.message}`);
      }
    }
    return this.#progress();
  }

  /** Syncs a directory that is already resolved, and throws the first failure. */
  async runAt(directory: Directory): Promise<void> {
    await this.#walk(directory);
    if (this.#firstError !== undefined) throw this.#firstError;
  }

  async #walk(directory: Directory): Promise<void> {
    await this.#syncOne(directory);
    if (this.#options.recursive !== true) return;
    await Promise.all(Array.from({ length: concurrency }, () => this.#lane()));
  }

  /** Resolves a path, syncing components as needed. Returns undefined for a non-directory. */
  async #find(names: readonly string[]): Promise<Directory | undefined> {
    let at: Directory = { inode: rootInodeId, path: "/" };
    for (const [i, name] of names.entries()) {
      const isLast = i === names.length - 1;
      if (isLast && this.#options.known !== "enough") await this.#syncName(at, name);
      let status = await this.#lookup(at.inode, name).catch(undefinedOn("NotFound"));
      if (status === undefined) {
        await this.#syncName(at, name);
        status = await this.#lookup(at.inode, name);
      }
      if (status.isIndexed === true)
        return this.#syncDataSet(join(at.path, name)).then(() => undefined);
      if (isLast && status.kind !== "directory") return undefined;
      at = { inode: status.inode, path: join(at.path, name) };
    }
    return at;
  }

  /** A generation is a snapshot of the whole data set, so a sync of any part builds all of it. */
  async #syncDataSet(path: string): Promise<void> {
    const { known, signal, source } = this.#options;
    if (known !== "enough" && path !== this.#named && (await this.#keepsRollback(path))) return;
    const onProgress = (names: number) =>
      this.#options.onProgress?.({ ...this.#progress(), names: this.#counts.names + names });
    const [dataSets, options] = [new DataSets(this.#paths), { onProgress, signal }];
    const { generation, uncompared, readers, ...counts } =
      known === "enough"
        ? {
            generation: await dataSets.wait(path, options),
            uncompared: undefined,
            readers: undefined,
          }
        : await dataSets.sync(path, { ...options, source });
    if (readers !== undefined)
      this.#dataSets.push({ path, generation: generation.number, readers });
    this.#counts.directories += generation.rows - generation.files + 1;
    if (generation.skipped > 0)
      this.#counts.skipped = (this.#counts.skipped ?? 0) + generation.skipped;
    if (uncompared !== undefined)
      this.#counts.uncompared = (this.#counts.uncompared ?? 0) + uncompared;
    this.#count({ ...counts, names: generation.rows });
  }

  /**
   * Somebody who refreshes one file, or a nightly sync of the namespace, must not roll out the
   * generation again that an administrator has just withdrawn.
   */
  async #keepsRollback(root: string): Promise<boolean> {
    const { generations, isRolledBack } = await new DataSets(this.#paths).generations(root);
    if (isRolledBack !== true) return false;
    const generation = generations.at(-1)!.number;
    if (this.#named?.startsWith(join(root, "/")) === true) {
      const reason = `a data set is synced as a whole, which would end its rollback to generation ${generation}`;
      const message = `Cannot sync "${this.#named}": ${reason}; to do that, sync "${root}"`;
      throw new WeirError("InvalidArgument", message);
    }
    this.#dataSets.push({ path: root, generation, readers: [], isRolledBack });
    return true;
  }

  async #syncName(parent: Directory, name: string): Promise<void> {
    const counts = await this.#call(masterApi.syncName, { parent: parent.inode, name });
    this.#count(counts);
  }

  /** Bypasses the client cache, which may be stale. */
  async #lookup(parent: InodeId, name: string): Promise<FileStatus> {
    const request = { parent, name, consistency: "linearizable" } as const;
    return (await this.#call(masterApi.lookup, request)).status;
  }

  async #lane(): Promise<void> {
    for (let next = await this.#next(); next !== undefined; next = await this.#next()) {
      this.#inFlight++;
      try {
        await this.#syncOne(next);
      } finally {
        this.#inFlight--;
        for (const wake of this.#idle.splice(0)) wake();
      }
    }
  }

  /** Returns the next directory, or undefined when the walk is complete. */
  async #next(): Promise<Directory | undefined> {
    for (;;) {
      this.#options.signal?.throwIfAborted();
      const top = this.#frames.at(-1);
      if (top === undefined) {
        if (this.#inFlight === 0) return undefined;
        await new Promise<void>((resolve) => this.#idle.push(resolve));
        continue;
      }
      const next = top.waiting.shift();
      if (next !== undefined) return next;
      if (top.isListed) {
        this.#frames.splice(this.#frames.indexOf(top), 1);
        continue;
      }
      top.filling ??= this.#fill(top).finally(() => {
        top.filling = undefined;
      });
      await top.filling;
    }
  }

  async #fill(frame: Frame): Promise<void> {
    const { inode, path } = frame.directory;
    try {
      const request = { directory: inode, after: frame.after, limit: pageLength };
      const page = await this.#call(masterApi.subdirectories, request);
      frame.waiting.push(
        ...page.entries.map((each) => ({ inode: each.inode, path: join(path, each.name) })),
      );
      frame.after = page.after;
      frame.isListed = page.after === undefined;
    } catch (thrown) {
      frame.isListed = true;
      this.#fail(path, thrown);
    }
  }

  async #syncOne(directory: Directory): Promise<void> {
    const { inode, path } = directory;
    try {
      let since = this.#since;
      for (;;) {
        const request = { directory: inode, since, waitMs: progressIntervalMs };
        const response = await this.#call(masterApi.syncDirectory, request);
        this.#since ??= response.since;
        since = response.since;
        if (response.isIndexed === true) {
          await this.#syncDataSet(path);
          return;
        }
        if (response.done) {
          this.#partial.delete(inode);
          this.#count(response);
          break;
        }
        this.#partial.set(inode, response.names);
        this.#reportProgress();
      }
      this.#counts.directories++;
      this.#frames.push({ directory, waiting: [], isListed: false });
    } catch (thrown) {
      this.#partial.delete(inode);
      this.#fail(path, thrown);
    }
    this.#reportProgress();
  }

  #count(counts: Partial<Counts>): void {
    for (const key of ["names", "added", "changed", "removed", "kept"] as const) {
      this.#counts[key] += counts[key] ?? 0;
    }
  }

  #fail(path: string, thrown: unknown): void {
    if (this.#options.signal?.aborted === true) throw thrown;
    // `NotFound` means that the directory was removed during the walk, which is not a failure.
    if (hasCode(thrown, "NotFound")) return;
    this.#counts.failed++;
    if (this.#failures.length < maxReportedFailures) {
      const error = toWeirError(thrown, `Cannot sync "${path}"`);
      this.#firstError ??= error;
      this.#failures.push({ path, message: withoutInodes(error.message) });
    }
  }

  #progress(): TreeSyncProgress {
    let { names } = this.#counts;
    for (const partial of this.#partial.values()) names += partial;
    const dataSets = this.#dataSets.length > 0 && { dataSets: this.#dataSets };
    return { ...this.#counts, names, ...dataSets, failures: this.#failures };
  }

  #reportProgress(): void {
    this.#options.onProgress?.(this.#progress());
  }

  #call<Q, S>(method: Method<Q, S>, request: Q): Promise<S> {
    return this.#paths.read(method, request, this.#options.signal);
  }
}
