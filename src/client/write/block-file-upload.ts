/**
 * Uploads a file's buffered writes (the write log) to a block file on a chain of workers.
 *
 * Invariants
 * 1. Data leaves the log only after it is committed. If a worker dies, the data is resent to
 *    another chain under a new write id.
 * 2. Failed workers are replaced before a commit if possible. If there are still too few replicas,
 *    the commit proceeds and the leader adds the rest later; with `isStrict`, it fails instead.
 * 3. Data on workers is discarded only if its commit is certain never to be applied.
 */
import { assert } from "../../lib/assert.ts";
import { type BlockFileWriter, writeChunks } from "../../blocks/types.ts";
import { lengthOf } from "../../blocks/write/executor.ts";
import { checksummed } from "../../lib/codec/chunk-checksums.ts";
import { hasCode, toWeirError, WeirError } from "../../lib/errors.ts";
import type { InodeId, WorkerId } from "../../lib/ids.ts";
import { recycle, retain } from "../../lib/memory/buffer-pool.ts";
import { policies, type RetryPolicy } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import type { Extent } from "../../rpc/protocol/namespace.ts";
import { extentsOf, type Piece } from "./pending-extents.ts";
import type { WholeContent } from "../short-circuit/colocated-workers.ts";
import { ClosedWriter, isWholeOnDisk } from "./block-file-opener.ts";
import type { WriteLease } from "./lease.ts";
import type { WriteLog } from "./log.ts";
import { WriteFlowControl } from "./flow-control.ts";
import type { WriteTargets } from "./targets.ts";
import { SpaceWait } from "./space-wait.ts";
import { NeverReached } from "../../blocks/nats-connection/pool.ts";
import { isSilence, OutageWait } from "../../rpc/leader-discovery/outages.ts";

/**
 * How often in a row the data is resent to a worker that drops out of the chain but responds. Each
 * thread of the largest default pool may crash once before the main thread takes over.
 */
const maxResends = 8;
/** A complete block file up to this size is sent with the open request. */
const wholeBytes = 64 * 1024;
/** A writer that has this much when it opens a block file is likely to write much more. */
const largeBytes = 512 * 1024;
const minBatchBytes = 1024 * 1024;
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

interface BlockFile {
  readonly writer: BlockFileWriter;
  readonly chain: readonly WorkerId[];
  /** Position in the write log of the block file's first byte. */
  readonly base: number;
  /** The batches in flight, oldest first. The next send or flush reports their failure. */
  readonly writes: Promise<void>[];
  /** Whether a commit may reference this block file. If so, its flushed data must be kept. */
  named: boolean;
  /** Whether some of the block file's committed data may not be on disk yet. */
  unsynced: boolean;
  /** Set once it has a copy in the UFS. It may then no longer grow. */
  isSpilled?: true;
  /**
   * Workers that have confirmed that the block file is on a disk tier. It stays there until it is
   * persisted.
   */
  onDisk?: readonly WorkerId[];
  /**
   * Whether the block file contains non-sequential writes, so that its offsets differ from the
   * file's.
   */
  isScattered: boolean;
}

/** How workers must store the data of a commit. */
interface Flush {
  /** Fsync the data if it is on a disk tier. */
  readonly sync: boolean;
  /** Whether this is the last commit to the block file. */
  readonly isLast: boolean;
  /** Whether a new block file may end with this commit although more writes follow; see `isWhole`. */
  readonly mayBeWhole?: boolean;
}

/** Each attempt sends all uncommitted data again, so the pause grows longer than usual. */
const chainFailure: RetryPolicy = { ...policies.transient, maxMs: 1000 };

/** The failed attempts at a step, and its deadline, which some failures move. */
interface Attempts {
  readonly retry: Retry;
  readonly endMs: number;
  readonly wait: OutageWait;
}

/** A flush has succeeded, but not on all workers of its chain. */
class TooFewReplicas extends WeirError {}

interface UploadParts {
  readonly inode: InodeId;
  /** The inode in the names of the block files. */
  readonly blockFileInode: InodeId;
  readonly targets: WriteTargets;
  readonly log: WriteLog;
  readonly lease: WriteLease;
  /** Returns the number of write replicas currently required. */
  readonly writeReplicas: () => number;
  /** Whether the write fails if there are too few replicas. */
  readonly isStrict: () => boolean;
  /** Whether a sync may leave the data in a memory tier. */
  readonly isMemoryOnly: () => boolean;
  /** Whether the data should bypass memory tiers. */
  readonly prefersDisk: () => boolean;
}

export class BlockFileUpload {
  readonly #inode: InodeId;
  readonly #blockFileInode: InodeId;
  readonly #targets: WriteTargets;
  readonly #log: WriteLog;
  readonly #lease: WriteLease;
  readonly #writeReplicas: () => number;
  readonly #isStrict: () => boolean;
  readonly #isMemoryOnly: () => boolean;
  readonly #prefersDisk: () => boolean;
  readonly #flowControl: WriteFlowControl;
  #blockFile: BlockFile | undefined;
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
  /** The number of resends to healthy workers since a flush was last accepted. */
  #resends = 0;
  /**
   * True while writing the file's first block file, which may grow larger than later ones. Cleared
   * once a block file with committed data reaches that size or runs out of space.
   */
  #isFirst = true;

  constructor(parts: UploadParts) {
    const { inode, targets, log, lease, writeReplicas, isStrict, isMemoryOnly } = parts;
    this.#inode = inode;
    this.#blockFileInode = parts.blockFileInode;
    this.#targets = targets;
    this.#log = log;
    this.#lease = lease;
    this.#writeReplicas = writeReplicas;
    this.#isStrict = isStrict;
    this.#isMemoryOnly = isMemoryOnly;
    this.#prefersDisk = parts.prefersDisk;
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

  /** Whether a batch is ready. A long write sends larger ones, which cost this thread less. */
  get hasBatch(): boolean {
    return this.unsentBytes >= Math.min(batchBytes, Math.max(minBatchBytes, this.#log.end / 8));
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
    const { clock, operationTimeoutMs } = this.#targets;
    let endMs = clock.monotonicMs() + operationTimeoutMs;
    const wait = new OutageWait(this.#targets.outages);
    for (const retry = new Retry(chainFailure, { clock }); ;) {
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
        const result = await this.#runCommit((holders) => commit(extents, holders));
        blockFile.unsynced = !isDurable && !spills;
        blockFile.isScattered ||= pieces.some(
          (each) => each.fileOffset !== each.logOffset - blockFile.base,
        );
        return result;
      } catch (error) {
        if (!hasCode(error, "Stale")) throw error;
        if (retry.failures === 0) endMs = this.#withTimeForAnother(endMs);
        await this.#replace(error, { retry, endMs, wait });
      }
    }
  }

  async #send(to: number, flush: Flush | undefined): Promise<void> {
    const { clock, operationTimeoutMs } = this.#targets;
    let endMs = clock.monotonicMs() + operationTimeoutMs;
    let wait = new OutageWait(this.#targets.outages);
    let lastError: unknown;
    let spaceWait: SpaceWait | undefined;
    for (const retry = new Retry(chainFailure, { clock }); ;) {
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
          const blockFile = (this.#blockFile ??= await this.#open(
            { retry, endMs, wait },
            whole,
          ));
          const { writer, base } = blockFile;
          if (this.#prefersDisk()) writer.preferDisk?.();
          if (writer.length < end - base) await this.#write(blockFile, chunks);
          this.#sent = end;
        }
        if (flush === undefined) return;
        await this.#flushed(flush, { retry, endMs, wait }, spaceWait);
        this.#resends = 0;
        return;
      } catch (error) {
        if (hasCode(error, "NoSpace")) {
          spaceWait ??= new SpaceWait(this.#inode, this.#targets);
          await this.#waitForSpace(spaceWait, error);
          endMs = clock.monotonicMs() + operationTimeoutMs;
          wait = new OutageWait(this.#targets.outages);
          lastError = error;
          // `spaceWait` has already paused, so only count the failure. `chooseChain` rotates the
          // workers by that count, so that the writer does not keep starting at the same full one.
          retry.count();
          continue;
        }
        const isFirst = retry.failures === 0;
        // A slow first flush can use up most of the timeout, and succeed on too few workers. That
        // data could be committed as it is, and the retry only seeks another replica. It gets a
        // whole timeout, so that it does not fail a close that would otherwise have succeeded.
        if (isFirst && error instanceof TooFewReplicas && !this.#isStrict())
          endMs = clock.monotonicMs() + operationTimeoutMs;
        if (isFirst) endMs = this.#withTimeForAnother(endMs);
        // If the deadline cut the last attempt short, the previous error is more informative.
        const isCutShort = hasCode(error, "DeadlineExceeded") && clock.monotonicMs() >= endMs;
        if (isFirst || !isCutShort) lastError = error;
        await this.#replace(lastError, { retry, endMs, wait });
      }
    }
  }

  /** Starts to write a batch, and waits until the block file's writer can take another. */
  async #write({ writer, writes }: BlockFile, chunks: readonly Uint8Array[]): Promise<void> {
    // A failed writer drops its log while threads may still be reading these buffers.
    const written = writeChunks(writer, chunks.map(retain))
      .then(() => this.#flowControl.taken(lengthOf(chunks)))
      .finally(() => chunks.forEach(recycle));
    written.catch(() => undefined);
    writes.push(written);
    while (writes.length >= (writer.maxWrites ?? 1)) await writes.shift();
  }

  #wholeOf(bytes: Uint8Array, { sync, isLast }: Flush): WholeContent {
    const content = checksummed(bytes);
    return { content, sync, toDisk: sync && !this.#isMemoryOnly(), isOptional: !isLast };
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

  /**
   * Flushes the data on all workers of the chain and checks that there are enough replicas.
   * @throws WeirError `Unavailable` or `NoSpace` if the caller should retry to get more replicas
   */
  async #flushed(flush: Flush, { retry, endMs }: Attempts, spaceWait?: SpaceWait): Promise<void> {
    if (this.#blockFile === undefined) return;
    const { writer, chain, writes } = this.#blockFile;
    while (writes.length > 0) await writes.shift();
    await writer.flush(flush);
    const required = this.#writeReplicas();
    if (writer.workers.length >= required) return;
    const targets = this.#targets;
    const { clock, operationTimeoutMs } = targets;
    const isStrict = this.#isStrict();
    const dropped = chain.filter((each) => !writer.workers.includes(each));
    const warnOfLoss = (): void => {
      if (dropped.length === 0) return;
      targets.logger.warn({ inode: this.#inode, dropped }, "committing with fewer replicas");
    };
    // If retries approach the deadline, accept fewer replicas rather than fail the write.
    if (!isStrict && retry.failures > 0 && clock.monotonicMs() > endMs - operationTimeoutMs / 2) {
      if (this.#resends > 0) targets.avoid(dropped);
      warnOfLoss();
      return;
    }
    const [isFull, isHealthy] = await Promise.all([
      targets.isAnyFull(dropped),
      this.#resends < maxResends && targets.isAnyHealthy(dropped),
    ]);
    if (isFull) {
      // Full tiers are normal under heavy writes. Wait for space instead of dropping a replica.
      const isComing = isStrict || (await targets.spaceOutlook(this.#inode)).space === "coming";
      if (isComing || spaceWait?.isLeaderInformed !== true) {
        throw new WeirError("NoSpace", `Cannot write inode ${this.#inode}: a worker is full`);
      }
    }
    // A worker can drop out of the chain and still be healthy, as when a data thread ends on either
    // side. If no other worker can take its place, avoiding it would commit the data with a replica
    // too few. The data is sent to it again instead, up to `maxResends` times.
    if (isHealthy && !isFull && !(await targets.hasOthers(chain))) this.#resends++;
    else {
      targets.avoid(dropped);
      const timeoutMs = endMs - clock.monotonicMs();
      const polls = new Retry(policies.reconnect, { clock, timeoutMs });
      while (!(await targets.hasOthers(chain))) {
        if (!isStrict) {
          warnOfLoss();
          return;
        }
        if (!(await polls.again())) break;
      }
    }
    const reason = `only ${writer.workers.length} of ${required} required replicas were written`;
    throw new TooFewReplicas("Unavailable", `Cannot write inode ${this.#inode}: ${reason}`);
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
   * Runs a commit. From then on the masters may reference the block file, so it is marked as not to
   * be discarded, unless the commit was definitely rejected.
   */
  async #runCommit<T>(commit: (holders: readonly WorkerId[]) => Promise<T>): Promise<T> {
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
  async #makeDurable(blockFile: BlockFile): Promise<boolean> {
    const { writer, onDisk = [] } = blockFile;
    if (this.#isMemoryOnly() || isWholeOnDisk(writer)) return true;
    if (writer.workers.some((each) => onDisk.includes(each))) return true;
    const { writeId, token } = this.#lease.held!;
    const id = { inode: this.#blockFileInode, writeId };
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
    const blockFile = this.#blockFile;
    this.#blockFile = undefined;
    if (blockFile !== undefined) discard(blockFile);
  }

  /** Disconnects from the workers, which keep the flushed data. */
  abandon(): void {
    void this.#blockFile?.writer.abort().catch(() => undefined);
  }

  async #open({ retry, endMs, wait }: Attempts, whole?: WholeContent): Promise<BlockFile> {
    if (this.#isSealed) await this.#lease.renew();
    this.#isSealed = false;
    const writeReplicas = this.#writeReplicas();
    const attempt = retry.failures;
    const chain = await this.#targets.chain({ inode: this.#inode, writeReplicas, attempt });
    this.#isWriteIdSpent = whole !== undefined;
    const extendedMs = Math.max(endMs, this.#targets.clock.monotonicMs() + wait.leftMs);
    const writer = await this.#openOn(chain, { resumeAt: 0, endMs: extendedMs, whole });
    const base = this.#sent;
    return { writer, chain, base, writes: [], named: false, unsynced: false, isScattered: false };
  }

  async #openOn(
    chain: readonly WorkerId[],
    {
      resumeAt,
      endMs,
      whole,
    }: { resumeAt: number; endMs: number; whole?: WholeContent | undefined },
  ): Promise<BlockFileWriter> {
    const { clock, blockFiles } = this.#targets;
    const { writeId, token } = this.#lease.held!;
    const abort = new AbortController();
    const cancelTimer = clock.after(Math.max(1, endMs - clock.monotonicMs()), () =>
      abort.abort(deadlineExceeded(this.#inode)),
    );
    try {
      return await blockFiles.openBlockFile(
        chain,
        { inode: this.#blockFileInode, writeId },
        { resumeAt, token, signal: abort.signal, whole, isLarge: this.#log.end >= largeBytes },
      );
    } catch (error) {
      // An aborted call reports only `Cancelled`, so check the signal to tell whether it timed out.
      const isLate = abort.signal.aborted;
      await this.#targets.distrustUnresponsive(chain);
      // Avoid the chain's first worker even if it passed the RPC probe: it may be cut off from
      // NATS.
      if (isLate || isSilence(error) || error instanceof NeverReached)
        this.#targets.avoid(chain.slice(0, 1));
      throw isLate ? deadlineExceeded(this.#inode) : error;
    } finally {
      cancelTimer();
    }
  }

  /**
   * Extends the deadline if needed to leave time for one retry, because a slow disk may have used
   * it all up on the first attempt.
   */
  #withTimeForAnother(endMs: number): number {
    const { clock, operationTimeoutMs } = this.#targets;
    return Math.max(endMs, clock.monotonicMs() + operationTimeoutMs / 3);
  }

  /** Prepares to resend uncommitted data to another chain, under a new write id. */
  async #replace(error: unknown, { retry, endMs, wait }: Attempts): Promise<void> {
    const { clock, logger } = this.#targets;
    const failure = toWeirError(error, `Cannot write inode ${this.#inode}`);
    if (!isRetryable(failure)) throw failure;
    // Any silent worker could take the data once it responds again.
    if (isSilence(failure)) wait.extend();
    else if (!hasCode(failure, "Corrupt", "Internal", "ProtocolError"))
      await wait.extendIfSilent("any");
    if (clock.monotonicMs() >= endMs && wait.leftMs === 0) throw failure;
    const old = this.#blockFile;
    this.#blockFile = undefined;
    // Discard the failed block file before the backoff, since other writers may need its space.
    if (old !== undefined) discard(old);
    logger.warn(
      { inode: this.#inode, error: failure.message },
      "replication chain failed; retrying with another one",
    );
    await retry.pause();
    // If the block file was never opened, no data exists under its write id, so the retry can reuse
    // the id. A rejected block token is the exception: a new write id comes with a new token.
    if (old === undefined && !this.#isWriteIdSpent && failure.code !== "Unauthenticated") return;
    if (old !== undefined) {
      this.#hasUnsyncedSealed ||= old.unsynced;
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
    const old = this.#blockFile;
    this.#blockFile = undefined;
    this.#sent = this.#published;
    if (old !== undefined) {
      discard(old);
      this.#hasUnsyncedSealed ||= old.unsynced;
      this.#isFirst &&= !old.named;
    }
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
  async #syncHolders(blockFile: BlockFile): Promise<boolean> {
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

/**
 * Abandons a block file without waiting. Flushed data stays if a commit may refer to it; the leader
 * deletes it later if none does.
 */
function discard({ writer, named }: BlockFile): void {
  const gone = named ? writer.abort() : writer.close({ keep: false });
  gone.catch(() => undefined);
}

/** Returns whether a retry on another chain may succeed. */
function isRetryable(failure: WeirError): boolean {
  return hasCode(
    failure,
    ...(["Unavailable", "DeadlineExceeded", "Busy", "Unauthenticated"] as const),
    ...(["NotFound", "Stale", "Corrupt", "ProtocolError", "Internal"] as const),
  );
}

function deadlineExceeded(inode: InodeId): WeirError {
  return new WeirError(
    "DeadlineExceeded",
    `Cannot write inode ${inode}: timed out waiting for workers to accept the data`,
  );
}
