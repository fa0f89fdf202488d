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
import { areEqual, type BlockFile } from "./block-file.ts";
import { syncData, copyRange, removeFile } from "./data-files.ts";
import type { TierDirectory } from "../tiers/directory.ts";
import { rename } from "node:fs/promises";
import { readFully } from "./block-reader.ts";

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
export interface LentBlockFile extends Pick<BlockFileSink, "close" | "abort"> {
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
  readonly #blockStore: BlockStore;
  readonly #sinks = new Map<string, StoreSink>();
  /** Serializes open and sync calls per block file. */
  readonly #openings = new Map<string, Promise<unknown>>();
  #writtenBytes = 0;
  #isStopping = false;

  constructor(blockStore: BlockStore) {
    this.#blockStore = blockStore;
  }

  /** Bytes that were appended since the start. */
  get writtenBytes(): number {
    return this.#writtenBytes;
  }

  /**
   * Opens a block file for appending at `resumeAt`.
   * @throws WeirError `InvalidArgument` if `resumeAt` is not its current length; `NotFound` if
   * resuming a missing file
   */
  open(id: BlockFileId, { resumeAt }: { resumeAt: number }): Promise<BlockFileSink> {
    return this.#serialized(blockFileName(id), () => this.#open(id, resumeAt));
  }

  /**
   * Stores a complete, unpersisted block file in one call, without fsync. Small block files go into
   * a shared pack file, where concurrent calls are combined into one write. Idempotent. `bytes`
   * must not change until the call ends.
   * @throws WeirError `InvalidArgument` if it exists with other content; `NoSpace`; `Unavailable`
   */
  put(id: BlockFileId, bytes: Uint8Array): Promise<void> {
    return this.#serialized(blockFileName(id), async () => {
      const found = await this.#blockStore.lookUp(id);
      const isRepeated = found !== undefined && hasContent(found, bytes);
      if (isRepeated && found.kept && found.writers === 0) return;
      const mayPack = !found && !this.#isStopping && this.#blockStore.isPackable(bytes.length);
      if (mayPack && (await this.#blockStore.put(id, bytes, { loaded: false }))) {
        this.#writtenBytes += bytes.length;
        return;
      }
      // Fall back to a normal writer, which can also move the block file to another disk if one is
      // full.
      const sink = await this.#open(id, isRepeated ? bytes.length : 0);
      try {
        // On a retried call the data is already stored, but may have been marked clean since. Force
        // a sync to save that it is dirty again, because a flush without sync does nothing when
        // there is no new data.
        await (isRepeated ? sink.flush({ sync: true }) : sink.append(bytes));
        await sink.close({ keep: true });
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
    return this.#serialized(key, async () => {
      await this.#sinks.get(key)?.abort();
      if ((await this.#blockStore.lookUp(id)) !== undefined) return undefined;
      const blockFile = await this.#blockStore.create(id, { loaded: false, kept: true, bytes: 0 });
      if (isShared(blockFile.directory)) return this.#sinkOf(blockFile, { isNew: true });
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
    return this.#serialized(key, async () => {
      const isSynced = (await this.#sinks.get(key)?.syncUnlessEnded({ toDisk })) === true;
      const blockFile = await this.#blockStore.lookUp(id);
      if (blockFile === undefined) throw missing("this worker has no replica");
      const dirtyBytes = blockFile.kept ? blockFile.soundLength : 0;
      if (dirtyBytes < (end ?? 0))
        throw missing(`it has ${dirtyBytes} dirty bytes, expected ${end}`);
      if (!isSynced) await this.#blockStore.sync(blockFile, { toDisk });
      if (toDisk && !blockFile.directory.persistent) {
        throw new WeirError("NoSpace", `Cannot sync block file "${key}": no disk tier has space`);
      }
    });
  }

  /** Aborts all writers and refuses new ones, so that no more data is acknowledged. */
  async stop(): Promise<void> {
    this.#isStopping = true;
    await Promise.allSettled(this.#openings.values());
    await this.close();
  }

  /** Aborts all writers, preserving their flushed data. */
  async close(): Promise<void> {
    await Promise.allSettled([...this.#sinks.values()].map((sink) => sink.stop()));
  }

  async #serialized<T>(key: string, open: () => Promise<T>): Promise<T> {
    const before = this.#openings.get(key) ?? Promise.resolve();
    const opening = before.then(open, open);
    this.#openings.set(key, opening);
    try {
      return await opening;
    } finally {
      if (this.#openings.get(key) === opening) this.#openings.delete(key);
    }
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
      found ?? (await this.#blockStore.create(id, { loaded: false, kept: true, bytes: 0 }));
    const sink = await this.#sinkOf(blockFile, { isNew: found === undefined });
    blockFile.isOwn = true;
    return sink;
  }

  async #sinkOf(blockFile: BlockFile, { isNew }: { isNew: boolean }): Promise<StoreSink> {
    const { key } = blockFile;
    this.#blockStore.keep(blockFile);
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
        onAppend: (bytes) => {
          this.#writtenBytes += bytes;
        },
        onEnd: () => {
          this.#sinks.delete(key);
        },
      });
      this.#sinks.set(key, sink);
      return sink;
    } catch (error) {
      blockFile.writers -= 1;
      if (isNew) this.#blockStore.drop(blockFile);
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

class StoreSink implements BlockFileSink, LentBlockFile {
  readonly #blockStore: BlockStore;
  readonly #blockFile: BlockFile;
  readonly #onAppend: (bytes: number) => void;
  readonly #onEnd: () => void;
  /** The state when this writer opened the block file. */
  readonly #opened: SinkState;
  /** The state visible to readers. */
  #flushed: SinkState;
  /** Running checksums of streamed data. */
  readonly #growing: GrowingBlocks;
  #file: TierFile;
  #length: number;
  /** Space reserved after `#length`, which a short-circuit client may already have written. */
  #lentBytes = 0;
  #ended = false;
  #isStopped = false;
  /** Operations run one after the other. */
  #queue: Promise<unknown> = Promise.resolve();

  constructor(options: {
    blockStore: BlockStore;
    blockFile: BlockFile;
    file: TierFile;
    onAppend: (bytes: number) => void;
    onEnd: () => void;
  }) {
    this.#blockStore = options.blockStore;
    this.#blockFile = options.blockFile;
    this.#file = options.file;
    this.#length = options.blockFile.prefixLength;
    this.#onAppend = options.onAppend;
    this.#onEnd = options.onEnd;
    this.#opened = { length: this.#length, blocks: new Map(options.blockFile.blocks) };
    this.#flushed = this.#opened;
    this.#growing = new GrowingBlocks(options.blockFile.blockSizeBytes);
  }

  get length(): number {
    return this.#length;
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
      this.#onAppend(chunk.length);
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
      const { ino: fileId } = await this.#file.stat();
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
      await this.#flush(options, blocks);
      this.#blockStore.shrink(this.#blockFile, this.#lentBytes);
      this.#lentBytes = 0;
      this.#onAppend(addedBytes);
    });
  }

  close(options: { keep: boolean }): Promise<void> {
    return this.#serialized(async () => {
      if (this.#ended) return;
      try {
        if (options.keep) {
          this.#check();
          await this.#flush({ sync: false });
          await this.#rollBack(this.#flushed);
        } else {
          await this.#rollBack(this.#opened);
        }
        // The client closed the file properly and can no longer write to it, so the next writer may
        // append in place instead of making a copy.
        this.#blockFile.isOwn = true;
      } finally {
        await this.#end();
      }
    });
  }

  abort(): Promise<void> {
    return this.#serialized(async () => {
      if (this.#ended) return;
      try {
        await this.#rollBack(this.#flushed);
      } finally {
        await this.#end();
      }
    });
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

  /**
   * Makes the appended data visible to readers. For a short-circuit write, `written` lists the
   * blocks that the client wrote directly.
   */
  async #flush(
    options: { sync: boolean },
    written?: ReadonlyMap<number, BlockInfo>,
  ): Promise<void> {
    const blockFile = this.#blockFile;
    if (this.#length === this.#flushed.length && !options.sync) return;
    if (options.sync) await syncData(blockFile, this.#file);
    await this.#blockStore.publish(blockFile, written ?? this.#growing.infos(), options);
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
    await this.#file.truncate(state.length);
    this.#blockStore.shrink(blockFile, releasedBytes);
    this.#length = state.length;
    this.#lentBytes = 0;
  }

  async #end(): Promise<void> {
    this.#ended = true;
    this.#blockFile.writers -= 1;
    this.#onEnd();
    await this.#file.close();
  }
}

/**
 * Replaces the data file with a copy of its flushed bytes. A stalled short-circuit writer that
 * still has the old file open can then no longer corrupt the replica. Open readers keep the old
 * file.
 * @throws WeirError `NoSpace`, or a disk error
 */
async function copyToOwnFile(blockStore: BlockStore, blockFile: BlockFile): Promise<void> {
  const { path, key, directory, prefixLength } = blockFile;
  if (!blockStore.grow(blockFile, prefixLength)) {
    throw new WeirError("NoSpace", `Cannot copy block file "${key}": its tier is full`);
  }
  const copy = `${path}.copy`;
  const replace = async (): Promise<void> => {
    const source = await directory.openFile(path, "r");
    try {
      const target = await directory.openFile(copy, "w");
      try {
        // Copy in chunks, because a single long call could exceed the disk timeout and mark the
        // disk as hung.
        await copyRange({ source, target, from: 0, to: prefixLength, read: readFully }, 0);
        await target.truncate(prefixLength);
        if (directory.persistent) await target.datasync();
      } finally {
        await target.close();
      }
    } finally {
      await source.close();
    }
    await directory.call(() => rename(copy, path));
    blockFile.isOwn = true;
  };
  try {
    await blockStore.placement.exclusively(blockFile, replace);
  } catch (error) {
    await removeFile(directory, copy).catch(() => undefined);
    throw error;
  } finally {
    blockStore.shrink(blockFile, prefixLength);
  }
}
