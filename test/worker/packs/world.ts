/** A block store in a temporary directory, with the operations that the pack tests share. */
import { createHash } from "node:crypto";
import { readdirSync, statSync } from "node:fs";
import { join } from "node:path";
import { systemClock } from "../../../src/lib/clock.ts";
import { FailureLog } from "../../../src/lib/retry/failure-log.ts";
import type { TierConfig } from "../../../src/lib/config/worker-config.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { compactPacks } from "../../../src/worker/maintenance/compaction.ts";
import { indexBytes } from "../../../src/blocks/pack-slots.ts";
import type { BlockFile } from "../../../src/worker/block-files/block-file.ts";
import type { BlockStore } from "../../../src/worker/storage/block-store.ts";
import type { BlockFileWriters } from "../../../src/worker/storage/sink.ts";
import {
  blockFileOf,
  blockSizeBytes,
  collect,
  never,
  openStore,
  temporaryDirectory,
} from "../tools.ts";

/** The first `length` bytes of a file's content. */
export function contentOf(inode: number, length = 1000): Buffer {
  return createHash("shake128", { outputLength: length }).update(String(inode)).digest();
}

export function range(from: number, to: number): number[] {
  return Array.from({ length: to - from }, (_, i) => from + i);
}

export class World {
  blockStore!: BlockStore;
  writers!: BlockFileWriters;
  readonly root: string;
  readonly #tiers: readonly TierConfig[];
  #bootId = 1;

  private constructor(root: string, media: readonly TierConfig["medium"][], quotaBytes: number) {
    this.root = root;
    this.#tiers = media.map((medium) => ({
      medium,
      quotaBytes,
      directories: [join(root, medium)],
    }));
  }

  static async with(
    media: readonly TierConfig["medium"][],
    test: (world: World) => Promise<void>,
    quotaBytes = 64 * 1024 ** 2,
  ): Promise<void> {
    const root = await temporaryDirectory();
    const world = new World(root.path, media, quotaBytes);
    await world.#open();
    try {
      await test(world);
    } finally {
      await world.blockStore.close();
      await root.remove();
    }
  }

  async restart(kind: "process" | "machine", whileDown?: () => unknown): Promise<void> {
    await this.blockStore.close();
    await whileDown?.();
    if (kind === "machine") this.#bootId += 1;
    await this.#open();
  }

  get directory() {
    return this.blockStore.tiers[0]!.directories[0]!;
  }

  files(tier = 0): string[] {
    const { blockFilesPath } = this.blockStore.tiers[tier]!.directories[0]!;
    return readdirSync(blockFilesPath).map((name) => join(blockFilesPath, name));
  }

  /** Size of the data in a tier's packs, according to the file system. */
  packBytes(tier = 0): number {
    const packs = this.files(tier).filter((path) => path.includes("/pack-"));
    return packs.reduce((sum, path) => sum + statSync(path).size - indexBytes, 0);
  }

  has(inode: number): boolean {
    return this.blockStore.peek(blockFileOf(inode)) !== undefined;
  }

  get(inode: number): BlockFile {
    return this.blockStore.peek(blockFileOf(inode))!;
  }

  async put(inodes: readonly number[], length?: number): Promise<void> {
    await Promise.all(inodes.map((i) => this.writers.put(blockFileOf(i), contentOf(i, length))));
  }

  async append(inode: number, added: number): Promise<void> {
    const { id, prefixLength } = this.get(inode);
    const sink = await this.writers.open(id, { resumeAt: prefixLength });
    await sink.append(contentOf(inode, prefixLength + added).subarray(prefixLength));
    await sink.close({ keep: true });
  }

  read(inode: number, length = this.get(inode).prefixLength): Promise<Buffer> {
    return collect(this.blockStore.read(blockFileOf(inode), 0, { offset: 0, length }));
  }

  async drop(inodes: readonly number[]): Promise<void> {
    for (const inode of inodes) this.blockStore.drop(this.get(inode));
    await this.blockStore.settle();
  }

  async compact(): Promise<void> {
    const failures = new FailureLog("pack compaction", { logger: silentLogger });
    await compactPacks({ blockStore: this.blockStore, failures }, never);
    await this.blockStore.settle();
  }

  async #open(): Promise<void> {
    // With one disk call at a time, the files are consistent between calls.
    const limits = { callMs: 30_000, maxAtOnce: 1 };
    const opened = await openStore(this.#tiers, this.#bootId, blockSizeBytes, systemClock, limits);
    Object.assign(this, opened);
  }
}
