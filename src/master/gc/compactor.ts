/**
 * Schedules workers to merge a file's small extents, range by range. Runs for one leader term.
 *
 * Invariants
 * 1. One range is in flight at a time. Any other compaction that the replicated state shows as
 *    running belongs to an earlier attempt and is cancelled.
 * 2. Failed compactions are retried with backoff. A range that was modified concurrently is retried
 *    after the ranges that follow it.
 */
import { WeirError } from "../../lib/errors.ts";
import { FailureLog } from "../../lib/retry/failure-log.ts";
import type { InodeId, WriteId } from "../../lib/ids.ts";
import type { FileLayout } from "../../rpc/protocol/types/layouts.ts";
import { replaceLimit } from "../state/extents/extent-rows.ts";
import type { Inode } from "../state/core/model.ts";
import { clusterOf, inodeOf, isOpen } from "../state/core/queries.ts";
import { nextRange, type Range } from "./compaction-range.ts";
import {
  type BlockFileRewriter,
  rewriteToBlockFile,
  backOff,
  type Retry,
  rewriteQueued,
} from "./rewriter.ts";
import { inodesToCompact } from "../reads/listings.ts";
import { execute } from "../runtime/leader-loop.ts";
import { uploadOpOf } from "../state/core/file-states.ts";

/** Number of ranges to compact in one file before moving on to the next file. */
const rangesPerTurn = 20;
/**
 * Lower bound for the number of extents compacted at once, which is halved after conflicts with
 * concurrent writes.
 */
const minExtents = 50;
/**
 * How long to postpone compacting a file that is being written. The write-back that follows the
 * write would make compaction unnecessary.
 */
const writeEndMs = 30_000;

export interface CompactorOptions extends BlockFileRewriter {
  readonly layoutOf: (inode: InodeId, offset: number, length: number) => Promise<FileLayout>;
}

/** Compaction state of one file. */
interface Progress extends Retry {
  readonly sinceMs: number;
  /** Ranges before this offset have been compacted or skipped. */
  doneTo: number;
  /** True if a range before `doneTo` was modified during compaction and needs another pass. */
  isRestLeft: boolean;
  /** Maximum extents per range. Halved after a write conflict, as smaller ranges conflict less. */
  limit: number;
}

export class Compactor {
  readonly #options: CompactorOptions;
  readonly #failures: FailureLog;
  readonly #progress = new Map<InodeId, Progress>();

  constructor(options: CompactorOptions) {
    this.#options = options;
    this.#failures = new FailureLog("file compaction", options, {
      hint: "Run weir status to find workers that are down or full",
    });
    rewriteQueued(options, {
      operation: "Cannot look for files to compact",
      list: (page) => {
        // A file that is reaped leaves the queue without another turn.
        for (const inode of this.#progress.keys())
          if (inodeOf(options.reader, inode) === undefined) this.#progress.delete(inode);
        return inodesToCompact(options.reader, page);
      },
      rewrite: (inode) => this.#compactFile(inode, this.#progressOf(inode)),
    });
  }

  async #compactFile(inode: InodeId, progress: Progress): Promise<void> {
    const { clock, leaderTerm } = this.#options;
    if (clock.monotonicMs() < progress.notBeforeMs) return;
    try {
      for (let ranges = 0; ranges < rangesPerTurn; ranges++) {
        if (!(await this.#compactNextRange(inode, progress))) break;
      }
    } catch (thrown) {
      if (leaderTerm.signal.aborted) throw thrown;
      this.#failures.failed(thrown, { inode }, inode);
      backOff(this.#options, progress);
    }
  }

  #progressOf(inode: InodeId): Progress {
    const known = this.#progress.get(inode);
    if (known !== undefined) return known;
    const sinceMs = this.#options.clock.monotonicMs();
    const begun: Progress = {
      sinceMs,
      doneTo: 0,
      isRestLeft: false,
      limit: replaceLimit,
      failures: 0,
      notBeforeMs: 0,
    };
    this.#progress.set(inode, begun);
    return begun;
  }

  /** Compacts one range of a file. Returns true if the caller should continue with the next. */
  async #compactNextRange(inode: InodeId, progress: Progress): Promise<boolean> {
    const { reader } = this.#options;
    const node = inodeOf(reader, inode);
    const running = node?.compaction?.running;
    if (running !== undefined) await this.#end(inode, running.writeId);
    if (node === undefined || isOver(node)) {
      await this.#end(inode, undefined);
      return false;
    }
    if (this.#shouldWait(node, progress)) {
      backOff(this.#options, progress);
      return false;
    }
    const { blockSizeBytes } = clusterOf(reader)!;
    const { doneTo: from, limit } = progress;
    const range = await nextRange(reader, node, { from, limit, blockSizeBytes });
    if (range === undefined && progress.isRestLeft) {
      progress.doneTo = 0;
      progress.isRestLeft = false;
      progress.limit = Math.max(Math.floor(progress.limit / 2), minExtents);
      backOff(this.#options, progress);
      return false;
    }
    if (range === undefined) {
      // If the file changed during the scan, scan it again after a backoff.
      if (!(await this.#end(inode, undefined, node.version))) {
        progress.doneTo = 0;
        backOff(this.#options, progress);
      }
      return false;
    }
    const isDone = await this.#compact(inode, range);
    progress.doneTo = range.to;
    if (isDone) progress.failures = 0;
    else progress.isRestLeft = true;
    return true;
  }

  /**
   * Returns true if the file will soon be written to the UFS. The UFS object then replaces its
   * extents, so compacting them would be wasted work.
   */
  #shouldWait(inode: Inode, { sinceMs }: Progress): boolean {
    const { reader, clock } = this.#options;
    if (uploadOpOf(inode) !== undefined) return true;
    const isWritten = inode.lease !== undefined && isOpen(reader, inode.lease.session);
    const isPersistedThen = inode.writeType !== "MUST_CACHE";
    return isWritten && isPersistedThen && clock.monotonicMs() - sinceMs < writeEndMs;
  }

  /** Returns false if the range was modified concurrently. */
  async #compact(inode: InodeId, range: Range): Promise<boolean> {
    const { reader, layoutOf, leaderTerm, logger } = this.#options;
    const operation = `Cannot compact inode ${inode}`;
    const { from, to } = range;
    const start = { kind: "startCompaction", inode, from, to } as const;
    const { writeId } = await execute(this.#options, start, operation, leaderTerm.signal);
    try {
      const layout = await layoutOf(inode, from, to - from);
      const holders = await rewriteToBlockFile(
        this.#options,
        { writeId, from, to, layout },
        operation,
      );
      if (uploadOpOf(inodeOf(reader, inode)) !== undefined) {
        throw new WeirError("Unavailable", `${operation}: it is being persisted`);
      }
      const finish = { kind: "compactContent", inode, writeId, holders } as const;
      await execute(this.#options, finish, operation, leaderTerm.signal);
      this.#failures.succeeded(inode);
      logger.debug({ inode, from, to, extents: range.extentCount }, "extents compacted");
      return true;
    } catch (error) {
      if (inodeOf(reader, inode)?.compaction?.running?.writeId !== writeId) return false;
      if (!leaderTerm.signal.aborted) await this.#end(inode, writeId);
      throw error;
    }
  }

  /**
   * With `writeId`, cancels that compaction. Without it, removes the file from the compaction
   * queue, unless the file has changed since `version`. Returns whether the command succeeded.
   */
  async #end(inode: InodeId, writeId: WriteId | undefined, version?: number): Promise<boolean> {
    const command = { kind: "endCompaction", inode, writeId, version } as const;
    const [result] = await this.#options.propose([command], this.#options.leaderTerm.signal);
    const isEnded = result?.ok === true;
    if (writeId === undefined && isEnded) this.#progress.delete(inode);
    return isEnded;
  }
}

function isOver({ content, nlink }: Inode): boolean {
  return content.kind === "object" || nlink === 0;
}
