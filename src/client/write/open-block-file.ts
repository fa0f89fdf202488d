/**
 * A block file that an upload is appending to, and what its commits and syncs have made of it.
 *
 * Invariant: data on workers is discarded only if its commit is certain never to be applied.
 */
import { NeverReached } from "../../blocks/nats-connection/pool.ts";
import type { BlockFileId, BlockFileWriter } from "../../blocks/types.ts";
import { WeirError } from "../../lib/errors.ts";
import type { InodeId, WorkerId } from "../../lib/ids.ts";
import { recycle, retain } from "../../lib/memory/buffer-pool.ts";
import { isSilence } from "../../rpc/leader-discovery/outages.ts";
import type { OpeningOptions } from "./block-file-opener.ts";
import type { WriteTargets } from "./targets.ts";

export class OpenBlockFile {
  writer: BlockFileWriter;
  chain: readonly WorkerId[];
  /** Position in the write log of the block file's first byte. */
  readonly base: number;
  /** Whether a commit may reference this block file. If so, its flushed data must be kept. */
  named = false;
  /** Whether some of the block file's committed data may not be on disk yet. */
  unsynced = false;
  /** Set once it has a copy in the UFS. It may then no longer grow. */
  isSpilled = false;
  /**
   * Workers that have confirmed that the block file is on a disk tier. It stays there until it is
   * persisted.
   */
  onDisk: readonly WorkerId[] = [];
  /**
   * Whether the block file contains non-sequential writes, so that its offsets differ from the
   * file's.
   */
  isScattered = false;
  /** The batches in flight, oldest first. A later write or the flush reports their failure. */
  readonly #writes: Promise<void>[] = [];

  constructor(writer: BlockFileWriter, chain: readonly WorkerId[], base: number) {
    this.writer = writer;
    this.chain = chain;
    this.base = base;
  }

  /** Starts to write a batch, and waits until the writer can take another. */
  async write(chunks: readonly Uint8Array[], onWritten: () => void): Promise<void> {
    // A failed upload drops its log while threads may still be reading these buffers.
    const written = this.writer
      .write(...chunks.map(retain))
      .then(onWritten)
      .finally(() => chunks.forEach(recycle));
    written.catch(() => undefined);
    this.#writes.push(written);
    while (this.#writes.length >= (this.writer.maxWrites ?? 1)) await this.#writes.shift();
  }

  /** Waits for the batches in flight, and flushes them on all workers. */
  async flush(options: { readonly sync: boolean }): Promise<void> {
    while (this.#writes.length > 0) await this.#writes.shift();
    await this.writer.flush(options);
  }

  /**
   * Runs a commit. From then on the masters may reference the block file, so it is marked as not to
   * be discarded, unless the commit was definitely rejected.
   */
  async runCommit<T>(commit: (holders: readonly WorkerId[]) => Promise<T>): Promise<T> {
    const namedBefore = this.named;
    this.named = true;
    try {
      return await commit(this.writer.workers);
    } catch (error) {
      const refused = error instanceof WeirError && error.outcome === "notApplied";
      if (refused) this.named = namedBefore;
      throw error;
    }
  }

  /**
   * Abandons the block file without waiting. Flushed data stays if a commit may refer to it; the leader
   * deletes it later if none does.
   */
  discard(): void {
    const gone = this.named ? this.writer.abort() : this.writer.close({ keep: false });
    gone.catch(() => undefined);
  }
}

interface Opening extends Omit<OpeningOptions, "signal"> {
  /** The file that is being written. */
  readonly inode: InodeId;
  readonly chain: readonly WorkerId[];
  readonly blockFile: BlockFileId;
  readonly endMs: number;
}

/** Opens a writer by a deadline. After a failure, makes later writes avoid the workers at fault. */
export async function openWriter(
  targets: WriteTargets,
  { inode, chain, blockFile, endMs, ...options }: Opening,
): Promise<BlockFileWriter> {
  const { clock, blockFiles } = targets;
  const abort = new AbortController();
  const cancelTimer = clock.after(Math.max(1, endMs - clock.monotonicMs()), () =>
    abort.abort(deadlineExceeded(inode)),
  );
  try {
    return await blockFiles.openBlockFile(chain, blockFile, { ...options, signal: abort.signal });
  } catch (error) {
    // An aborted call reports only `Cancelled`, so check the signal to tell whether it timed out.
    const isLate = abort.signal.aborted;
    await targets.distrustUnresponsive(chain);
    // Avoid the chain's first worker even if it passed the RPC probe: it may be cut off from
    // NATS.
    if (isLate || isSilence(error) || error instanceof NeverReached)
      targets.avoid(chain.slice(0, 1));
    throw isLate ? deadlineExceeded(inode) : error;
  } finally {
    cancelTimer();
  }
}

function deadlineExceeded(inode: InodeId): WeirError {
  return new WeirError(
    "DeadlineExceeded",
    `Cannot write inode ${inode}: timed out waiting for workers to accept the data`,
  );
}
