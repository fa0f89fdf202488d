/**
 * Verifies whole block files ahead of FUSE passthrough, so that open(2) need not read them.
 *
 * Invariant: a verification holds only while the file is unchanged, and only for the pages that have
 * stayed in memory ever since, like those of a mount's own page cache. The others are verified again.
 */
import { stat } from "node:fs/promises";
import { machineMemoryBytes } from "../../lib/memory/limit.ts";
import { Readable } from "node:stream";
import { finished } from "node:stream/promises";
import { LRUCache } from "lru-cache";
import { stripeBytes, stripesIn } from "../../blocks/pages.ts";
import type { Clock } from "../../lib/clock.ts";
import { PageWatch, type Span } from "../../lib/os/page-watch.ts";
import type { ReplicaChecks } from "../integrity/replica-checks.ts";
import type { BlockFile } from "../storage/block-file.ts";
import { readBlockFile } from "../storage/block-reader.ts";

/** Limit on the bytes that are verified again while an open(2) waits. */
const maxRereadBytes = 64 * 1024 * 1024;
/** Looking for missing pages takes time too. Clients trust their own verification for as long. */
const confirmedMs = 10_000;
/** A quarter of the kernel's default limit on mappings. */
const maxWatches = 16_384;

type Place = Pick<BlockFile, "directory" | "path">;

interface Stamp extends Place {
  /** `st_ino` */
  readonly fileId: number;
  readonly size: number;
  readonly ctimeNs: bigint;
}

interface Verification extends Stamp {
  readonly watch: PageWatch | undefined;
  trustedUntilMs: number;
  /** Shared by concurrent opens, which could otherwise find pages that are read but not verified. */
  confirming?: Promise<boolean> | undefined;
}

interface Options {
  readonly checks: Pick<ReplicaChecks, "check">;
  readonly clock: Clock;
}

export class VerifiedFiles {
  readonly #options: Options;
  readonly #verifications = new WeakMap<BlockFile, Verification>();
  /** The page cache that this process fills counts toward its container's limit. */
  readonly #memoryBytes = machineMemoryBytes();
  /** By path. Their total size is limited, because page tables outlast evicted pages. */
  readonly #watches = new LRUCache<string, PageWatch>({
    max: maxWatches,
    maxSize: this.#memoryBytes,
    dispose: (watch) => watch.close(),
  });

  constructor(options: Options) {
    this.#options = options;
  }

  /** The size above which a file is unlikely to stay verified. */
  get maxBytes(): number {
    return this.#memoryBytes / 2;
  }

  /**
   * Verifies a block file of `size` bytes, unless it is incomplete or the result would not last.
   * @throws the reason of `signal`; disk errors
   */
  async verify(blockFile: BlockFile, size: number, signal: AbortSignal): Promise<void> {
    const { checks, clock } = this.#options;
    const isComplete = () => !blockFile.dropped && blockFile.soundLength === size;
    if (!isComplete() || (await this.current(blockFile))?.path === blockFile.path) return;
    const stamp = await stampOf(blockFile);
    if (stamp.size !== size || (stamp.directory.persistent && size > this.maxBytes)) return;
    const trustedUntilMs = clock.monotonicMs() + confirmedMs;
    const watch = stamp.directory.persistent ? await watchOf(stamp) : undefined;
    let isVerified = false;
    try {
      // Watch first: a page could otherwise be replaced between its check and its mapping.
      for (let from = 0; watch !== undefined && from < size; from += stripeBytes) {
        signal.throwIfAborted();
        const span = { from, to: Math.min(size, from + stripeBytes) };
        await stamp.directory.call(() => watch.add(span));
      }
      await checks.check(blockFile, async () => signal.throwIfAborted());
      // A move ends the check early.
      isVerified = isComplete() && blockFile.path === stamp.path;
    } finally {
      if (!isVerified) watch?.close();
    }
    if (!isVerified) return;
    this.#watches.set(stamp.path, watch, { size });
    this.#verifications.set(blockFile, { ...stamp, watch, trustedUntilMs });
  }

  /** Call when a data file is deleted, so that its space is freed. */
  forget(path: string): void {
    this.#watches.delete(path);
  }

  close(): void {
    this.#watches.clear();
  }

  /** Returns the data file whose verification still holds. A move may have left it behind. */
  async current(blockFile: BlockFile): Promise<Pick<Stamp, "path" | "fileId"> | undefined> {
    const known = this.#verifications.get(blockFile);
    if (known === undefined) return undefined;
    known.confirming ??= this.#holds(blockFile, known).catch(() => false);
    const holds = await known.confirming;
    known.confirming = undefined;
    if (holds) return known;
    if (this.#watches.peek(known.path) === known.watch) this.forget(known.path);
    if (this.#verifications.get(blockFile) === known) this.#verifications.delete(blockFile);
    return undefined;
  }

  async #holds(blockFile: BlockFile, known: Verification): Promise<boolean> {
    const { fileId, ctimeNs } = await stampOf(known);
    const isSame = fileId === known.fileId && ctimeNs === known.ctimeNs;
    if (!isSame || blockFile.soundLength !== known.size) return false;
    const nowMs = this.#options.clock.monotonicMs();
    if (!known.directory.persistent || nowMs < known.trustedUntilMs) return true;
    // Mark the watch as recently used.
    this.#watches.get(known.path);
    const gaps = (await known.watch?.missing()) ?? [{ from: 0, to: known.size }];
    if (gaps.length > 0 && !(await verifyGaps(blockFile, known, gaps))) return false;
    known.trustedUntilMs = nowMs + confirmedMs;
    return true;
  }
}

async function stampOf({ directory, path }: Place): Promise<Stamp> {
  const { ino, size, ctimeNs } = await directory.call(() => stat(path, { bigint: true }));
  return { directory, path, fileId: Number(ino), size: Number(size), ctimeNs };
}

async function watchOf({ directory, path, size }: Stamp): Promise<PageWatch | undefined> {
  const file = await directory.openFile(path, "r");
  return await PageWatch.open(file.fd, size).finally(() => file.close());
}

/**
 * Verifies the pages that have left memory. Returns false if there are too many.
 * @throws WeirError `Corrupt`
 */
async function verifyGaps(
  { blocks, blockSizeBytes }: BlockFile,
  { directory, path, watch }: Verification,
  gaps: readonly Span[],
) {
  if (gaps.reduce((sum, { from, to }) => sum + to - from, 0) > maxRereadBytes) return false;
  for (const gap of gaps) await directory.call(async () => watch?.add(gap));
  const file = await directory.openFile(path, "r");
  // With a demand, the reader reuses its buffers.
  const demand = () => Promise.resolve(stripeBytes);
  try {
    for (const { from, to } of gaps.flatMap((gap) => [...stripesIn(gap, blockSizeBytes)])) {
      const range = { offset: from % blockSizeBytes, length: to - from };
      const block = blocks.get(Math.floor(from / blockSizeBytes));
      if (block === undefined) return false;
      const chunks = readBlockFile(
        { file, inMemory: false },
        from - range.offset,
        block,
        range,
        demand,
      );
      await finished(Readable.from(chunks).resume());
    }
    return true;
  } finally {
    await file.close();
  }
}
