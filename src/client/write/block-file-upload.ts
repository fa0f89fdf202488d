/**
 * Uploads a file's buffered writes (the write log) to a block file on a chain of workers.
 *
 * Invariant: data leaves the log only after it is committed. If a worker dies, the data is resent to
 * another chain under a new write id.
 */
import { type BlockFileWriter, lengthOf } from "../../blocks/types.ts";
import { assert } from "../../lib/assert.ts";
import { checksummed } from "../../lib/codec/chunk-checksums.ts";
import { hasCode, toWeirError, WeirError } from "../../lib/errors.ts";
import type { InodeId, WorkerId } from "../../lib/ids.ts";
import { asWait } from "../../lib/waits.ts";
import type { Extent } from "../../rpc/protocol/types/layouts.ts";
import type { WholeContent } from "../short-circuit/colocated-workers.ts";
import { Attempts } from "./attempts.ts";
import { ClosedWriter, isWholeOnDisk } from "./block-file-opener.ts";
import { WriteFlowControl } from "./flow-control.ts";
import type { WriteLease } from "./lease.ts";
import type { WriteLog } from "./log.ts";
import { OpenBlockFile, openWriter } from "./open-block-file.ts";
import { extentsOf, type Piece } from "./pending-extents.ts";
import { ReplicaCheck, type ReplicaParts, TooFewReplicas } from "./replica-check.ts";
import { SpaceWait } from "./space-wait.ts";
import type { WriteTargets } from "./targets.ts";

/** A writer that has this much when it opens a block file is likely to write much more. */
const largeBytes = 512 * 1024;
/** A complete block file up to this size is sent with the open request. */
const wholeBytes = 64 * 1024;
const minBatchBytes = 1024 * 1024;
const longBytes = 8 * 1024 * 1024;
/** Maximum bytes per write batch. */
const batchBytes = 4 * 1024 * 1024;
/**
 * Minimum size at which a mostly overwritten block file is sealed (closed for good) so that its
 * space can be reclaimed. Sealing smaller ones would create too much metadata.
 */
const minSealBytes = 64 * 1024 * 1024;
/**
 * With random writes, start a new block file at this size, so that overwritten data in the old one
 * can be reclaimed.
 */
const maxScatteredBytes = 256 * 1024 * 1024;

/** How workers must store the data of a commit. */
interface Flush {
  /** Fsync the data if it is on a disk tier. */
  readonly sync: boolean;
  /** Whether this is the last commit to the block file. */
  readonly isLast: boolean;
  /** Whether a new block file may end with this commit although more writes follow; see `isWhole`. */
  readonly mayBeWhole?: boolean;
}

interface UploadParts extends ReplicaParts {
  /** The inode in the names of the block files. */
  readonly blockFileInode: InodeId;
  readonly log: WriteLog;
  readonly lease: WriteLease;
  /** Whether a sync may leave the data in a memory tier. */
  readonly isMemoryOnly: () => boolean;
  /** Whether the data should bypass memory tiers. */
  readonly prefersDisk: () => boolean;
}

export class BlockFileUpload {
  readonly #parts: UploadParts;
  readonly #inode: InodeId;
  readonly #targets: WriteTargets;
  readonly #log: WriteLog;
  readonly #lease: WriteLease;
  readonly #flowControl: WriteFlowControl;
  readonly #replicas: ReplicaCheck;
  #blockFile: OpenBlockFile | undefined;
  /** Log positions [0, #sent) were sent to workers; [0, #published) are committed. */
  #sent = 0;
  #published = 0;
  /**
   * True if data was sent along with the request that opens the block file. A worker may have
   * stored it even if the request failed, so a retry needs a new write id.
   */
  #isWriteIdSpent = false;
  /** Set once the block file is closed for good. Further writes need a new write id. */
  #isSealed = false;
  #hasUnsyncedSealed = false;
  /**
   * True while writing the file's first block file, which may grow larger than later ones. Cleared
   * once a block file with committed data reaches that size or runs out of space.
   */
  #isFirst = true;

  constructor(parts: UploadParts) {
    const { inode, targets, log, lease } = parts;
    this.#parts = parts;
    this.#inode = inode;
    this.#targets = targets;
    this.#log = log;
    this.#lease = lease;
    this.#replicas = new ReplicaCheck(parts);
    this.#flowControl = new WriteFlowControl(targets.clock);
  }

  get unsentBytes(): number {
    return this.#log.end - this.#sent;
  }

  /**
   * Returns whether too much data is unsent, so that the writer must wait. The limit is higher
   * during a commit, which pauses uploads.
   */
  isBehind({ isCommitting }: { readonly isCommitting: boolean }): boolean {
    const flow = this.#flowControl;
    return this.unsentBytes > (isCommitting ? flow.pausedLimitBytes : flow.unsentLimitBytes);
  }

  /** Whether a batch is ready. A long write gives threads larger ones, since each is a call. */
  get hasBatch(): boolean {
    const isLong = this.#log.end > longBytes && (this.#blockFile?.writer.maxWrites ?? 1) > 1;
    return this.unsentBytes >= (isLong ? batchBytes : minBatchBytes);
  }

  /** The uncommitted bytes that may be buffered before a write waits for a commit. */
  get allowedBytes(): number {
    return Math.min(this.#targets.budget.shareBytes, this.#flowControl.wantedBytes);
  }

  get unpublishedBytes(): number {
    return this.#log.end - this.#published;
  }

  /** Whether some committed data may not be on disk yet. */
  get hasUnsynced(): boolean {
    return this.#hasUnsyncedSealed || this.#blockFile?.unsynced === true;
  }

  /** Whether the block file was stored with one request, so that nothing can be appended to it. */
  get isWhole(): boolean {
    return this.#blockFile?.writer instanceof ClosedWriter;
  }

  /** Records that the block files closed earlier are all on disk or no longer needed. */
  markSealedSynced(): void {
    this.#hasUnsyncedSealed = false;
  }

  /** Sends buffered data up to log position `to`. A partly filled last chunk stays buffered. */
  send(to: number): Promise<void> {
    return this.#send(to, undefined);
  }

  /**
   * Sends and flushes buffered data up to log position `to`, then commits the ranges in `pieces`.
   * If the masters reject the workers that stored it (`Stale`), retries with other workers.
   * With `spills`, data that no disk tier accepts goes to the UFS before it is committed.
   */
  async publish<T>(
    pieces: readonly Piece[],
    { to, spills, ...flush }: { readonly to: number; readonly spills: boolean } & Flush,
    commit: (
      extents: readonly Extent[],
      holders: readonly WorkerId[],
      sealOnly?: true,
    ) => Promise<T>,
  ): Promise<T> {
    for (const attempts = new Attempts(this.#targets); ;) {
      await this.#send(to, flush);
      const extents = await this.#extentsOf(pieces);
      try {
        const blockFile = this.#blockFile!;
        // Put the data on disk before committing. A program may have fsynced these offsets and then
        // overwritten them. If the commit came first, a power loss would leave the file pointing at
        // new bytes that were only in memory, and the synced ones would be gone too.
        const isDurable = flush.sync && (await this.#makeDurable(blockFile));
        if (spills && !isDurable) {
          await commit(extents, blockFile.writer.workers, true);
          await this.#targets.stageSealed(this.#inode, to - blockFile.base);
          blockFile.isSpilled = true;
        }
        const result = await blockFile.runCommit((holders) => commit(extents, holders));
        blockFile.unsynced = !isDurable && !spills;
        blockFile.isScattered ||= pieces.some(
          (each) => each.fileOffset !== each.logOffset - blockFile.base,
        );
        return result;
      } catch (error) {
        if (!hasCode(error, "Stale")) throw error;
        if (attempts.retry.failures === 0) attempts.leaveTime();
        await this.#replace(error, attempts);
      }
    }
  }

  async #send(to: number, flush: Flush | undefined): Promise<void> {
    const { clock } = this.#targets;
    let lastError: unknown;
    let spaceWait: SpaceWait | undefined;
    for (const attempts = new Attempts(this.#targets); ;) {
      try {
        while (this.#sent < to) {
          const { chunks, end } = this.#unsent(to, { sealing: flush !== undefined });
          const [first] = chunks;
          if (first === undefined) break;
          const isWhole =
            (flush?.isLast === true || flush?.mayBeWhole === true) &&
            this.#sent + first.length === to &&
            first.length <= wholeBytes;
          const whole = isWhole ? this.#wholeOf(first, flush) : undefined;
          const blockFile = (this.#blockFile ??= await this.#open(attempts, whole));
          const { writer, base } = blockFile;
          if (this.#parts.prefersDisk()) writer.preferDisk?.();
          const onWritten = () => this.#flowControl.taken(lengthOf(chunks));
          if (writer.length < end - base) await blockFile.write(chunks, onWritten);
          this.#sent = end;
        }
        if (flush === undefined) return;
        const blockFile = this.#blockFile;
        if (blockFile !== undefined) {
          await blockFile.flush(flush);
          await this.#replicas.require(blockFile, attempts, spaceWait);
        }
        this.#replicas.reset();
        return;
      } catch (error) {
        if (hasCode(error, "NoSpace")) {
          spaceWait ??= new SpaceWait(this.#inode, this.#targets);
          await this.#waitForSpace(spaceWait, error);
          attempts.restart();
          lastError = error;
          // `spaceWait` has already paused, so only count the failure. `chooseChain` rotates the
          // workers by that count, so that the writer does not keep starting at the same full one.
          attempts.retry.count();
          continue;
        }
        const isFirst = attempts.retry.failures === 0;
        // A slow first flush can use up most of the timeout, and succeed on too few workers. That
        // data could be committed as it is, and the retry only seeks another replica. It gets a
        // whole timeout, so that it does not fail a close that would otherwise have succeeded.
        if (isFirst && error instanceof TooFewReplicas && !this.#parts.isStrict())
          attempts.leaveTime(1);
        if (isFirst) attempts.leaveTime();
        // If the deadline cut the last attempt short, the previous error is more informative.
        const isCutShort =
          hasCode(error, "DeadlineExceeded") && clock.monotonicMs() >= attempts.endMs;
        if (isFirst || !isCutShort) lastError = error;
        await this.#replace(lastError, attempts);
      }
    }
  }

  #wholeOf(bytes: Uint8Array, { sync, isLast }: Flush): WholeContent {
    const content = checksummed(bytes);
    return { content, sync, toDisk: sync && !this.#parts.isMemoryOnly(), isOptional: !isLast };
  }

  /** Returns the next batch of unsent chunks that start before log position `to`, and its end. */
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

  /** Converts ranges of the write log to extents of the current block file. */
  async #extentsOf(pieces: readonly Piece[]): Promise<Extent[]> {
    const blockSizeBytes = await this.#targets.blockSizeBytes(this.#inode);
    const lease = this.#lease.held;
    // The writer may have failed during the upload, which empties the log.
    if (lease === undefined)
      throw new WeirError("LeaseLost", `Cannot write inode ${this.#inode}: the lease has ended`);
    const { base, writer } = this.#blockFile!;
    const isSent = ({ logOffset, length }: Piece) =>
      logOffset >= base && logOffset + length <= base + writer.length;
    assert(pieces.every(isSent), "a commit names bytes that are not in its block file");
    return extentsOf(pieces, { writeId: lease.writeId, base, blockSizeBytes });
  }

  /** Records that the write log is committed up to position `to`, and frees that part of it. */
  published(to: number): void {
    assert(this.#published <= to && to <= this.#sent, "the write log drops unsent bytes");
    this.#published = to;
    this.#log.dropBefore(to);
  }

  /**
   * Syncs committed data to disk. If the first worker of the chain is gone, it is enough that a
   * downstream worker or the UFS has the data. If the whole chain is disconnected, as after a
   * restart, the block file is sealed, and `hasUnsynced` tells the caller to use `syncDirtyData`.
   */
  async sync(): Promise<void> {
    const blockFile = this.#blockFile;
    if (blockFile === undefined) return;
    try {
      await blockFile.writer.flush({ sync: true });
    } catch (error) {
      if (!(await this.#syncHolders(blockFile))) {
        // `NotFound` also means a lost connection: a worker that has restarted no longer knows this
        // short-circuit writer.
        if (hasCode(error, "Unavailable", "NotFound", "Unauthenticated")) {
          blockFile.unsynced = true;
          this.#seal();
          return;
        }
        const { persistence } = await this.#targets.fetchStatus(this.#inode);
        if (persistence !== "persisted") throw error;
      }
    }
    const synced = this.#blockFile;
    if (synced !== undefined) synced.unsynced = !(await this.#makeDurable(synced));
  }

  /** Moves a synced block file out of memory tiers. Returns false if no replica is on disk. */
  async #makeDurable(blockFile: OpenBlockFile): Promise<boolean> {
    const { writer, onDisk } = blockFile;
    if (this.#parts.isMemoryOnly() || isWholeOnDisk(writer)) return true;
    if (writer.workers.some((each) => onDisk.includes(each))) return true;
    const { writeId, token } = this.#lease.held!;
    const id = { inode: this.#parts.blockFileInode, writeId };
    blockFile.onDisk = await this.#targets.moveToDisk(id, writer.length, writer.workers, token);
    return blockFile.onDisk.length > 0;
  }

  /** Seals the block file after its last commit, closing it in the background. */
  end(): void {
    const blockFile = this.#blockFile;
    this.#blockFile = undefined;
    this.#isSealed = false;
    if (blockFile === undefined) return;
    this.#hasUnsyncedSealed ||= blockFile.unsynced;
    const closed = blockFile.writer.close({ keep: true }).catch((error: unknown) => {
      // A failed close is harmless: the data was flushed before the commit, and the worker detects
      // the end of the write by itself.
      const { logger } = this.#targets;
      logger.debug({ inode: this.#inode, error: String(error) }, "block file not closed");
    });
    this.#targets.cleanup.inBackground(closed);
  }

  /**
   * Closes the block file for good once it has grown to twice the file's `size` or fills much of a
   * tier. Later writes start a new one. Space in an open block file cannot be reclaimed, so a
   * long-running database would otherwise retain everything it ever wrote.
   */
  sealIfLong(size: number): void {
    if (this.#blockFile === undefined) return;
    const { base, isScattered, isSpilled } = this.#blockFile;
    const max = isScattered ? Math.min(2 * size, maxScatteredBytes) : 2 * size;
    const length = this.#published - base;
    if (length >= this.#targets.budget.blockFileBytes({ isFirst: this.#isFirst }))
      this.#isFirst = false;
    else if (!isSpilled && !this.isWhole && length < Math.max(minSealBytes, max)) return;
    this.#seal();
  }

  /** Closes the block file for good, and gets the next write id now instead of at the next write. */
  async sealAndRenew(): Promise<void> {
    this.#seal();
    await this.#lease.renew();
    this.#isSealed = false;
  }

  #seal(): void {
    this.end();
    this.#isSealed = true;
    this.#sent = this.#published;
  }

  /** Discards all uncommitted data. */
  fail(): void {
    this.#log.dropBefore(this.#log.end);
    this.#discard();
  }

  #discard(): OpenBlockFile | undefined {
    const old = this.#blockFile;
    this.#blockFile = undefined;
    this.#hasUnsyncedSealed ||= old?.unsynced === true;
    old?.discard();
    return old;
  }

  /** Disconnects from the workers, which keep the flushed data. */
  abandon(): void {
    void this.#blockFile?.writer.abort().catch(() => undefined);
  }

  async #open(attempts: Attempts, whole?: WholeContent): Promise<OpenBlockFile> {
    if (this.#isSealed) await this.#lease.renew();
    this.#isSealed = false;
    const writeReplicas = this.#parts.writeReplicas();
    const attempt = attempts.retry.failures;
    const chain = await this.#targets.chain({ inode: this.#inode, writeReplicas, attempt });
    this.#isWriteIdSpent = whole !== undefined;
    const writer = await this.#openOn(chain, { resumeAt: 0, endMs: attempts.extendedEndMs, whole });
    return new OpenBlockFile(writer, chain, this.#sent);
  }

  #openOn(
    chain: readonly WorkerId[],
    options: { resumeAt: number; endMs: number; whole?: WholeContent | undefined },
  ): Promise<BlockFileWriter> {
    const { writeId, token } = this.#lease.held!;
    const blockFile = { inode: this.#parts.blockFileInode, writeId };
    const isLarge = this.#log.end >= largeBytes;
    const opening = { inode: this.#inode, chain, blockFile, token, isLarge, ...options };
    return asWait({ cause: "worker" }, openWriter(this.#targets, opening));
  }

  /** Prepares to resend uncommitted data to another chain, under a new write id. */
  async #replace(error: unknown, attempts: Attempts): Promise<void> {
    const { logger } = this.#targets;
    const failure = toWeirError(error, `Cannot write inode ${this.#inode}`);
    await attempts.requireAnother(failure);
    // Discard the failed block file before the backoff, since other writers may need its space.
    const old = this.#discard();
    logger.warn(
      { inode: this.#inode, error: failure.message },
      "replication chain failed; retrying with another one",
    );
    await asWait({ cause: "worker" }, attempts.retry.pause());
    // If the block file was never opened, no data exists under its write id, so the retry can reuse
    // the id. A rejected block token is the exception: a new write id comes with a new token.
    if (old === undefined && !this.#isWriteIdSpent && failure.code !== "Unauthenticated") return;
    if (old !== undefined) {
      await this.#targets.distrustUnresponsive(old.chain);
      // After a timeout, avoid the chain's first worker even if it passed the health probe, because
      // the probe does not detect a hung disk.
      if (failure.code === "DeadlineExceeded") this.#targets.avoid(old.chain.slice(0, 1));
    }
    await this.#lease.renew();
    this.#sent = this.#published;
  }

  /**
   * Waits for workers to free space. Closes the current block file first, because workers cannot
   * move its committed data to the UFS while it is open.
   */
  async #waitForSpace(wait: SpaceWait, error: WeirError): Promise<void> {
    const old = this.#discard();
    this.#sent = this.#published;
    if (old?.named === true) this.#isFirst = false;
    // Reset the lease's idle timer, so that the lease is not released while we wait for space.
    this.#lease.used();
    if (old !== undefined || this.#isWriteIdSpent) await this.#lease.renew();
    await wait.pause(error);
    this.#lease.used();
  }

  /**
   * Syncs the block file through the rest of the chain after its first worker has failed. Returns
   * whether that succeeded.
   */
  async #syncHolders(blockFile: OpenBlockFile): Promise<boolean> {
    const [first, ...chain] = blockFile.writer.workers;
    if (first === undefined || chain.length === 0) return false;
    const { clock, operationTimeoutMs, logger } = this.#targets;
    // The stream to the first worker has failed, but the worker may be healthy. If it were avoided,
    // the next commit in a cluster without a spare worker would have a replica too few.
    if (!(await this.#targets.isAnyHealthy([first]))) this.#targets.avoid([first]);
    const endMs = clock.monotonicMs() + operationTimeoutMs;
    try {
      const resumeAt = this.#published - blockFile.base;
      const writer = await this.#openOn(chain, { resumeAt, endMs });
      void blockFile.writer.abort().catch(() => undefined);
      this.#blockFile = Object.assign(blockFile, { writer, chain });
      this.#sent = this.#published;
      await writer.flush({ sync: true });
      return true;
    } catch (error) {
      logger.debug({ inode: this.#inode, error: String(error) }, "no holder could sync");
      return false;
    }
  }
}
