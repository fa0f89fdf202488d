/**
 * Has workers move what is left in block files that are mostly overwritten, so that these can go. Lives as long as one leader term.
 *
 * Invariants
 * 1. One block file is being made at a time, and files take turns.
 * 2. A file stays on the list while it has a sparse block file that cannot be emptied now: one that is still written to, which is
 *    waited for, or one whose holders are away, which is tried again, later each time.
 */
import type { Clock } from "../../lib/clock.ts";
import { toWeirError, WeirError } from "../../lib/errors.ts";
import type { InodeId, WriteId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import { type CommandResult, unwrap } from "../../rpc/protocol/command-result.ts";
import type { Command } from "../../rpc/protocol/commands.ts";
import type { Extent, FileLayout } from "../../rpc/protocol/namespace.ts";
import { isInodeUnused } from "../state/content/block-files.ts";
import { isWorthALook } from "../state/content/block-file-gc.ts";
import { sparseKey } from "../state/core/keys.ts";
import type { BlockFile, Inode } from "../state/core/model.ts";
import { clusterOf, inodeOf } from "../state/core/queries.ts";
import { type BlockFileRewriter, makeBlockFile } from "./rewriter.ts";
import { repeatWhileLeading } from "../runtime/leader-loop.ts";
import { inodesNeedingGc } from "../reads/listings.ts";
import { extentsToMove, sparseBlockFiles } from "./sparse-block-files.ts";

const everyMs = 1000;
/** Files that are looked at in one step, and block files that are made for one of them in a row. */
const filesPerStep = 100;
const blockFilesPerTurn = 20;
/** Through the extents of the same block files: writes split some while they are copied, and fewer each time. */
const maxRounds = 8;
/** How long a persist is waited for: its store may be away. */
const persistMs = 600_000;
const firstPauseMs = 1000;
const longestPauseMs = 60_000;

export interface BlockFileCollectorOptions extends BlockFileRewriter {
  readonly propose: (commands: readonly Command[], signal: AbortSignal) => Promise<CommandResult[]>;
  /** Of a file that would consist of these extents, one behind the other. */
  readonly packedLayoutOf: (inode: InodeId, extents: readonly Extent[]) => FileLayout;
  readonly clock: Clock;
  readonly logger: Logger;
}

/** What is known of a file that is to be evacuated. */
interface Progress {
  /** The way through its extents that is in flight: a step is a block file. */
  pass?: AsyncGenerator<void, void> | undefined;
  /** A sparse block file that is still written to, and what the file had lost when that was found. */
  written?: { readonly writeId: WriteId; readonly deadBytes: number };
  /** The version that is on its way to the store, and until when it is waited for. */
  persisting?: { readonly version: number; readonly untilMs: number } | undefined;
  failures: number;
  notBeforeMs: number;
}

export class BlockFileCollector {
  readonly #options: BlockFileCollectorOptions;
  readonly #progress = new Map<InodeId, Progress>();
  #after: InodeId | undefined;

  constructor(options: BlockFileCollectorOptions) {
    this.#options = options;
    void repeatWhileLeading(options, {
      operation: "Cannot look for block files to evacuate",
      pauseMs: everyMs,
      step: () => this.#step(),
    });
  }

  async #step(): Promise<void> {
    const { reader } = this.#options;
    for (const inode of this.#progress.keys()) {
      if (reader.get(sparseKey(inode)) === undefined) this.#progress.delete(inode);
    }
    const inodes = await inodesNeedingGc(reader, { after: this.#after, limit: filesPerStep });
    this.#after = inodes.length < filesPerStep ? undefined : inodes.at(-1);
    for (const inode of inodes) await this.#turn(inode, this.#progressOf(inode));
  }

  #progressOf(inode: InodeId): Progress {
    if (!this.#progress.has(inode)) this.#progress.set(inode, { failures: 0, notBeforeMs: 0 });
    return this.#progress.get(inode)!;
  }

  async #turn(inode: InodeId, progress: Progress): Promise<void> {
    const { reader, clock, leaderTerm, logger } = this.#options;
    const node = inodeOf(reader, inode);
    if (node === undefined || clock.monotonicMs() < progress.notBeforeMs) return;
    if (progress.pass === undefined && this.#isToWait(node, progress)) return;
    const pass = (progress.pass ??= this.#pass(node, progress));
    try {
      for (let made = 0; made < blockFilesPerTurn; made++) {
        if ((await pass.next()).done !== true) continue;
        progress.pass = undefined;
        progress.failures = 0;
        return;
      }
    } catch (thrown) {
      if (leaderTerm.signal.aborted) throw thrown;
      const { message } = toWeirError(thrown, operation(inode));
      logger.info({ inode, error: message }, "the evacuation of block files is put off");
      const pauseMs = Math.min(firstPauseMs * 2 ** progress.failures++, longestPauseMs);
      progress.pass = undefined;
      progress.notBeforeMs = clock.monotonicMs() + pauseMs;
    }
  }

  /** Whether a look at the file now would be in vain. */
  #isToWait(inode: Inode, progress: Progress): boolean {
    const { reader, clock } = this.#options;
    const nowMs = clock.monotonicMs();
    if (inode.lease === undefined && inode.persistOp !== undefined) {
      // Unless it is written again, its extents go by themselves.
      progress.persisting ??= { version: inode.version, untilMs: nowMs + persistMs };
      const { version, untilMs } = progress.persisting;
      if (version === inode.version && nowMs < untilMs) return true;
    }
    const { written } = progress;
    if (written === undefined || written.writeId !== inode.lease?.writeId) return false;
    const lostSince = (inode.blockFileGc?.deadBytes ?? 0) - written.deadBytes;
    return !isWorthALook(clusterOf(reader)!, lostSince, inode.extentCount);
  }

  async *#pass(node: Inode, progress: Progress): AsyncGenerator<void, void> {
    const { reader } = this.#options;
    const { id: inode } = node;
    const deadBytes = node.blockFileGc?.deadBytes ?? 0;
    const sparse = isInodeUnused(node) ? [] : await sparseBlockFiles(reader, inode);
    // Most of what is left in it would be overwritten before it can go.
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
      const is = `holders of ${closed.length - movable.length} block files are away`;
      throw new WeirError("Unavailable", `${operation(inode)}: ${is}`);
    }
    progress.persisting = undefined;
    if (closed.length < sparse.length) progress.written = { writeId: writeId!, deadBytes };
    else await this.#propose({ kind: "endBlockFileGc", inode, deadBytes });
  }

  /** Whether a holder answers, and as many workers as keep it. */
  #canCopy({ holders }: BlockFile): boolean {
    const workers = this.#options.workers();
    return workers.length >= holders.length && workers.some((id) => holders.includes(id));
  }

  async #move(inode: InodeId, extents: readonly Extent[]): Promise<void> {
    const { packedLayoutOf, leaderTerm, logger } = this.#options;
    const writeId = (await this.#propose({ kind: "startBlockFileGc", inode })).writeId!;
    try {
      const layout = packedLayoutOf(inode, extents);
      const wanted = { writeId, layout, from: 0, to: layout.status.size };
      const holders = await makeBlockFile(this.#options, wanted, operation(inode));
      const { id } = await this.#propose({ kind: "moveExtents", inode, writeId, holders, extents });
      logger.debug({ inode, copied: extents.length, moved: id }, "extents were moved");
    } catch (error) {
      const end = { kind: "endBlockFileGc", inode, deadBytes: 0 } as const;
      if (!leaderTerm.signal.aborted) await this.#propose(end);
      throw error;
    }
  }

  async #propose(command: Extract<Command, { inode: InodeId }>) {
    const [result] = await this.#options.propose([command], this.#options.leaderTerm.signal);
    return unwrap(result!, operation(command.inode));
  }
}

function operation(inode: InodeId): string {
  return `Cannot evacuate block files of inode ${inode}`;
}
