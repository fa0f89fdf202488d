/**
 * Has workers put the many small extents of a file together, a range at a time. Lives as long as one leader term.
 *
 * Invariants
 * 1. One range is in flight at a time. What is in flight in the state and not here is of an earlier attempt: it is ended.
 * 2. What did not come to its end is tried again, later each time; where a range was written meanwhile, those behind it
 *    come first.
 */
import type { Clock } from "../../lib/clock.ts";
import { toWeirError, WeirError } from "../../lib/errors.ts";
import type { InodeId, WriteId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import { type CommandResult, unwrap } from "../../rpc/protocol/command-result.ts";
import type { Command } from "../../rpc/protocol/commands.ts";
import type { FileLayout } from "../../rpc/protocol/namespace.ts";
import { replaceLimit } from "../state/content/extent-rows.ts";
import type { Inode } from "../state/core/model.ts";
import { clusterOf, inodeOf, isOpen } from "../state/core/queries.ts";
import { nextRange, type Range } from "./compaction-range.ts";
import { type BlockFileRewriter, makeBlockFile } from "./rewriter.ts";
import { repeatWhileLeading } from "../runtime/leader-loop.ts";
import { inodesToCompact } from "../reads/listings.ts";

const everyMs = 1000;
/** Files that are looked at in one step, and ranges that are put together in a row. */
const filesPerStep = 100;
const rangesPerTurn = 20;
/** The least that `limit` comes down to. */
const fewestExtents = 50;
/** How long the end of a write is waited for, when the file is persisted after it. */
const writeEndMs = 30_000;
const firstPauseMs = 1000;
const longestPauseMs = 60_000;

export interface CompactorOptions extends BlockFileRewriter {
  readonly propose: (commands: readonly Command[], signal: AbortSignal) => Promise<CommandResult[]>;
  readonly layoutOf: (inode: InodeId, offset: number, length: number) => Promise<FileLayout>;
  readonly clock: Clock;
  readonly logger: Logger;
}

/** What is known of a file that is to be compacted. */
interface Progress {
  readonly sinceMs: number;
  /** Up to here its ranges are done, or not worth it. */
  doneTo: number;
  /** Ranges before that were written while they were put together. */
  isRestLeft: boolean;
  /** Most extents of a range: fewer each time that some were written, so that what is not is found beside them. */
  limit: number;
  failures: number;
  notBeforeMs: number;
}

export class Compactor {
  readonly #options: CompactorOptions;
  readonly #progress = new Map<InodeId, Progress>();
  #after: InodeId | undefined;

  constructor(options: CompactorOptions) {
    this.#options = options;
    void repeatWhileLeading(options, {
      operation: "Cannot look for files to compact",
      pauseMs: everyMs,
      step: () => this.#step(),
    });
  }

  /** The next files of those that are to be compacted, each a bounded number of ranges. */
  async #step(): Promise<void> {
    const { reader, clock, leaderTerm, logger } = this.#options;
    const page = { after: this.#after, limit: filesPerStep };
    const inodes = await inodesToCompact(reader, page);
    this.#after = inodes.length < filesPerStep ? undefined : inodes[inodes.length - 1];
    for (const inode of inodes) {
      const progress = this.#progressOf(inode);
      if (clock.monotonicMs() < progress.notBeforeMs) continue;
      try {
        for (let ranges = 0; ranges < rangesPerTurn; ranges++) {
          if (!(await this.#turn(inode, progress))) break;
        }
      } catch (thrown) {
        if (leaderTerm.signal.aborted) throw thrown;
        const { message } = toWeirError(thrown, "Cannot compact a file");
        logger.info({ inode, error: message }, "the compaction of a file is put off");
        this.#putOff(progress);
      }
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

  #putOff(progress: Progress): void {
    const pauseMs = Math.min(firstPauseMs * 2 ** progress.failures, longestPauseMs);
    progress.failures++;
    progress.notBeforeMs = this.#options.clock.monotonicMs() + pauseMs;
  }

  /** One range of a file; answers whether it is worth going on at once. */
  async #turn(inode: InodeId, progress: Progress): Promise<boolean> {
    const { reader } = this.#options;
    const node = inodeOf(reader, inode);
    const running = node?.compaction?.running;
    if (running !== undefined) await this.#end(inode, running.writeId);
    if (node === undefined || isOver(node)) {
      await this.#end(inode, undefined);
      return false;
    }
    if (this.#isToWait(node, progress)) {
      this.#putOff(progress);
      return false;
    }
    const { blockSizeBytes } = clusterOf(reader)!;
    const { doneTo: from, limit } = progress;
    const range = await nextRange(reader, node, { from, limit, blockSizeBytes });
    if (range === undefined && progress.isRestLeft) {
      progress.doneTo = 0;
      progress.isRestLeft = false;
      progress.limit = Math.max(Math.floor(progress.limit / 2), fewestExtents);
      this.#putOff(progress);
      return false;
    }
    if (range === undefined) {
      // What was written while it was looked at may be worth it: it is looked at again, later each time.
      if (!(await this.#end(inode, undefined, node.version))) {
        progress.doneTo = 0;
        this.#putOff(progress);
      }
      return false;
    }
    const isDone = await this.#compact(inode, range);
    progress.doneTo = range.to;
    if (isDone) progress.failures = 0;
    else progress.isRestLeft = true;
    return true;
  }

  /** Whether it will be persisted soon: then its extents go by themselves. */
  #isToWait(inode: Inode, { sinceMs }: Progress): boolean {
    const { reader, clock } = this.#options;
    if (inode.persistOp !== undefined) return true;
    const isWritten = inode.lease !== undefined && isOpen(reader, inode.lease.session);
    const isPersistedThen = inode.writeType !== "MUST_CACHE";
    return isWritten && isPersistedThen && clock.monotonicMs() - sinceMs < writeEndMs;
  }

  /** False when somebody has written the range meanwhile. */
  async #compact(inode: InodeId, range: Range): Promise<boolean> {
    const { reader, layoutOf, leaderTerm, logger } = this.#options;
    const operation = `Cannot compact inode ${inode}`;
    const { from, to } = range;
    const started = await this.#propose({ kind: "startCompaction", inode, from, to }, operation);
    const writeId = started.writeId!;
    try {
      const layout = await layoutOf(inode, from, to - from);
      const holders = await makeBlockFile(this.#options, { writeId, from, to, layout }, operation);
      if (inodeOf(reader, inode)?.persistOp !== undefined) {
        throw new WeirError("Unavailable", `${operation}: it is being persisted`);
      }
      await this.#propose({ kind: "compactContent", inode, writeId, holders }, operation);
      logger.debug({ inode, from, to, extents: range.extentCount }, "extents were put together");
      return true;
    } catch (error) {
      if (inodeOf(reader, inode)?.compaction?.running?.writeId !== writeId) return false;
      if (!leaderTerm.signal.aborted) await this.#end(inode, writeId);
      throw error;
    }
  }

  /** `writeId` undefined: nothing of the file is to be done for now, as it was at `version`. Answers whether that is so. */
  async #end(inode: InodeId, writeId: WriteId | undefined, version?: number): Promise<boolean> {
    const command = { kind: "endCompaction", inode, writeId, version } as const;
    const [result] = await this.#options.propose([command], this.#options.leaderTerm.signal);
    const isEnded = result?.ok === true;
    if (writeId === undefined && isEnded) this.#progress.delete(inode);
    return isEnded;
  }

  async #propose(command: Command, operation: string) {
    const [result] = await this.#options.propose([command], this.#options.leaderTerm.signal);
    return unwrap(result!, operation);
  }
}

function isOver({ form, nlink }: Inode): boolean {
  return form !== "extents" || nlink === 0;
}
