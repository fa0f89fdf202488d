/**
 * Takes a writer's log to a block file on a chain of workers, and gets over workers that fail.
 *
 * Invariants
 * 1. Bytes leave the log only when a commit published them, so a worker's death costs nothing but time: they are sent
 *    again to another chain, under a new write id.
 * 2. A commit names as many workers as are wanted, or all that could be found: one that fell out of the chain is replaced
 *    before, as long as there is another one. With fewer, the leader has others keep the bytes too; where that is not to be
 *    relied on (`isStrict`), nothing is committed.
 * 3. What workers hold for a commit is taken back only when that commit is certain never to be applied.
 */
import type { BlockFileWriter } from "../../blocks/types.ts";
import { sleep } from "../../lib/clock.ts";
import { hasCode, toWeirError, WeirError } from "../../lib/errors.ts";
import type { InodeId, WorkerId } from "../../lib/ids.ts";
import type { Extent } from "../../rpc/protocol/namespace.ts";
import { extentsOf, type Piece } from "./pending-extents.ts";
import type { Whole } from "./whole-block-file.ts";
import type { WriteLease } from "./lease.ts";
import type { WriteLog } from "./log.ts";
import { maxUnsentBytes, WriteFlowControl } from "./flow-control.ts";
import type { WriteTargets } from "./targets.ts";
import { SpaceWait } from "./space-wait.ts";

/** How often it is looked for a further worker where there have to be more. */
const othersPauseMs = 200;
/** What is no longer is handed to a worker with the opening of the block file, where nothing more is to follow. */
const wholeBytes = 64 * 1024;
/** So much of what waits is handed over at once. */
const batchBytes = 4 * 1024 * 1024;
/** No shorter block file is left for being mostly overwritten: each costs a command, and a row. */
const minLeftBytes = 64 * 1024 * 1024;
/** Of a large file it is not known how much is overwritten: no block file gets longer that cannot become the whole file. */
const maxScatteredBytes = 256 * 1024 * 1024;

interface BlockFile {
  readonly writer: BlockFileWriter;
  readonly chain: readonly WorkerId[];
  /** Log position of its byte 0. */
  readonly base: number;
  /** A commit with extents in it was applied, or may be at any time from now on: its flushed bytes are to stay. */
  named: boolean;
  /** Some of what is published of it may not be on disk. */
  unsynced: boolean;
  /** Workers that confirmed having it on a disk tier, where it stays while it is dirty. */
  onDisk?: readonly WorkerId[];
  /** Some of its bytes lie elsewhere in the file. */
  isScattered: boolean;
}

/** How the bytes of a commit are to be had by the workers. */
interface Flush {
  /** On disk, where the tier is one. */
  readonly sync: boolean;
  /** Nothing more is written under this write id. */
  readonly isLast: boolean;
}

interface UploadParts {
  readonly inode: InodeId;
  readonly targets: WriteTargets;
  readonly log: WriteLog;
  readonly lease: WriteLease;
  /** Workers that are to have what is written, now. */
  readonly writeReplicas: () => number;
  /** Whether the write fails with fewer. */
  readonly isStrict: () => boolean;
  /** Whether a sync may leave the data in a memory tier. */
  readonly isMemoryOnly: () => boolean;
}

export class BlockFileUpload {
  readonly #inode: InodeId;
  readonly #targets: WriteTargets;
  readonly #log: WriteLog;
  readonly #lease: WriteLease;
  readonly #writeReplicas: () => number;
  readonly #isStrict: () => boolean;
  readonly #isMemoryOnly: () => boolean;
  readonly #rateLimit: WriteFlowControl;
  #blockFile: BlockFile | undefined;
  /** Log positions [0, #sent) were handed to the block file, [0, #published) are published. */
  #sent = 0;
  #published = 0;
  /** A block file that was never seen open may have bytes all the same: its name is not used again. */
  #isNameSpent = false;
  /** The block file of the lease's write id is closed: the next one needs another. */
  #isLeft = false;
  #leftUnsynced = false;
  /** No block file with committed bytes was sealed for its length, or for lack of space. */
  #isFirst = true;

  constructor({ inode, targets, log, lease, writeReplicas, isStrict, isMemoryOnly }: UploadParts) {
    this.#inode = inode;
    this.#targets = targets;
    this.#log = log;
    this.#lease = lease;
    this.#writeReplicas = writeReplicas;
    this.#isStrict = isStrict;
    this.#isMemoryOnly = isMemoryOnly;
    this.#rateLimit = new WriteFlowControl(targets.clock);
  }

  get unsentBytes(): number {
    return this.#log.end - this.#sent;
  }

  /** Whether the writer is to wait for the workers. During a commit they get nothing, however fast they are. */
  isBehind({ isCommitting }: { readonly isCommitting: boolean }): boolean {
    return this.unsentBytes > (isCommitting ? maxUnsentBytes : this.#rateLimit.unsentLimitBytes);
  }

  get unpublishedBytes(): number {
    return this.#log.end - this.#published;
  }

  /** Whether some published data may not be on disk. */
  get hasUnsynced(): boolean {
    return this.#leftUnsynced || this.#blockFile?.unsynced === true;
  }

  /** All that was left is on disk, or of no use any more. */
  settleLeft(): void {
    this.#leftUnsynced = false;
  }

  /** Sends the log up to `to`, full chunks only. */
  send(to: number): Promise<void> {
    return this.#send(to, undefined);
  }

  /**
   * Sends all of the log up to `to`, and runs a commit that names `pieces` of it when the workers have it in files, with `sync`
   * on disk. Where the masters refuse these workers as holders (`Stale`), others get it, and it is committed anew.
   */
  async publish<T>(
    pieces: readonly Piece[],
    { to, ...flush }: { readonly to: number } & Flush,
    commit: (extents: readonly Extent[], holders: readonly WorkerId[]) => Promise<T>,
  ): Promise<T> {
    const { clock, operationTimeoutMs } = this.#targets;
    let endMs = clock.monotonicMs() + operationTimeoutMs;
    for (let attempt = 0; ; attempt++) {
      await this.#send(to, flush);
      const extents = await this.#extentsOf(pieces);
      try {
        const blockFile = this.#blockFile!;
        // Before the commit, which may replace bytes that an earlier fsync made durable.
        const isDurable = flush.sync && (await this.#makeDurable(blockFile));
        const result = await this.#name((holders) => commit(extents, holders));
        blockFile.unsynced = !isDurable;
        blockFile.isScattered ||= pieces.some(
          (each) => each.fileOffset !== each.logOffset - blockFile.base,
        );
        return result;
      } catch (error) {
        if (!hasCode(error, "Stale")) throw error;
        if (attempt === 0) endMs = this.#withTimeForAnother(endMs);
        await this.#replace(error, { attempt, endMs });
      }
    }
  }

  async #send(to: number, flush: Flush | undefined): Promise<void> {
    const { clock, operationTimeoutMs } = this.#targets;
    let endMs = clock.monotonicMs() + operationTimeoutMs;
    let why: unknown;
    let spaceWait: SpaceWait | undefined;
    for (let attempt = 0; ; attempt++) {
      try {
        while (this.#sent < to) {
          const { chunks, end } = this.#unsent(to, { sealing: flush !== undefined });
          const [first] = chunks;
          if (first === undefined) break;
          const isWhole =
            flush?.isLast === true &&
            this.#sent + first.length === to &&
            first.length <= wholeBytes;
          const whole = isWhole ? { content: first, sync: flush.sync } : undefined;
          const { writer, base } = (this.#blockFile ??= await this.#open(endMs, attempt, whole));
          if (writer.length < end - base) await writeAll(writer, chunks);
          this.#rateLimit.taken(end - this.#sent);
          this.#sent = end;
        }
        if (flush !== undefined) await this.#flushed(flush, endMs, spaceWait);
        return;
      } catch (error) {
        if (hasCode(error, "NoSpace")) {
          spaceWait ??= new SpaceWait(this.#inode, this.#targets);
          await this.#waitForSpace(spaceWait, error);
          endMs = clock.monotonicMs() + operationTimeoutMs;
          why = error;
          continue;
        }
        if (attempt === 0) endMs = this.#withTimeForAnother(endMs);
        // The last attempt may have had a millisecond. What refused those before it says more: that workers are full, or away.
        const isCutShort = hasCode(error, "DeadlineExceeded") && clock.monotonicMs() >= endMs;
        if (attempt === 0 || !isCutShort) why = error;
        await this.#replace(why, { attempt, endMs });
      }
    }
  }

  /** The next chunks of the log that begin before `to`, and where they end. */
  #unsent(to: number, { sealing }: { sealing: boolean }): { chunks: Uint8Array[]; end: number } {
    const chunks: Uint8Array[] = [];
    let end = this.#sent;
    while (end < Math.min(to, this.#sent + batchBytes)) {
      const chunk = this.#log.chunkAt(end, sealing);
      if (chunk === undefined) break;
      chunks.push(chunk);
      end += chunk.length;
    }
    return { chunks, end };
  }

  /** @throws WeirError `Unavailable` when there are too few workers in the chain, and others could take part */
  async #flushed(flush: Flush, endMs: number, spaceWait?: SpaceWait): Promise<void> {
    if (this.#blockFile === undefined) return;
    const { writer, chain } = this.#blockFile;
    await writer.flush(flush);
    const wanted = this.#writeReplicas();
    if (writer.workers.length >= wanted) return;
    const targets = this.#targets;
    const { clock, operationTimeoutMs } = targets;
    const isStrict = this.#isStrict();
    // Some have it: that there are more is not to cost the write.
    if (!isStrict && clock.monotonicMs() > endMs - operationTimeoutMs / 2) return;
    const dropped = chain.filter((each) => !writer.workers.includes(each));
    if (await targets.isAnyFull(dropped)) {
      // Tiers are full all the time under back-pressure, which must not cost a replica.
      const isComing = isStrict || (await targets.spaceOutlook(this.#inode)).space === "coming";
      if (isComing || spaceWait?.isLeaderInformed !== true) {
        throw new WeirError("NoSpace", `Cannot write inode ${this.#inode}: a worker is full`);
      }
    }
    targets.avoid(dropped);
    while (!(await targets.hasOthers(chain)) && clock.monotonicMs() < endMs) {
      if (!isStrict) return;
      await sleep(othersPauseMs);
    }
    const is = `${writer.workers.length} workers have it, wanted ${wanted}${isStrict ? ", no fewer" : ""}`;
    throw new WeirError("Unavailable", `Cannot write inode ${String(this.#inode)}: ${is}`);
  }

  /** Where pieces of the log lie in the block file. */
  async #extentsOf(pieces: readonly Piece[]): Promise<Extent[]> {
    const blockSizeBytes = await this.#targets.blockSizeBytes(this.#inode);
    const { base } = this.#blockFile!;
    return extentsOf(pieces, { writeId: this.#lease.held!.writeId, base, blockSizeBytes });
  }

  /** The log up to `to` is published. */
  published(to: number): void {
    this.#published = to;
    this.#log.dropBefore(to);
  }

  /** Runs a commit that names bytes of the block file; `holders` are the workers that have them. */
  async #name<T>(commit: (holders: readonly WorkerId[]) => Promise<T>): Promise<T> {
    const blockFile = this.#blockFile!;
    const namedBefore = blockFile.named;
    blockFile.named = true;
    try {
      return await commit(blockFile.writer.workers);
    } catch (error) {
      const refused = error instanceof WeirError && error.outcome === "notApplied";
      if (refused) blockFile.named = namedBefore;
      throw error;
    }
  }

  /**
   * Puts on disk what is published. When the first worker of the chain is gone, the others have all of it: it is enough
   * that they, or the under storage, keep it.
   */
  async sync(): Promise<void> {
    const blockFile = this.#blockFile;
    if (blockFile === undefined) return;
    try {
      await blockFile.writer.flush({ sync: true });
    } catch (error) {
      if (!(await this.#syncHolders(blockFile))) {
        const { persistence } = await this.#targets.getStatus(this.#inode);
        if (persistence !== "persisted") throw error;
      }
    }
    const synced = this.#blockFile;
    if (synced !== undefined) synced.unsynced = !(await this.#makeDurable(synced));
  }

  /** Moves a synced block file out of memory tiers. Returns false if no replica is on disk. */
  async #makeDurable(blockFile: BlockFile): Promise<boolean> {
    const { writer, onDisk = [] } = blockFile;
    if (this.#isMemoryOnly() || writer.workers.some((each) => onDisk.includes(each))) return true;
    const id = { inode: this.#inode, writeId: this.#lease.held!.writeId };
    blockFile.onDisk = await this.#targets.moveToDisk(id, writer.length, writer.workers);
    return blockFile.onDisk.length > 0;
  }

  /** After a commit that released the lease: the block file is whole, closing it holds nobody up. */
  end(): void {
    const blockFile = this.#blockFile;
    this.#blockFile = undefined;
    this.#isLeft = false;
    if (blockFile === undefined) return;
    this.#leftUnsynced ||= blockFile.unsynced;
    const closed = blockFile.writer.close({ keep: true }).catch((error: unknown) => {
      // Its bytes were flushed before the commit; the worker notices the end of the write by itself.
      const { logger } = this.#targets;
      logger.debug({ inode: this.#inode, error: String(error) }, "block file not closed");
    });
    this.#targets.inBackground(closed);
  }

  /**
   * After a commit that kept the lease, of a file of `size` bytes. A block file is reclaimed as a whole, and never while it is written
   * to: one that has twice what the file has is left, or a database that stays open would keep all that it ever wrote.
   * Nor can it be spilled, so one that takes a large part of a tier is left as well.
   */
  leaveIfLong(size: number): void {
    if (this.#blockFile === undefined) return;
    const { base, isScattered } = this.#blockFile;
    const max = isScattered ? Math.min(2 * size, maxScatteredBytes) : 2 * size;
    const length = this.#published - base;
    if (length >= this.#targets.budget.blockFileBytes({ isFirst: this.#isFirst }))
      this.#isFirst = false;
    else if (length < Math.max(minLeftBytes, max)) return;
    this.end();
    this.#isLeft = true;
    this.#sent = this.#published;
  }

  /** Gives up all that is not published. */
  fail(): void {
    this.#log.dropBefore(this.#log.end);
    const blockFile = this.#blockFile;
    this.#blockFile = undefined;
    if (blockFile !== undefined) discard(blockFile);
  }

  /** Lets the workers go; nothing is taken back. */
  abandon(): void {
    void this.#blockFile?.writer.abort().catch(() => undefined);
  }

  async #open(endMs: number, attempt: number, whole?: Whole): Promise<BlockFile> {
    if (this.#isLeft) await this.#lease.renew();
    this.#isLeft = false;
    const writeReplicas = this.#writeReplicas();
    const chain = await this.#targets.chain({ inode: this.#inode, writeReplicas, attempt });
    this.#isNameSpent = whole !== undefined;
    const writer = await this.#openOn(chain, { resumeAt: 0, endMs, whole });
    return { writer, chain, base: this.#sent, named: false, unsynced: false, isScattered: false };
  }

  async #openOn(
    chain: readonly WorkerId[],
    { resumeAt, endMs, whole }: { resumeAt: number; endMs: number; whole?: Whole | undefined },
  ): Promise<BlockFileWriter> {
    const { clock, blockFiles } = this.#targets;
    const { writeId } = this.#lease.held!;
    const abort = new AbortController();
    const cancelTimer = clock.after(Math.max(1, endMs - clock.monotonicMs()), () =>
      abort.abort(deadlineExceeded(this.#inode)),
    );
    try {
      return await blockFiles.openBlockFile(
        chain,
        { inode: this.#inode, writeId },
        { resumeAt, signal: abort.signal, whole },
      );
    } catch (error) {
      // A call that was given up at the deadline knows only that it was cancelled.
      const isLate = abort.signal.aborted;
      await this.#targets.examine(chain);
      // It may answer all the same, and be cut off from where the bytes go. Only the first of a chain can fail an opening.
      if (isLate || isSilence(error)) this.#targets.avoid(chain.slice(0, 1));
      throw isLate ? deadlineExceeded(this.#inode) : error;
    } finally {
      cancelTimer();
    }
  }

  /** The first chain may have taken all the time, as one does whose disk hangs or has much to sync. */
  #withTimeForAnother(endMs: number): number {
    const { clock, operationTimeoutMs } = this.#targets;
    return Math.max(endMs, clock.monotonicMs() + operationTimeoutMs / 3);
  }

  /** A worker of the chain failed: the bytes that are not published go to another chain, under a new write id. */
  async #replace(
    error: unknown,
    { attempt, endMs }: { attempt: number; endMs: number },
  ): Promise<void> {
    const { clock, logger } = this.#targets;
    const failure = toWeirError(error, `Cannot write inode ${String(this.#inode)}`);
    if (!heals(failure) || clock.monotonicMs() >= endMs) throw failure;
    const old = this.#blockFile;
    this.#blockFile = undefined;
    // At once: others may wait for its room.
    if (old !== undefined) discard(old);
    logger.warn(
      { inode: this.#inode, error: failure.message },
      "a chain of workers failed, writing goes on with another one",
    );
    await sleep(Math.min(20 * 2 ** attempt, 1000));
    // A block file that never opened has no bytes: its name may be used again.
    if (old === undefined && !this.#isNameSpent) return;
    if (old !== undefined) {
      this.#leftUnsynced ||= old.unsynced;
      await this.#targets.examine(old.chain);
      // A worker whose disk hangs answers all the same.
      if (failure.code === "DeadlineExceeded") this.#targets.avoid(old.chain.slice(0, 1));
    }
    await this.#lease.renew();
    this.#sent = this.#published;
  }

  /** Seals the block file, so that its committed bytes can be spilled, and pauses. */
  async #waitForSpace(wait: SpaceWait, error: WeirError): Promise<void> {
    const old = this.#blockFile;
    this.#blockFile = undefined;
    this.#sent = this.#published;
    if (old !== undefined) {
      discard(old);
      this.#leftUnsynced ||= old.unsynced;
      this.#isFirst &&= !old.named;
    }
    // A writer that is held back is not idle.
    this.#lease.used();
    if (old !== undefined || this.#isNameSpent) await this.#lease.renew();
    await wait.pause(error);
    this.#lease.used();
  }

  /** Goes on with a block file on the workers behind the first; answers whether one of them has it on disk now. */
  async #syncHolders(blockFile: BlockFile): Promise<boolean> {
    const [first, ...chain] = blockFile.writer.workers;
    if (first === undefined || chain.length === 0) return false;
    const { clock, operationTimeoutMs, logger } = this.#targets;
    this.#targets.avoid([first]);
    const endMs = clock.monotonicMs() + operationTimeoutMs;
    try {
      const resumeAt = this.#published - blockFile.base;
      const writer = await this.#openOn(chain, { resumeAt, endMs });
      void blockFile.writer.abort().catch(() => undefined);
      this.#blockFile = { ...blockFile, writer, chain };
      this.#sent = this.#published;
      await writer.flush({ sync: true });
      return true;
    } catch (error) {
      logger.debug({ inode: this.#inode, error: String(error) }, "no holder could sync");
      return false;
    }
  }
}

async function writeAll(writer: BlockFileWriter, chunks: readonly Uint8Array[]): Promise<void> {
  if (writer.writeAll !== undefined) await writer.writeAll(chunks);
  else for (const chunk of chunks) await writer.write(chunk);
}

/** Lets a block file go without waiting. What no commit ever needs after all, the leader's sweep of orphans drops. */
function discard({ writer, named }: BlockFile): void {
  const gone = named ? writer.abort() : writer.close({ keep: false });
  gone.catch(() => undefined);
}

/** Whether another chain may do what this one could not. */
function heals(failure: WeirError): boolean {
  return hasCode(
    failure,
    ...(["Unavailable", "DeadlineExceeded", "Busy"] as const),
    ...(["NotFound", "Stale", "Corrupt", "ProtocolError", "Internal"] as const),
  );
}

/** Whether a worker was asked, and did not answer. */
function isSilence(error: unknown): boolean {
  return hasCode(error, "Unavailable", "DeadlineExceeded") && error.outcome === "unknown";
}

function deadlineExceeded(inode: InodeId): WeirError {
  return new WeirError(
    "DeadlineExceeded",
    `Cannot write inode ${String(inode)}: no chain of workers took it in time`,
  );
}
