/**
 * Block file garbage collection. Workers copy the live extents out of sparse (mostly overwritten)
 * block files, which can then be deleted. Runs for one leader term.
 *
 * Invariants
 * 1. One new block file is written at a time, and files are served round-robin.
 * 2. A file stays queued while it has a sparse block file that cannot be emptied yet. Collection
 *    waits if the block file is still being written, and backs off if its holders are unavailable.
 */
import { WeirError } from "../../lib/errors.ts";
import { FailureLog } from "../../lib/retry/failure-log.ts";
import type { InodeId, WriteId } from "../../lib/ids.ts";
import type { Command } from "../../rpc/protocol/commands.ts";
import type { Extent, FileLayout } from "../../rpc/protocol/types/layouts.ts";
import { isInodeUnused } from "../state/extents/block-files.ts";
import { exceedsGcThreshold } from "../state/extents/block-file-gc.ts";
import { sparseKey } from "../state/core/keys.ts";
import type { BlockFile, Inode } from "../state/core/model.ts";
import { clusterOf, inodeOf } from "../state/core/queries.ts";
import {
  type BlockFileRewriter,
  rewriteToBlockFile,
  backOff,
  type Retry,
  rewriteQueued,
} from "./rewriter.ts";
import { inodesNeedingGc } from "../reads/listings.ts";
import { extentsToMove, sparseBlockFiles } from "./sparse-block-files.ts";
import { execute } from "../runtime/leader-loop.ts";
import { uploadOpOf } from "../state/core/file-states.ts";

/** Number of block files to write for one file before moving on to the next file. */
const blockFilesPerTurn = 20;
/**
 * Maximum attempts to empty the same block files. One may not be enough, because a concurrent write
 * can split an extent while it is being copied.
 */
const maxRounds = 8;
/**
 * Maximum time to postpone garbage collection for a pending write-back. The wait is limited because
 * the UFS may be down.
 */
const persistMs = 600_000;

export interface BlockFileCollectorOptions extends BlockFileRewriter {
  /** Returns the layout of a virtual file that concatenates these extents. */
  readonly packedLayoutOf: (inode: InodeId, extents: readonly Extent[]) => FileLayout;
}

/** Garbage collection state of one file. */
interface Progress extends Retry {
  /** The running pass over the file's extents. Each step writes one block file. */
  pass?: AsyncGenerator<void, void> | undefined;
  /**
   * Set if the last pass skipped a mostly overwritten block file because a client was still writing
   * to it. `deadBytes` is the amount of garbage in the file at that time. The file is not examined
   * again until that write ends or much more garbage has accumulated.
   */
  written?: { readonly writeId: WriteId; readonly deadBytes: number };
  /** The version being written back, and the deadline for waiting on it. */
  persisting?: { readonly version: number; readonly untilMs: number } | undefined;
}

export class BlockFileCollector {
  readonly #options: BlockFileCollectorOptions;
  readonly #failures: FailureLog;
  readonly #progress = new Map<InodeId, Progress>();

  constructor(options: BlockFileCollectorOptions) {
    this.#options = options;
    this.#failures = new FailureLog("block file garbage collection", options, {
      hint: "Run weir status to find workers that are down or full",
    });
    rewriteQueued(options, {
      operation: "Cannot scan for block files to garbage-collect",
      list: (page) => {
        for (const inode of this.#progress.keys()) {
          if (options.reader.get(sparseKey(inode)) === undefined) this.#progress.delete(inode);
        }
        return inodesNeedingGc(options.reader, page);
      },
      rewrite: (inode) => this.#collect(inode, this.#progressOf(inode)),
    });
  }

  #progressOf(inode: InodeId): Progress {
    if (!this.#progress.has(inode)) this.#progress.set(inode, { failures: 0, notBeforeMs: 0 });
    return this.#progress.get(inode)!;
  }

  async #collect(inode: InodeId, progress: Progress): Promise<void> {
    const { reader, clock, leaderTerm } = this.#options;
    const node = inodeOf(reader, inode);
    if (node === undefined || clock.monotonicMs() < progress.notBeforeMs) return;
    if (progress.pass === undefined && this.#shouldWait(node, progress)) return;
    const pass = (progress.pass ??= this.#pass(node, progress));
    try {
      for (let made = 0; made < blockFilesPerTurn; made++) {
        if ((await pass.next()).done !== true) continue;
        progress.pass = undefined;
        progress.failures = 0;
        this.#failures.succeeded(inode);
        return;
      }
    } catch (thrown) {
      if (leaderTerm.signal.aborted) throw thrown;
      this.#failures.failed(thrown, { inode }, inode);
      progress.pass = undefined;
      backOff(this.#options, progress);
    }
  }

  /** Returns true if examining the file now would be wasted work. */
  #shouldWait(inode: Inode, progress: Progress): boolean {
    const { reader, clock } = this.#options;
    const nowMs = clock.monotonicMs();
    if (inode.lease === undefined && uploadOpOf(inode) !== undefined) {
      // Wait for the pending write-back: once it completes, the file's block files are released and
      // there is nothing to collect. Stop waiting if the file is modified again.
      progress.persisting ??= { version: inode.version, untilMs: nowMs + persistMs };
      const { version, untilMs } = progress.persisting;
      if (version === inode.version && nowMs < untilMs) return true;
    }
    const { written } = progress;
    if (written === undefined || written.writeId !== inode.lease?.writeId) return false;
    const lostSince = (inode.blockFileGc?.deadBytes ?? 0) - written.deadBytes;
    return !exceedsGcThreshold(clusterOf(reader)!, lostSince, inode.extentCount);
  }

  async *#pass(node: Inode, progress: Progress): AsyncGenerator<void, void> {
    const { reader } = this.#options;
    const { id: inode } = node;
    const deadBytes = node.blockFileGc?.deadBytes ?? 0;
    const sparse = isInodeUnused(node) ? [] : await sparseBlockFiles(reader, inode);
    // Skip the block file being written: most of its live data is likely to be overwritten.
    const writeId = inodeOf(reader, inode)?.lease?.writeId;
    const closed = sparse.filter((each) => each.writeId !== writeId);
    const movable = closed.filter((each) => this.#canCopy(each)).map((each) => each.writeId);
    for (let round = 0, isLeft = true; isLeft && round < maxRounds; round++) {
      isLeft = false;
      for await (const extents of extentsToMove(reader, inode, new Set(movable))) {
        await this.#move(inode, extents);
        isLeft = true;
        yield;
      }
    }
    if (movable.length < closed.length) {
      const reason = `holders of ${closed.length - movable.length} block files are unavailable`;
      throw new WeirError("Unavailable", `${operation(inode)}: ${reason}`);
    }
    progress.persisting = undefined;
    if (closed.length < sparse.length) progress.written = { writeId: writeId!, deadBytes };
    else await this.#propose({ kind: "endBlockFileGc", inode, deadBytes });
  }

  /**
   * Returns whether a block file can be rewritten now: a worker that stores it must be up, and
   * there must be enough workers to give the new block file as many replicas.
   */
  #canCopy({ holders }: BlockFile): boolean {
    const workers = this.#options.workers();
    return workers.length >= holders.length && workers.some((id) => holders.includes(id));
  }

  async #move(inode: InodeId, extents: readonly Extent[]): Promise<void> {
    const { packedLayoutOf, leaderTerm, logger } = this.#options;
    const { writeId } = await this.#propose({ kind: "startBlockFileGc", inode });
    try {
      const layout = packedLayoutOf(inode, extents);
      const target = { writeId, layout, from: 0, to: layout.status.size };
      const holders = await rewriteToBlockFile(this.#options, target, operation(inode));
      const move = { kind: "moveExtents", inode, writeId, holders, extents } as const;
      const { count } = await this.#propose(move);
      logger.debug({ inode, copied: extents.length, moved: count }, "extents were moved");
    } catch (error) {
      const end = { kind: "endBlockFileGc", inode, deadBytes: 0 } as const;
      if (!leaderTerm.signal.aborted) await this.#propose(end);
      throw error;
    }
  }

  #propose<C extends Extract<Command, { inode: InodeId }>>(command: C) {
    const { signal } = this.#options.leaderTerm;
    return execute(this.#options, command, operation(command.inode), signal);
  }
}

function operation(inode: InodeId): string {
  return `Cannot garbage-collect block files of inode ${inode}`;
}
