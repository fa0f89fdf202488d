/**
 * What the tiers hold when the worker starts: whole block files are taken over, leftovers are cleaned.
 *
 * Only names are read before the worker serves. What belongs to them is looked at behind that, and at once where somebody asks for
 * it. Where a directory has very many block files a thread reads their files, and those that are as they are described are taken over
 * at once, by the hundred; the others are looked at one by one. What lies on a disk that hangs meanwhile is neither there nor gone
 * until that answers.
 */
import type { Dir } from "node:fs";
import { opendir } from "node:fs/promises";
import { join } from "node:path";
import { sleep } from "../../lib/clock.ts";
import type { Logger } from "../../lib/logger.ts";
import { ownTurn } from "../../lib/turns.ts";
import type { BlockFile } from "./block-file.ts";
import { putAside, removeCopy, removeFile } from "./data-files.ts";
import { isDiskError, isHang, isLack } from "../integrity/disk-errors.ts";
import { asDescribed, type Found, type Home, load, oneOf, trying } from "./recovered-block-file.ts";
import { filesOf, type ReadFiles } from "./sidecar-files.ts";
import { SidecarThread } from "./sidecar-thread.ts";
import type { TierDirectory } from "../tiers/directory.ts";
import type { Tier } from "../tiers/tiers.ts";

const parallel = 16;
const lackPauseMs = 100;
/** Names that are read at once. */
const namesAtOnce = 1024;
/** Block files whose files a thread reads at once: what they come to is taken over in one turn. */
const filesAtOnce = 500;
/** Threads of a directory: a disk gives more to two that wait for it, and one reads on while what the other read is taken over. */
const threadsEach = 2;
/** With fewer left a thread takes longer to start than they do. */
const veryMany = 1000;
/** Names of the files of a block file; what goes by another one was being made. */
const fileName = /^(\d+\.\d+)(?:\.meta|(\.unsynced))?$/;

export interface BlockFileScanOptions {
  readonly tiers: readonly Tier[];
  readonly blockSizeBytes: number;
  readonly logger: Logger;
  /** Takes over a block file, each once. `ageMs`: since its data was last written. */
  readonly found: (blockFile: BlockFile, ageMs: number) => void;
}

interface Searched extends Home {
  /**
   * Block files with files here that were not looked at, and whether one of these is a sidecar that was not synced. A block file may be
   * in more than one place, as a move leaves it that is cut short.
   */
  readonly left: Map<string, boolean>;
}

/** What was left of a block file in a directory. */
interface Place {
  readonly home: Searched;
  readonly isUnsynced: boolean;
}

export class BlockFileScan {
  readonly #options: BlockFileScanOptions;
  readonly #homes: readonly Searched[];
  readonly #inFlight = new Map<string, Promise<void>>();
  /** Disks that hang and have what is left. */
  readonly #awaited = new Set<TierDirectory>();
  #isListed = true;
  #stopped = false;

  private constructor(options: BlockFileScanOptions) {
    this.#options = options;
    this.#homes = options.tiers.flatMap((tier) =>
      tier.directories.map((directory) => ({ tier, directory, left: new Map<string, boolean>() })),
    );
  }

  /** Reads the names; nothing may be put into the directories before that is done. */
  static async begin(options: BlockFileScanOptions): Promise<BlockFileScan> {
    const scan = new BlockFileScan(options);
    for (const home of scan.#homes) await scan.#list(home);
    return scan;
  }

  /** Whether all is known that the directories held. */
  get isWhole(): boolean {
    const isLeft = this.#homes.some(({ left }) => left.size > 0);
    return this.#isListed && !isLeft && this.#inFlight.size === 0;
  }

  /** Looks at all that is left, but on disks that hang: that follows when they answer. False when it was stopped before. */
  async run(): Promise<boolean> {
    await Promise.all(this.#homes.map((home) => this.#takeMany(home)));
    const hanging = this.#homes.filter(({ directory, left }) => directory.hangs && left.size > 0);
    for (const { directory } of hanging) this.#await(directory);
    // What cannot be looked at is left at the end.
    const open = this.#homes.filter(({ directory }) => !directory.hangs);
    const keys = open.flatMap(({ left }) => [...left.keys()]).values();
    const work = async (): Promise<void> => {
      for (const key of keys) {
        if (this.#stopped) return;
        await this.look(key).catch(() => undefined);
      }
    };
    await Promise.all(Array.from({ length: parallel }, work));
    await Promise.allSettled(this.#inFlight.values());
    return !this.#stopped;
  }

  stop(): void {
    this.#stopped = true;
  }

  /**
   * Resolves when it is known what there is of a block file.
   * @throws WeirError `Unavailable` when its disk hangs
   */
  async look(key: string): Promise<void> {
    const homes = this.#homes.filter(({ left }) => left.has(key));
    if (homes.length === 0) return await this.#inFlight.get(key);
    const places = homes.map((home) => ({ home, isUnsynced: home.left.get(key)! }));
    for (const { left } of homes) left.delete(key);
    const looking = this.#takeOver(key, places)
      .catch((error: unknown) => {
        for (const { home, isUnsynced } of places) home.left.set(key, isUnsynced);
        this.#await((homes.find(({ directory }) => directory.hangs) ?? homes[0]!).directory);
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
    directory.whenAnswering(() => {
      this.#awaited.delete(directory);
      void this.run();
    });
  }

  async #list({ directory, left }: Searched): Promise<void> {
    const { blockFilesPath } = directory;
    try {
      for await (const names of namesIn(directory)) {
        for (const name of names) {
          const [, key, unsynced] = fileName.exec(name) ?? [];
          if (key === undefined) {
            await trying(directory, removeFile(directory, join(blockFilesPath, name)));
          } else if (unsynced !== undefined) left.set(key, true);
          else if (!left.has(key)) left.set(key, false);
        }
      }
    } catch (error) {
      // None of a disk that does not give them.
      if (directory.failure === undefined && !isDiskError(error)) throw error;
      directory.noteError(error, "write");
      if (!directory.hangs) return;
      this.#isListed = false;
      directory.giveUp();
    }
  }

  /** Has threads read the files of a directory, if there are very many, and takes over what is as it is described. */
  async #takeMany(home: Searched): Promise<void> {
    const { directory, left } = home;
    if (left.size < veryMany) return;
    const keys = left.keys();
    const unread: string[] = [];
    const next = (): readonly string[] => {
      const page = unread.splice(0, filesAtOnce);
      while (page.length < filesAtOnce) {
        const { value: key, done } = keys.next();
        if (done === true) break;
        if (!this.#homes.some((other) => other !== home && other.left.has(key))) page.push(key);
      }
      return page;
    };
    const work = async (): Promise<void> => {
      let thread: SidecarThread | undefined;
      try {
        const reader = (thread = new SidecarThread());
        for (let page = next(); page.length > 0 && !this.#stopped; page = next()) {
          const withTwo = new Set(page.filter((key) => left.get(key) === true));
          const request = { path: directory.blockFilesPath, keys: page, withTwo };
          const files = filesOf(await directory.call(() => reader.read(request)));
          unread.push(...page.slice(files.length));
          await ownTurn();
          this.#takeRead(home, page, files);
        }
      } catch (err) {
        if (!isHang(err))
          this.#options.logger.warn({ err }, "block files are looked at one by one");
      } finally {
        thread?.close();
      }
    };
    await Promise.all(Array.from({ length: threadsEach }, work));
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
      // Somebody may have asked for it meanwhile, and changed it.
      const known = read && home.left.has(key) ? asDescribed(home, key, read) : undefined;
      if (known === undefined || isOfOtherSize(known.blockFile, blockSizeBytes)) continue;
      home.left.delete(key);
      found(known.blockFile, nowMs - known.writtenMs);
    }
  }

  /** @throws WeirError `Unavailable` when a disk hangs: then nothing is taken over */
  async #takeOver(key: string, places: readonly Place[]): Promise<void> {
    const { blockSizeBytes, logger, found } = this.#options;
    let chosen: Found | undefined;
    for (const { home, isUnsynced } of places) {
      const { directory, tier } = home;
      try {
        const named = { directory, tier, key, isSynced: !isUnsynced, logger };
        const copy = await withoutLack(() => load(named));
        if (copy === undefined || isOfOtherSize(copy.blockFile, blockSizeBytes)) {
          await trying(directory, removeCopy(directory, key));
        } else {
          const other = chosen;
          chosen = other === undefined ? copy : await withoutLack(() => oneOf(copy, other, logger));
        }
      } catch (err) {
        if (isHang(err)) throw err;
        logger.error({ err, key }, "a block file cannot be taken over");
        // What cannot be moved stays: it may be all that there is of it.
        await putAside(directory, key).catch(() => undefined);
      }
    }
    if (chosen !== undefined) found(chosen.blockFile, Date.now() - chosen.writtenMs);
  }
}

/** Whether it is of no use, since the blocks of the cluster have another size now. The store has its bytes. */
function isOfOtherSize({ loaded, blockSizeBytes }: BlockFile, now: number): boolean {
  return loaded && blockSizeBytes !== now;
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

/** The next names: one call for all, as there may be millions. */
async function pageOf(names: Dir): Promise<readonly string[]> {
  const page: string[] = [];
  while (page.length < namesAtOnce) {
    const entry = await names.read();
    if (entry === null) break;
    page.push(entry.name);
  }
  return page;
}

/** Tries again until the process has what it lacks. */
async function withoutLack<T>(look: () => Promise<T>): Promise<T> {
  for (;;) {
    try {
      return await look();
    } catch (error) {
      if (!isLack(error)) throw error;
      await sleep(lackPauseMs);
    }
  }
}
