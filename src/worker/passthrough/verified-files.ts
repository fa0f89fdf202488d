/**
 * Verifies whole block files ahead of FUSE passthrough, so that open(2) need not read them.
 *
 * Invariant: a verification holds only while the file is unchanged, and only for the pages that are
 * still in memory, like those of a mount's own page cache. Pages that would come from a disk are
 * verified again, unless the operator trusts the disk (`worker.trustVerifiedMs`).
 */
import { stat } from "node:fs/promises";
import { totalmem } from "node:os";
import { Readable } from "node:stream";
import { finished } from "node:stream/promises";
import { stripeBytes, stripesIn } from "../../blocks/pages.ts";
import type { Clock } from "../../lib/clock.ts";
import { uncachedBytes } from "../../lib/os/cached-pages.ts";
import type { ReplicaChecks } from "../integrity/replica-checks.ts";
import type { BlockFile } from "../storage/block-file.ts";
import { readBlockFile } from "../storage/block-reader.ts";

/** Limit on the bytes that are verified again while an open(2) waits. */
const maxRereadBytes = 64 * 1024 * 1024;
/** The resolution at which missing pages are found. */
const pieceBytes = 512 * 1024;

type Place = Pick<BlockFile, "directory" | "path">;

interface Stamp extends Place {
  /** `st_ino` */
  readonly fileId: number;
  readonly size: number;
  readonly ctimeNs: bigint;
}

interface Verification extends Stamp {
  readonly atMs: number;
  /** Shared by concurrent opens, which could otherwise find pages that are read but not verified. */
  confirming?: Promise<boolean> | undefined;
}

interface Options {
  readonly checks: Pick<ReplicaChecks, "check">;
  readonly clock: Clock;
  readonly trustMs: number;
}

export class VerifiedFiles {
  readonly #options: Options;
  readonly #verifications = new WeakMap<BlockFile, Verification>();

  constructor(options: Options) {
    this.#options = options;
  }

  /** The size above which a file is unlikely to stay verified. */
  get maxBytes(): number {
    return this.#options.trustMs > 0 ? Infinity : totalmem() / 2;
  }

  /**
   * Verifies a block file of `size` bytes, unless it is incomplete or the result would not last.
   * @throws the reason of `signal`; disk errors
   */
  async verify(blockFile: BlockFile, size: number, signal: AbortSignal): Promise<void> {
    const { checks, clock, trustMs } = this.#options;
    const isComplete = () => !blockFile.dropped && blockFile.soundLength === size;
    if (!isComplete() || (await this.current(blockFile))?.path === blockFile.path) return;
    const stamp = await stampOf(blockFile);
    if (stamp.size !== size) return;
    if (trustMs === 0 && stamp.directory.persistent) {
      // The file has just been read or written. If it has already left memory, it will again.
      const file = await stamp.directory.openFile(stamp.path, "r");
      const missing = await uncachedBytes(file.fd, { from: 0, to: size }).finally(() =>
        file.close(),
      );
      if (missing > Math.max(size / 2, maxRereadBytes)) return;
    }
    const atMs = clock.monotonicMs();
    await checks.check(blockFile, async () => signal.throwIfAborted());
    // A move ends the check early.
    if (isComplete() && blockFile.path === stamp.path)
      this.#verifications.set(blockFile, { ...stamp, atMs });
  }

  /** Returns the data file whose verification still holds. A move may have left it behind. */
  async current(blockFile: BlockFile): Promise<Pick<Stamp, "path" | "fileId"> | undefined> {
    const known = this.#verifications.get(blockFile);
    if (known === undefined) return undefined;
    known.confirming ??= this.#holds(blockFile, known).catch(() => false);
    const holds = await known.confirming;
    known.confirming = undefined;
    if (holds) return known;
    if (this.#verifications.get(blockFile) === known) this.#verifications.delete(blockFile);
    return undefined;
  }

  async #holds(blockFile: BlockFile, known: Verification): Promise<boolean> {
    const { clock, trustMs } = this.#options;
    const { fileId, ctimeNs } = await stampOf(known);
    const isSame = fileId === known.fileId && ctimeNs === known.ctimeNs;
    if (!isSame || blockFile.soundLength !== known.size) return false;
    if (!known.directory.persistent || clock.monotonicMs() < known.atMs + trustMs) return true;
    return await verifyUncached(blockFile, known);
  }
}

async function stampOf({ directory, path }: Place): Promise<Stamp> {
  const { ino, size, ctimeNs } = await directory.call(() => stat(path, { bigint: true }));
  return { directory, path, fileId: Number(ino), size: Number(size), ctimeNs };
}

/**
 * Verifies the pages that have left memory. Returns false if there are too many.
 * @throws WeirError `Corrupt`
 */
async function verifyUncached({ blocks, blockSizeBytes }: BlockFile, stamp: Stamp) {
  const file = await stamp.directory.openFile(stamp.path, "r");
  const gaps: { from: number; to: number }[] = [];
  let leftBytes = maxRereadBytes;
  const findGaps = async (from: number, to: number): Promise<boolean> => {
    const missing = await uncachedBytes(file.fd, { from, to });
    if (missing === 0 || missing > leftBytes) return missing === 0;
    if (missing < to - from && to - from > pieceBytes) {
      const middle = from + pieceBytes * Math.ceil((to - from) / pieceBytes / 2);
      return (await findGaps(from, middle)) && findGaps(middle, to);
    }
    gaps.push(...stripesIn({ from, to }, blockSizeBytes));
    return (leftBytes -= to - from) >= 0;
  };
  // With a demand, the reader reuses its buffers.
  const demand = () => Promise.resolve(stripeBytes);
  try {
    // Find all gaps first, because the kernel's read-ahead could fill later ones.
    if (!(await findGaps(0, stamp.size))) return false;
    for (const { from, to } of gaps) {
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
