/**
 * Appends to block files, for both streamed and short-circuit writes.
 *
 * Invariants
 * 1. A block file has one writer. A new writer aborts the old one, whose flushed data remains.
 * 2. Space is reserved as data arrives. A block file that outgrows its tier moves to another.
 * 3. Readers see exactly the flushed data.
 * 4. If a client may still have the file open, the next writer continues in a copy.
 * 5. A packed block file moves to a file of its own before a writer opens it.
 */
import { assert } from "../../lib/assert.ts";
import { writeAll } from "../../lib/os/file-io.ts";
import { type BlockInfo, GrowingBlocks } from "../../blocks/block-checksums.ts";
import {
  type BlockFileId,
  type BlockFileSink,
  blockFileName,
  type FlushOptions,
} from "../../blocks/types.ts";
import { toWeirError, WeirError } from "../../lib/errors.ts";
import type { TierFile } from "../../lib/os/guarded-file.ts";
import type { BlockStore } from "./block-store.ts";
import { areEqual, type BlockFile } from "../block-files/block-file.ts";
import { syncData } from "../block-files/data-files.ts";
import { syncBlockFile } from "./syncs.ts";
import { isFullDisk } from "../tiers/disk-errors.ts";
import type { TierDirectory } from "../tiers/directory.ts";
import { copyToOwnFile } from "./own-file.ts";
import { WriteOut } from "../block-files/write-out.ts";
import { Turns } from "./turns.ts";

/** A large write goes to a disk only if that has room for this much more. */
const diskRoomBytes = 8 * 1024 * 1024;

/** The data file of a short-circuit write. */
export interface LentFile {
  readonly directory: TierDirectory;
  readonly path: string;
  /** Inode number of the data file (`st_ino`). */
  readonly fileId: number;
  /** Space is reserved for bytes [0, end). */
  readonly end: number;
}

/** A block file that a co-located client writes directly and sequentially. */
export interface LentBlockFile
  extends Required<Pick<BlockFileSink, "preferDisk" | "close" | "abort">> {
  /**
   * Reserves space for the file to grow to `max` bytes if its current tier has that much. Otherwise
   * reserves space for `min` bytes, moving the file if necessary.
   * @throws WeirError `NoSpace`
   */
  makeSpace(ends: { readonly min: number; readonly max: number }): Promise<LentFile>;
  /**
   * Makes the blocks that the client has written visible to readers, and releases unused reserved
   * space.
   * @throws WeirError `InvalidArgument` if the blocks do not match the file
   */
  publish(
    blocks: ReadonlyMap<number, BlockInfo>,
    options: { readonly sync: boolean },
  ): Promise<void>;
}

/** Tracks the open writers of a block store. */
export class BlockFileWriters {
  /** Bytes that were appended since the start. */
  writtenBytes = 0;
  readonly #blockStore: BlockStore;
  readonly #sinks = new Map<string, StoreSink>();
  /** Serializes open and sync calls per block file. */
  readonly #openings = new Turns();
  #isStopping = false;

  constructor(blockStore: BlockStore) {
    this.#blockStore = blockStore;
  }

  /**
   * Opens a block file for appending at `resumeAt`.
   * @throws WeirError `InvalidArgument` if `resumeAt` is not its current length; `NotFound` if
   * resuming a missing file
   */
  open(id: BlockFileId, { resumeAt }: { resumeAt: number }): Promise<BlockFileSink> {
    return this.#openings.run(id, () => this.#open(id, resumeAt));
  }

  /**
   * Stores a complete, unpersisted block file in one call. Small block files go into a shared pack
   * file, where concurrent calls are combined into one write. Idempotent. `bytes` must not change
   * until the call ends. Returns whether the block file is now synced in a disk tier.
   * @param options.toDisk Prefers a disk tier to memory.
   * @throws WeirError `InvalidArgument` if it exists with other content; `NoSpace`; `Unavailable`
   */
  put(id: BlockFileId, bytes: Uint8Array, { sync = false, toDisk = false } = {}): Promise<boolean> {
    const isOnDisk = () => sync && this.#blockStore.peek(id)?.directory.persistent === true;
    return this.#openings.run(id, async () => {
      const found = await this.#blockStore.lookUp(id);
      const isRepeated = found !== undefined && hasContent(found, bytes);
      if (isRepeated && found.dirty && found.writers === 0 && !sync) return false;
      const mayPack = !found && !this.#isStopping && this.#blockStore.isPackable(bytes.length);
      if (mayPack && (await this.#blockStore.put(id, bytes, { loaded: false, sync, toDisk }))) {
        this.writtenBytes += bytes.length;
        return isOnDisk();
      }
      // Fall back to a normal writer, which can also move the block file to another disk if one is
      // full.
      const sink = await this.#open(id, isRepeated ? bytes.length : 0);
      try {
        // On a retried call the data is already stored, but may have been marked clean since. Force
        // a sync to save that it is dirty again, because a flush without sync does nothing when
        // there is no new data.
        if (!isRepeated) await sink.append(bytes);
        if (isRepeated || sync) await sink.flush({ sync: true });
        await sink.close({ keep: true });
        return isOnDisk();
      } finally {
        await sink.abort();
      }
    });
  }

  /**
   * Creates a block file that a client on this machine will write directly. Returns undefined if it
   * already exists, or if the client cannot access the directory chosen for it.
   * @throws WeirError `NoSpace`
   */
  lend(
    id: BlockFileId,
    isShared: (directory: TierDirectory) => boolean,
  ): Promise<LentBlockFile | undefined> {
    const key = blockFileName(id);
    return this.#openings.run(id, async () => {
      await this.#sinks.get(key)?.abort();
      if ((await this.#blockStore.lookUp(id)) !== undefined) return undefined;
      const blockFile = await this.#blockStore.create(id, { loaded: false, dirty: true, bytes: 0 });
      // A client that lacks access to some disk could not follow its file there.
      const mayMove = this.#blockStore.tiers
        .flatMap(({ directories }) => directories)
        .every((each) => isShared(each) || each.failure !== undefined);
      if (isShared(blockFile.directory)) return this.#sinkOf(blockFile, { isNew: true, mayMove });
      this.#blockStore.drop(blockFile);
      return undefined;
    });
  }

  /**
   * Fsyncs a block file if it is in a disk tier, whether or not it is open for writing. With
   * `toDisk`, a block file in memory is first moved to disk.
   * @throws WeirError `NotFound` if it is missing or has fewer than `end` dirty bytes; `NoSpace`;
   *   `Unavailable`
   */
  sync(id: BlockFileId, end?: number, { toDisk = false } = {}): Promise<void> {
    const key = blockFileName(id);
    const missing = (reason: string) =>
      new WeirError("NotFound", `Cannot sync block file "${key}": ${reason}`);
    return this.#openings.run(id, async () => {
      const isSynced = (await this.#sinks.get(key)?.syncUnlessEnded({ toDisk })) === true;
      const blockFile = await this.#blockStore.lookUp(id);
      if (blockFile === undefined) throw missing("this worker has no replica");
      const dirtyBytes = blockFile.dirty ? blockFile.soundLength : 0;
      if (dirtyBytes < (end ?? 0))
        throw missing(`it has ${dirtyBytes} dirty bytes, expected ${end}`);
      if (!isSynced) await syncBlockFile(this.#blockStore, blockFile, { toDisk });
      if (toDisk && !blockFile.directory.persistent) {
        throw new WeirError("NoSpace", `Cannot sync block file "${key}": no disk tier has space`);
      }
    });
  }

  /** Aborts all writers and refuses new ones, so that no more data is acknowledged. */
  async stop(): Promise<void> {
    this.#isStopping = true;
    await this.#openings.settle();
    await this.close();
  }

  /** Aborts all writers, preserving their flushed data. */
  async close(): Promise<void> {
    await Promise.allSettled([...this.#sinks.values()].map((sink) => sink.stop()));
  }

  async #open(id: BlockFileId, resumeAt: number): Promise<BlockFileSink> {
    const key = blockFileName(id);
    const operation = `Cannot write block file "${key}"`;
    await this.#sinks.get(key)?.abort();
    let found = await this.#blockStore.lookUp(id);
    for (; found?.exclusiveLock !== undefined; found = this.#blockStore.peek(id))
      await found.exclusiveLock;
    const length = found?.prefixLength ?? 0;
    if (found?.loaded === true || length !== resumeAt) {
      throw new WeirError(
        found === undefined ? "NotFound" : "InvalidArgument",
        `${operation} at ${resumeAt}: it has ${length} bytes`,
      );
    }
    const blockFile =
      found ?? (await this.#blockStore.create(id, { loaded: false, dirty: true, bytes: 0 }));
    const sink = await this.#sinkOf(blockFile, { isNew: found === undefined });
    blockFile.isOwn = true;
    return sink;
  }

  async #sinkOf(
    blockFile: BlockFile,
    { isNew, mayMove = true }: { isNew: boolean; mayMove?: boolean },
  ): Promise<StoreSink> {
    const { key } = blockFile;
    this.#blockStore.markDirty(blockFile);
    blockFile.writers += 1;
    try {
      if (this.#isStopping) throw new WeirError("Unavailable", "The worker is stopping");
      // Append in place only if no client can have the file open; otherwise continue in a copy. A
      // client that reads the file directly would see the new bytes before they are flushed.
      const isFree = blockFile.isOwn && blockFile.leases === 0;
      if (blockFile.record) await this.#blockStore.placement.rewrite(blockFile, "unpack");
      else if (!isNew && !isFree) await copyToOwnFile(this.#blockStore, blockFile);
      const file = await blockFile.directory.openForPieces(blockFile.path, isNew ? "w+" : "r+");
      const sink = new StoreSink({
        blockStore: this.#blockStore,
        blockFile,
        file,
        mayMove,
        onAppend: (bytes) => (this.writtenBytes += bytes),
        onEnd: () => this.#sinks.delete(key),
      });
      this.#sinks.set(key, sink);
      return sink;
    } catch (error) {
      blockFile.writers -= 1;
      if (isNew) this.#blockStore.drop(blockFile);
      if (isNew && isFullDisk(error)) blockFile.directory.noteError(error, "write");
      throw toWeirError(error, `Cannot write block file "${key}"`);
    }
  }
}

/** Whether an intact block file has the length and checksums of `bytes`. */
function hasContent(blockFile: BlockFile, bytes: Uint8Array): boolean {
  if (blockFile.soundLength !== bytes.length) return false;
  const blocks = new GrowingBlocks(blockFile.blockSizeBytes);
  blocks.add(0, bytes);
  return [...blocks.infos()].every(([i, block]) => areEqual(block, blockFile.blocks.get(i)!));
}

type SinkState = { readonly length: number; readonly blocks: ReadonlyMap<number, BlockInfo> };

interface SinkOptions {
  readonly blockStore: BlockStore;
  readonly blockFile: BlockFile;
  readonly file: TierFile;
  /** Whether `preferDisk` may move the file. */
  readonly mayMove: boolean;
  readonly onAppend: (bytes: number) => void;
  readonly onEnd: () => void;
}

class StoreSink implements BlockFileSink, LentBlockFile {
  readonly #options: SinkOptions;
  readonly #blockStore: BlockStore;
  readonly #blockFile: BlockFile;
  /** The state when this writer opened the block file. */
  readonly #opened: SinkState;
  /** The state visible to readers. */
  #flushed: SinkState;
  /** Running checksums of streamed data. */
  readonly #growing: GrowingBlocks;
  /** Blocks that a short-circuit client has written, until a flush of them succeeds. */
  readonly #written = new Map<number, BlockInfo>();
  /** Set by `preferDisk`. */
  #writeOut: WriteOut | undefined;
  #file: TierFile;
  #length: number;
  /** Space reserved after `#length`, which a short-circuit client may already have written. */
  #lentBytes = 0;
  #ended = false;
  #isStopped = false;
  /** Operations run one after the other. */
  #queue: Promise<unknown> = Promise.resolve();

  constructor(options: SinkOptions) {
    this.#options = options;
    this.#blockStore = options.blockStore;
    this.#blockFile = options.blockFile;
    this.#file = options.file;
    this.#length = options.blockFile.prefixLength;
    this.#opened = { length: this.#length, blocks: new Map(options.blockFile.blocks) };
    this.#flushed = this.#opened;
    this.#growing = new GrowingBlocks(options.blockFile.blockSizeBytes);
  }

  get length(): number {
    return this.#length;
  }

  preferDisk(): Promise<void> {
    return this.#serialized(async () => {
      this.#check();
      if (this.#writeOut !== undefined) return;
      const blockFile = this.#blockFile;
      this.#writeOut = new WriteOut(blockFile);
      if (!this.#options.mayMove) return;
      // A failed move leaves the block file in memory, and has recorded any fault of the disk.
      const moving = this.#blockStore.placement.continueOnDisk(blockFile, diskRoomBytes);
      if (!(await moving.catch(() => false))) return;
      this.#blockStore.shrink(blockFile, diskRoomBytes);
      await this.#reopen();
    });
  }

  append(chunk: Uint8Array): Promise<void> {
    return this.#serialized(async () => {
      this.#check();
      if (!this.#blockStore.grow(this.#blockFile, chunk.length)) await this.#move(chunk.length);
      // The disk can be full despite the reservation, because free space is measured only
      // periodically. In that case, move the block file to another disk and retry.
      while (!(await this.#tryWrite(chunk))) await this.#move(chunk.length);
      this.#growing.add(this.#length, chunk, this.#blockFile.blocks);
      this.#length += chunk.length;
      this.#options.onAppend(chunk.length);
      this.#writeOut?.advance(this.#file, this.#length);
    });
  }

  flush(options: FlushOptions): Promise<void> {
    return this.#serialized(async () => {
      this.#check();
      if (options.toDisk === true) await this.#moveToDisk();
      await this.#flush(options);
    });
  }

  /**
   * Flushes and fsyncs the data written so far, on behalf of a separate sync RPC. Returns false if
   * this writer has already closed.
   */
  syncUnlessEnded({ toDisk }: { toDisk: boolean }): Promise<boolean> {
    return this.#serialized(async () => {
      if (this.#ended) return false;
      this.#check();
      if (toDisk) await this.#moveToDisk();
      const { revision, syncedRevision } = this.#blockFile;
      const isSynced = syncedRevision === revision && this.#length === this.#flushed.length;
      if (!isSynced) await this.#flush({ sync: true });
      return true;
    });
  }

  makeSpace({ min, max }: { min: number; max: number }): Promise<LentFile> {
    return this.#serialized(async () => {
      this.#check();
      const blockFile = this.#blockFile;
      const needed = min - this.#length - this.#lentBytes;
      const wished = Math.max(needed, max - this.#length - this.#lentBytes);
      if (needed > 0) {
        const isWished = this.#blockStore.grow(blockFile, wished);
        if (!isWished && !this.#blockStore.grow(blockFile, needed)) await this.#move(needed);
        this.#lentBytes += isWished ? wished : needed;
      }
      const { directory, path } = blockFile;
      const { ino: fileId, size } = await this.#file.stat();
      this.#writeOut?.advance(this.#file, size);
      return { directory, path, fileId, end: this.#length + this.#lentBytes };
    });
  }

  publish(blocks: ReadonlyMap<number, BlockInfo>, options: { sync: boolean }): Promise<void> {
    return this.#serialized(async () => {
      this.#check();
      const length = await this.#lengthWith(blocks);
      const addedBytes = length - this.#length;
      this.#length = length;
      this.#lentBytes -= addedBytes;
      this.#blockFile.directory.writtenBytes += addedBytes;
      for (const [index, block] of blocks) this.#written.set(index, block);
      await this.#flush(options);
      this.#blockStore.shrink(this.#blockFile, this.#lentBytes);
      this.#lentBytes = 0;
      this.#options.onAppend(addedBytes);
    });
  }

  close(options: { keep: boolean }): Promise<void> {
    return this.#endAfter(async () => {
      if (options.keep) {
        this.#check();
        // If the sidecar cannot be written, a retry must not find the data and take it for stored.
        await this.#flush({ sync: false }).finally(() => this.#rollBack(this.#flushed));
      } else {
        await this.#rollBack(this.#opened);
      }
      // The client closed the file properly and can no longer write to it, so the next writer may
      // append in place instead of making a copy.
      this.#blockFile.isOwn = true;
    });
  }

  abort(): Promise<void> {
    return this.#endAfter(() => this.#rollBack(this.#flushed));
  }

  /** Like `abort`, but later calls fail with an error that makes the client try another worker. */
  stop(): Promise<void> {
    this.#isStopped = true;
    return this.abort();
  }

  get #operation(): string {
    return `Cannot write block file "${this.#blockFile.key}"`;
  }

  #check(): void {
    if (this.#ended && this.#isStopped) {
      throw new WeirError("Unavailable", `${this.#operation}: the worker is stopping`);
    }
    if (this.#ended) {
      throw new WeirError(
        "LeaseLost",
        `${this.#operation}: it is closed, or a later writer took over`,
      );
    }
    if (this.#blockFile.dropped) {
      throw new WeirError("NotFound", `${this.#operation}: it was dropped`);
    }
  }

  #serialized<T>(action: () => Promise<T>): Promise<T> {
    const turn = this.#queue.then(action, action);
    this.#queue = turn.catch(() => undefined);
    return turn;
  }

  /** Writes a chunk. If the disk is full, releases its reservation and returns false. */
  async #tryWrite(chunk: Uint8Array): Promise<boolean> {
    try {
      await writeAll(this.#file, chunk, this.#length);
      return true;
    } catch (error) {
      this.#blockStore.shrink(this.#blockFile, chunk.length);
      this.#blockFile.directory.noteError(error, "write");
      const known = toWeirError(error, this.#operation);
      if (known.code !== "NoSpace") throw known;
      return false;
    }
  }

  async #move(bytes: number): Promise<void> {
    await this.#blockFile.backgroundSync;
    // A move verifies only flushed bytes. The disk may have lost the others, and an fsync of the
    // copy would succeed. The writer still has them.
    if (this.#blockFile.hasFailedSync && this.#length + this.#lentBytes > this.#flushed.length) {
      throw new WeirError("Unavailable", `${this.#operation}: a sync failed, so data may be lost`);
    }
    await this.#blockStore.move(this.#blockFile, bytes);
    await this.#reopen();
  }

  async #moveToDisk(): Promise<void> {
    // Do not move the file while a short-circuit client may be writing to its reserved space.
    if (this.#blockFile.directory.persistent || this.#lentBytes > 0) return;
    if (await this.#blockStore.placement.moveToDisk(this.#blockFile)) await this.#reopen();
  }

  async #reopen(): Promise<void> {
    await this.#file.close();
    this.#file = await this.#blockFile.directory.openForPieces(this.#blockFile.path, "r+");
  }

  /** Validates the blocks that a client wrote and returns the resulting length. */
  async #lengthWith(blocks: ReadonlyMap<number, BlockInfo>): Promise<number> {
    const { blockSizeBytes } = this.#blockFile;
    let length = this.#length;
    for (const [index, block] of [...blocks].sort(([a], [b]) => a - b)) {
      const end = index * blockSizeBytes + block.length;
      const isNext = index === Math.floor(length / blockSizeBytes);
      if (!isNext || block.length > blockSizeBytes || end < length) {
        throw this.#invalidBlocks(`block ${index} is not contiguous with the existing data`);
      }
      length = end;
    }
    const space = this.#length + this.#lentBytes;
    if (length > space) throw this.#invalidBlocks(`only ${space} of ${length} bytes are reserved`);
    const { size } = await this.#file.stat();
    if (length > size) throw this.#invalidBlocks(`its file has ${size} bytes, not ${length}`);
    return length;
  }

  #invalidBlocks(reason: string): WeirError {
    return new WeirError("InvalidArgument", `${this.#operation}: ${reason}`);
  }

  /** Makes the appended data visible to readers. */
  async #flush(options: { sync: boolean }): Promise<void> {
    const blockFile = this.#blockFile;
    if (this.#length === this.#flushed.length && !options.sync) return;
    const { revision } = blockFile;
    if (options.sync) await syncData(blockFile, this.#file);
    const blocks = this.#written.size > 0 ? this.#written : this.#growing.infos();
    await this.#blockStore.publish(blockFile, blocks, options);
    assert(blockFile.prefixLength === this.#length, "a flush acknowledges unreadable bytes");
    const mustBeSynced = options.sync && blockFile.directory.persistent && !blockFile.dropped;
    assert(!mustBeSynced || blockFile.syncedRevision > revision, "an fsync misses the metadata");
    this.#written.clear();
    this.#growing.settle(this.#length);
    this.#flushed = { length: this.#length, blocks: new Map(blockFile.blocks) };
  }

  /** Rolls the block file back to an earlier state. */
  async #rollBack(state: SinkState): Promise<void> {
    const blockFile = this.#blockFile;
    if (blockFile.dropped) return;
    if (state.length === 0) {
      this.#blockStore.drop(blockFile);
      return;
    }
    const releasedBytes = this.#length + this.#lentBytes - state.length;
    if (releasedBytes === 0) return;
    if (state.length < this.#length) {
      // If the block file's metadata file was fsynced before, fsync its replacement too. Otherwise
      // a power failure could restore metadata that lists the truncated data.
      const sync = blockFile.syncedRevision > 0;
      if (sync) await syncData(blockFile, this.#file);
      blockFile.rollBackTo(state.blocks);
      await this.#blockStore.publish(blockFile, state.blocks, { sync });
    }
    assert(blockFile.end <= state.length, "a truncation cuts off readable bytes");
    await this.#file.truncate(state.length);
    this.#blockStore.shrink(blockFile, releasedBytes);
    this.#length = state.length;
    this.#lentBytes = 0;
  }

  #endAfter(last: () => Promise<void>): Promise<void> {
    return this.#serialized(async () => {
      if (!this.#ended) await last().finally(() => this.#end());
    });
  }

  async #end(): Promise<void> {
    this.#ended = true;
    this.#blockFile.writers -= 1;
    this.#options.onEnd();
    // Closing would wait for the disk, which a writer that did not ask for a sync should not do.
    const { backgroundSync } = this.#blockFile;
    if (backgroundSync === undefined) await this.#file.close();
    else void backgroundSync.then(() => this.#file.close()).catch(() => undefined);
  }
}
