/**
 * Scans the tiers at startup, recovering valid block files and deleting leftovers.
 *
 * Before the worker starts serving, it reads only file names and the indexes of packs (files that
 * hold many small block files). The metadata of all other block files is read in the background or
 * on first access. Large directories get dedicated threads for this. Block files on a hung disk
 * stay unknown until it responds.
 */
import { once } from "node:events";
import type { Dir } from "node:fs";
import { opendir } from "node:fs/promises";
import { join } from "node:path";
import pMap from "p-map";
import { pageBytes } from "../../blocks/pages.ts";
import type { BlockFileId } from "../../blocks/types.ts";
import type { WriteId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import { ownLoopIteration } from "../../lib/event-loop.ts";
import { policies } from "../../lib/retry/policies.ts";
import { withRetries } from "../../lib/retry/retry.ts";
import type { BlockFile, Tier } from "../block-files/block-file.ts";
import { isPackName } from "../../blocks/pack-slots.ts";
import { isSuspect, readPack, verifyRecord } from "../block-files/packs/recovery.ts";
import { discard, quarantine, removeCopy, removeFile } from "../block-files/data-files.ts";
import { isDiskError, isHang, isResourceExhaustion } from "../tiers/disk-errors.ts";
import {
  asDescribed,
  type Found,
  type Home,
  load,
  resolveDuplicate,
  tolerateDiskError,
} from "../block-files/recovered-block-file.ts";
import type { ReadFiles, FilesRequest } from "../block-files/sidecar-files.ts";
import type { TierDirectory } from "../tiers/directory.ts";
import { startThread } from "../../lib/os/threads.ts";

const parallel = 16;
/** Directory entries read per batch. */
const namesAtOnce = 1024;
/**
 * Number of block files whose metadata a scan thread reads per request. The main thread then
 * processes them without yielding.
 */
const filesAtOnce = 500;
/** Scan threads per directory. With two, one can read while the other's results are processed. */
const threadsEach = 2;
/** Minimum number of block files that justifies starting threads. */
const bulkScanThreshold = 1000;
/**
 * Matches a block file's data and metadata files. Anything else, except a pack file, is deleted.
 */
const fileName = /^(\d+\.(\d+)(?:\.\d+)?)(?:\.meta|(\.unsynced))?$/;

export interface BlockFileScanOptions {
  readonly tiers: readonly Tier[];
  readonly blockSizeBytes: number;
  readonly logger: Logger;
  /** Called for every block file before `begin` resolves, whether or not it is valid. */
  readonly listed: (directory: TierDirectory, writeId: WriteId) => void;
  /** Called once per recovered block file, with the time since its last write. */
  readonly found: (blockFile: BlockFile, ageMs: number) => void;
  /** Undoes `found` and returns that block file, if there was one. Only `begin` calls this. */
  readonly takeBack: (id: BlockFileId) => BlockFile | undefined;
}

interface Searched extends Home {
  /**
   * The block files in this directory that have not been scanned yet. The value is true if there is
   * a `.unsynced` metadata file. After an interrupted move, a block file can be in several
   * directories.
   */
  readonly left: Map<string, boolean>;
}

/** One directory in which a block file was found. */
interface Location {
  readonly home: Searched;
  readonly isUnsynced: boolean;
}

export class BlockFileScan {
  readonly #options: BlockFileScanOptions;
  readonly #homes: readonly Searched[];
  /**
   * Block files found inside pack files that are duplicated or need verification. They are also
   * listed in `Searched.left`, for `look` to recover individually.
   */
  readonly #packed = new Map<string, BlockFile[]>();
  readonly #inFlight = new Map<string, Promise<void>>();
  /** Hung directories whose scan resumes when they recover. */
  readonly #awaited = new Set<TierDirectory>();
  #isListed = true;
  #stopped = false;

  private constructor(options: BlockFileScanOptions) {
    this.#options = options;
    this.#homes = options.tiers.flatMap((tier) =>
      tier.directories.map((directory) => ({ tier, directory, left: new Map<string, boolean>() })),
    );
  }

  /** Lists all file names. Nothing may be written to the directories until this resolves. */
  static async begin(options: BlockFileScanOptions): Promise<BlockFileScan> {
    const scan = new BlockFileScan(options);
    // List everything first, so that each record can be checked for duplicates as it is read.
    const packNames = new Map(scan.#homes.map((home) => [home, [] as string[]]));
    for (const [home, names] of packNames) await scan.#guarded(home, scan.#list(home, names));
    for (const [home, names] of packNames) {
      await scan.#guarded(home, scan.#readPacks(home, names));
    }
    return scan;
  }

  /** Whether the scan is complete. */
  get isWhole(): boolean {
    const isLeft = this.#homes.some(({ left }) => left.size > 0);
    return this.#isListed && !isLeft && this.#inFlight.size === 0;
  }

  /** Scans the remaining block files, deferring hung disks. Returns false if stopped. */
  async run(): Promise<boolean> {
    await Promise.all(this.#homes.map((home) => this.#takeMany(home)));
    const hanging = this.#homes.filter(({ directory, left }) => directory.hangs && left.size > 0);
    for (const { directory } of hanging) this.#await(directory);
    // Skip hung disks. Their block files stay in `left` and are scanned when the disk responds
    // again.
    const open = this.#homes.filter(({ directory }) => !directory.hangs);
    const keys = open.flatMap(({ left }) => [...left.keys()]).values();
    const look = async (key: string) => {
      if (this.#stopped) return;
      await this.look(key).catch(() => undefined);
    };
    await pMap(keys, look, { concurrency: parallel });
    await Promise.allSettled(this.#inFlight.values());
    return !this.#stopped;
  }

  stop(): void {
    this.#stopped = true;
  }

  /**
   * Scans one block file now, unless that is already done.
   * @throws WeirError `Unavailable` if its disk hangs
   */
  async look(key: string): Promise<void> {
    const homes = this.#homes.filter(({ left }) => left.has(key));
    if (homes.length === 0) return await this.#inFlight.get(key);
    const locations = homes.map((home) => ({ home, isUnsynced: home.left.get(key)! }));
    for (const { left } of homes) left.delete(key);
    const looking = this.#takeOver(key, locations)
      .catch((error: unknown) => {
        for (const { home, isUnsynced } of locations) home.left.set(key, isUnsynced);
        const used = [...homes, ...(this.#packed.get(key) ?? [])];
        this.#await((used.find(({ directory }) => directory.hangs) ?? used[0]!).directory);
        throw error;
      })
      .finally(() => {
        this.#inFlight.delete(key);
      });
    this.#inFlight.set(key, looking);
    await looking;
  }

  #await(directory: TierDirectory): void {
    if (this.#awaited.has(directory)) return;
    this.#awaited.add(directory);
    directory.whenResponsive(() => {
      this.#awaited.delete(directory);
      void this.run();
    });
  }

  async #list({ directory, left }: Searched, packNames: string[]): Promise<void> {
    const { blockFilesPath } = directory;
    for await (const names of namesIn(directory)) {
      for (const name of names) {
        const [, key, writeId, unsynced] = fileName.exec(name) ?? [];
        if (writeId !== undefined) this.#options.listed(directory, Number(writeId) as WriteId);
        if (isPackName(name)) packNames.push(name);
        else if (key === undefined) {
          await tolerateDiskError(directory, removeFile(directory, join(blockFilesPath, name)));
        } else if (unsynced !== undefined) left.set(key, true);
        else if (!left.has(key)) left.set(key, false);
      }
    }
  }

  async #guarded({ directory }: Searched, listing: Promise<unknown>): Promise<void> {
    try {
      await listing;
    } catch (error) {
      // A failed disk is taken out of service instead of failing startup.
      if (directory.failure === undefined && !isDiskError(error)) throw error;
      directory.noteError(error, "write");
      if (!directory.hangs) return;
      this.#isListed = false;
      directory.disableUntilRestart();
    }
  }

  /** Settles only when no read is left that could still add a record. */
  async #readPacks(home: Searched, names: readonly string[]): Promise<void> {
    let hang: unknown;
    const read = async (name: string) => {
      if (hang === undefined)
        await this.#readPack(home, name).catch((error: unknown) => (hang = error));
    };
    await pMap(names, read, { concurrency: parallel });
    if (hang !== undefined) throw hang as Error;
  }

  async #readPack(home: Searched, name: string): Promise<void> {
    try {
      for (const blockFile of await retryOnExhaustion(() => readPack(home, name, this.#options))) {
        this.#takePacked(home, blockFile);
      }
    } catch (err) {
      if (isHang(err)) throw err;
      this.#options.logger.error({ err, name }, "failed to recover a pack file");
      await quarantine(home.directory, name).catch(() => undefined);
    }
  }

  /** Adds a record to the block store at once if possible, so that its object can be freed. */
  #takePacked(home: Searched, blockFile: BlockFile): void {
    const { blockSizeBytes, listed, found, takeBack } = this.#options;
    const { id, key } = blockFile;
    listed(home.directory, id.writeId);
    const isListed = this.#homes.some(({ left }) => left.has(key));
    const twin = takeBack(id);
    if (isListed || twin || isSuspect(blockFile) || isOfOtherSize(blockFile, blockSizeBytes)) {
      this.#packed.set(key, [...(twin ? [twin] : (this.#packed.get(key) ?? [])), blockFile]);
      if (!isListed) home.left.set(key, false);
    } else found(blockFile, Date.now() - createdMs(blockFile));
  }

  /** Scans a large directory with threads, registering the block files that need no repair. */
  async #takeMany(home: Searched): Promise<void> {
    const { directory, left } = home;
    if (left.size < bulkScanThreshold) return;
    const keys = left.keys();
    const unread: string[] = [];
    const next = (): readonly string[] => {
      const page = unread.splice(0, filesAtOnce);
      while (page.length < filesAtOnce) {
        const { value: key, done } = keys.next();
        if (done === true) break;
        if (this.#packed.has(key)) continue;
        if (!this.#homes.some((other) => other !== home && other.left.has(key))) page.push(key);
      }
      return page;
    };
    const work = async (): Promise<void> => {
      const thread = startThread("worker/block-files/sidecar-reader", { name: "sidecars" });
      // Do not keep the process alive for this thread, which a hung disk could block forever.
      thread.unref();
      const failed = new AbortController();
      thread.on("error", (error) => failed.abort(error));
      const read = (request: FilesRequest) => {
        thread.postMessage(request);
        return once(thread, "message", failed) as Promise<[(ReadFiles | undefined)[]]>;
      };
      try {
        for (let page = next(); page.length > 0 && !this.#stopped; page = next()) {
          const withTwo = new Set(page.filter((key) => left.get(key) === true));
          const request = { path: directory.blockFilesPath, keys: page, withTwo };
          const [files] = await directory.call(() => read(request));
          unread.push(...page.slice(files.length));
          await ownLoopIteration();
          this.#takeRead(home, page, files);
        }
      } finally {
        void thread.terminate();
      }
    };
    const warn = (err: unknown) => {
      if (!isHang(err))
        this.#options.logger.warn({ err }, "bulk scan failed; scanning block files individually");
    };
    await Promise.all(Array.from({ length: threadsEach }, () => work().catch(warn)));
  }

  #takeRead(
    home: Searched,
    keys: readonly string[],
    files: readonly (ReadFiles | undefined)[],
  ): void {
    const { blockSizeBytes, found } = this.#options;
    const nowMs = Date.now();
    for (const [i, read] of files.entries()) {
      const key = keys[i]!;
      // Skip a block file that is no longer in `left`. A request has already recovered it, and may
      // have modified it since the thread read its metadata.
      const known = read && home.left.has(key) ? asDescribed(home, key, read) : undefined;
      if (known === undefined || isOfOtherSize(known.blockFile, blockSizeBytes)) continue;
      home.left.delete(key);
      found(known.blockFile, nowMs - known.writtenMs);
    }
  }

  /** Recovers and registers one block file. @throws WeirError `Unavailable` if a disk hangs */
  async #takeOver(key: string, locations: readonly Location[]): Promise<void> {
    const { blockSizeBytes, logger, found } = this.#options;
    let chosen: Found | undefined;
    const consider = async (copy: Found): Promise<void> => {
      const other = chosen;
      chosen = other ? await retryOnExhaustion(() => resolveDuplicate(copy, other, logger)) : copy;
    };
    for (const { home, isUnsynced } of locations) {
      const { directory, tier } = home;
      try {
        const named = { directory, tier, key, isSynced: !isUnsynced, logger };
        const copy = await retryOnExhaustion(() => load(named));
        if (copy === undefined || isOfOtherSize(copy.blockFile, blockSizeBytes)) {
          await tolerateDiskError(directory, removeCopy(directory, key));
        } else await consider(copy);
      } catch (err) {
        if (isHang(err)) throw err;
        logger.error({ err, key }, "failed to recover a block file");
        // If quarantine fails, leave the files in place: they may be the only replica.
        await quarantine(directory, key).catch(() => undefined);
      }
    }
    for (const blockFile of this.#packed.get(key) ?? []) {
      const verify = () => verifyRecord(blockFile, logger);
      // An earlier recovery attempt may have been interrupted by a hung disk while deleting this
      // block file from its pack file. If so, finish the deletion.
      const isRemoved = !blockFile.record!.pack.has(blockFile.record!);
      try {
        if (isRemoved || isOfOtherSize(blockFile, blockSizeBytes)) await discard(blockFile);
        else if (!isSuspect(blockFile) || (await retryOnExhaustion(verify))) {
          await consider({ blockFile, writtenMs: Math.min(Date.now(), createdMs(blockFile)) });
        }
      } catch (err) {
        if (isHang(err)) throw err;
        logger.error({ err, key }, "failed to recover a block file");
      }
    }
    this.#packed.delete(key);
    if (chosen !== undefined) found(chosen.blockFile, Date.now() - chosen.writtenMs);
  }
}

/**
 * Estimates when a block file inside a pack file was written. It has no mtime of its own, but its
 * revision number is initialized to its creation time in microseconds.
 */
function createdMs({ revision }: BlockFile): number {
  return revision / 1000;
}

/** Whether a replica was loaded from the UFS with another block size, and can be discarded. */
function isOfOtherSize({ id, loaded, blockSizeBytes }: BlockFile, now: number): boolean {
  return loaded && blockSizeBytes !== (id.stripe === undefined ? now : pageBytes);
}

async function* namesIn(directory: TierDirectory): AsyncIterable<readonly string[]> {
  const options = { bufferSize: namesAtOnce };
  const names = await directory.call(() => opendir(directory.blockFilesPath, options));
  try {
    for (;;) {
      const page = await directory.call(() => pageOf(names));
      if (page.length === 0) return;
      yield page;
    }
  } finally {
    void names.close().catch(() => undefined);
  }
}

/**
 * Reads the next batch of directory entries. Batching needs only one disk timeout timer for all of
 * them.
 */
async function pageOf(names: Dir): Promise<readonly string[]> {
  const page: string[] = [];
  while (page.length < namesAtOnce) {
    const entry = await names.read();
    if (entry === null) break;
    page.push(entry.name);
  }
  return page;
}

/** Retries `look` while it fails from resource exhaustion, such as EMFILE. */
function retryOnExhaustion<T>(look: () => Promise<T>): Promise<T> {
  return withRetries(policies.busy, { retryIf: isResourceExhaustion }, look);
}
