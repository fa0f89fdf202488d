/**
 * Appending to containers of this worker: what is sent here, or what a client writes into the file itself.
 *
 * Invariants
 * 1. One writer per container: a later one ends the earlier one, which keeps what it had flushed.
 * 2. Room is taken as data arrives; a container that outgrows its tier moves to the next one that has room.
 * 3. Readers see exactly what was flushed.
 * 4. A file that a client may still write to, or reads, gets no bytes of others: who goes on with the container does so in a copy.
 */
import { type BlockInfo, GrowingBlocks } from "../../blocks/block-checksums.ts";
import {
  type ContainerId,
  type ContainerSink,
  containerName,
  type FlushOptions,
} from "../../blocks/types.ts";
import { toWeirError, WeirError } from "../../lib/errors.ts";
import type { TierFile } from "../../lib/os/guarded-file.ts";
import type { BlockStore } from "./block-store.ts";
import type { Container } from "./block-file.ts";
import { syncData, writeFully } from "./data-files.ts";
import { copyToOwnFile } from "./private-copy.ts";
import type { TierDirectory } from "../tiers/directory.ts";

/** The file of a container that a client writes to itself. */
export interface LentFile {
  readonly directory: TierDirectory;
  readonly path: string;
  /** `st_ino` */
  readonly fileId: number;
  /** There is room for its bytes [0, end). */
  readonly end: number;
}

/** A container whose file a client writes to, from its start and without a gap. */
export interface LentContainer extends Pick<ContainerSink, "close" | "abort"> {
  /**
   * Makes room for bytes [0, `least`), and up to `most` where that costs nothing but cached copies. The file may be another one
   * after that, which has all that was written.
   * @throws WeirError `NoSpace`
   */
  makeRoom(ends: { readonly least: number; readonly most: number }): Promise<LentFile>;
  /**
   * As `flush` of a sink: the client has written these blocks, and those before them. Room that it did not use is given back.
   * @throws WeirError `InvalidArgument` for blocks that cannot be those of the file
   */
  publish(
    blocks: ReadonlyMap<number, BlockInfo>,
    options: { readonly sync: boolean },
  ): Promise<void>;
}

/** The writers of a store. */
export class ContainerWriters {
  readonly #store: BlockStore;
  readonly #sinks = new Map<string, StoreSink>();
  /** Openings wait for each other by container. */
  readonly #openings = new Map<string, Promise<unknown>>();
  #writtenBytes = 0;
  #isStopping = false;

  constructor(store: BlockStore) {
    this.#store = store;
  }

  /** Bytes that were appended since the start. */
  get writtenBytes(): number {
    return this.#writtenBytes;
  }

  /**
   * @throws WeirError `InvalidArgument` when `resumeAt` is not the length of what is there, `NotFound` when nothing is
   * there to resume
   */
  open(id: ContainerId, { resumeAt }: { resumeAt: number }): Promise<ContainerSink> {
    return this.#inTurn(containerName(id), () => this.#open(id, resumeAt));
  }

  /**
   * Makes a container for a client that writes its file itself. `undefined` where something is there already, or the new one does
   * not lie in a directory that `isShared`.
   * @throws WeirError `NoSpace`
   */
  lend(
    id: ContainerId,
    isShared: (directory: TierDirectory) => boolean,
  ): Promise<LentContainer | undefined> {
    const key = containerName(id);
    return this.#inTurn(key, async () => {
      await this.#sinks.get(key)?.abort();
      if ((await this.#store.lookUp(id)) !== undefined) return undefined;
      const container = await this.#store.create(id, { loaded: false, kept: true, bytes: 0 });
      if (isShared(container.directory)) return this.#sinkOf(container, { isNew: true });
      this.#store.drop(container);
      return undefined;
    });
  }

  /**
   * Has what is there of a container on the disk, where its tier is one, whoever wrote it and is gone.
   * With `toDisk` it is moved out of memory first, and `NoSpace` is thrown if that is impossible.
   * @throws WeirError `NotFound`, also where its bytes up to `end` are not kept here; `Unavailable`
   */
  sync(id: ContainerId, end?: number, { toDisk = false } = {}): Promise<void> {
    const key = containerName(id);
    const missing = (why: string) =>
      new WeirError("NotFound", `Cannot sync container "${key}": ${why}`);
    return this.#inTurn(key, async () => {
      const isSynced = (await this.#sinks.get(key)?.syncUnlessEnded({ toDisk })) === true;
      const container = await this.#store.lookUp(id);
      if (container === undefined) throw missing("it is not here");
      const keptBytes = container.kept ? container.soundLength : 0;
      if (keptBytes < (end ?? 0)) throw missing(`${keptBytes} bytes are kept here, wanted ${end}`);
      if (!isSynced) await this.#store.sync(container, { toDisk });
      if (toDisk && !container.directory.persistent) {
        throw new WeirError("NoSpace", `Cannot sync container "${key}": no disk tier can take it`);
      }
    });
  }

  /** As `close`, and refuses new writers, so that no more data is acknowledged. */
  async stop(): Promise<void> {
    this.#isStopping = true;
    await Promise.allSettled(this.#openings.values());
    await this.close();
  }

  /** Ends all writers: what they flushed stays. */
  async close(): Promise<void> {
    await Promise.allSettled([...this.#sinks.values()].map((sink) => sink.abort()));
  }

  async #inTurn<T>(key: string, open: () => Promise<T>): Promise<T> {
    const before = this.#openings.get(key) ?? Promise.resolve();
    const opening = before.then(open, open);
    this.#openings.set(key, opening);
    try {
      return await opening;
    } finally {
      if (this.#openings.get(key) === opening) this.#openings.delete(key);
    }
  }

  async #open(id: ContainerId, resumeAt: number): Promise<ContainerSink> {
    const key = containerName(id);
    const doing = `Cannot write container "${key}"`;
    await this.#sinks.get(key)?.abort();
    let found = await this.#store.lookUp(id);
    for (; found?.stillness !== undefined; found = this.#store.peek(id)) await found.stillness;
    const length = found?.prefixLength ?? 0;
    if (found?.loaded === true || length !== resumeAt) {
      throw new WeirError(
        found === undefined ? "NotFound" : "InvalidArgument",
        `${doing} at ${resumeAt}: it has ${length} bytes`,
      );
    }
    const container =
      found ?? (await this.#store.create(id, { loaded: false, kept: true, bytes: 0 }));
    const sink = await this.#sinkOf(container, { isNew: found === undefined });
    container.isOwn = true;
    return sink;
  }

  async #sinkOf(container: Container, { isNew }: { isNew: boolean }): Promise<StoreSink> {
    const { key } = container;
    const length = container.prefixLength;
    this.#store.keep(container);
    container.writers += 1;
    try {
      if (this.#isStopping) throw new WeirError("Unavailable", "The worker stops");
      // Who has a lease may read the file to its end, wherever that is.
      const isFree = container.isOwn && container.leases === 0;
      if (!isNew && !isFree) await copyToOwnFile(this.#store, container);
      const file = await container.directory.openForPieces(container.path, isNew ? "w+" : "r+");
      const sink = new StoreSink({
        store: this.#store,
        container,
        file,
        length,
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
      container.writers -= 1;
      if (isNew) this.#store.drop(container);
      throw toWeirError(error, `Cannot write container "${key}"`);
    }
  }
}

class StoreSink implements ContainerSink, LentContainer {
  readonly #store: BlockStore;
  readonly #container: Container;
  readonly #onAppend: (bytes: number) => void;
  readonly #onEnd: () => void;
  /** What was there before this writer came. */
  readonly #opened: { readonly length: number; readonly blocks: ReadonlyMap<number, BlockInfo> };
  /** What readers see. */
  #flushed: { readonly length: number; readonly blocks: ReadonlyMap<number, BlockInfo> };
  /** Of what is sent here. */
  readonly #growing: GrowingBlocks;
  #file: TierFile;
  #length: number;
  /** Room behind `#length` that is charged for a client: bytes of its own may lie there. */
  #lentBytes = 0;
  #ended = false;
  /** Operations run one after the other. */
  #queue: Promise<unknown> = Promise.resolve();

  constructor(options: {
    store: BlockStore;
    container: Container;
    file: TierFile;
    length: number;
    onAppend: (bytes: number) => void;
    onEnd: () => void;
  }) {
    this.#store = options.store;
    this.#container = options.container;
    this.#file = options.file;
    this.#length = options.length;
    this.#onAppend = options.onAppend;
    this.#onEnd = options.onEnd;
    this.#opened = { length: options.length, blocks: new Map(options.container.blocks) };
    this.#flushed = this.#opened;
    this.#growing = new GrowingBlocks(options.container.blockSizeBytes);
  }

  get length(): number {
    return this.#length;
  }

  append(chunk: Uint8Array): Promise<void> {
    return this.#inTurn(async () => {
      this.#check();
      if (!this.#store.grow(this.#container, chunk.length)) await this.#move(chunk.length);
      // The file system may be fuller than was known: another one may do.
      while (!(await this.#isWritten(chunk))) await this.#move(chunk.length);
      this.#growing.add(this.#length, chunk, this.#container.blocks);
      this.#length += chunk.length;
      this.#onAppend(chunk.length);
    });
  }

  flush(options: FlushOptions): Promise<void> {
    return this.#inTurn(async () => {
      this.#check();
      if (options.toDisk === true) await this.#moveToDisk();
      await this.#flush(options);
    });
  }

  /** For others than its writer, who may be closing it: false when he came first. */
  syncUnlessEnded({ toDisk }: { toDisk: boolean }): Promise<boolean> {
    return this.#inTurn(async () => {
      if (this.#ended) return false;
      this.#check();
      if (toDisk) await this.#moveToDisk();
      const { revision, syncedRevision } = this.#container;
      const isSynced = syncedRevision === revision && this.#length === this.#flushed.length;
      if (!isSynced) await this.#flush({ sync: true });
      return true;
    });
  }

  makeRoom({ least, most }: { least: number; most: number }): Promise<LentFile> {
    return this.#inTurn(async () => {
      this.#check();
      const container = this.#container;
      const needed = least - this.#length - this.#lentBytes;
      const wished = Math.max(needed, most - this.#length - this.#lentBytes);
      if (needed > 0) {
        const isWished = this.#store.grow(container, wished);
        if (!isWished && !this.#store.grow(container, needed)) await this.#move(needed);
        this.#lentBytes += isWished ? wished : needed;
      }
      const { directory, path } = container;
      const { ino: fileId } = await this.#file.stat();
      return { directory, path, fileId, end: this.#length + this.#lentBytes };
    });
  }

  publish(blocks: ReadonlyMap<number, BlockInfo>, options: { sync: boolean }): Promise<void> {
    return this.#inTurn(async () => {
      this.#check();
      const length = await this.#lengthWith(blocks);
      const addedBytes = length - this.#length;
      this.#length = length;
      this.#lentBytes -= addedBytes;
      await this.#flush(options, blocks);
      this.#store.shrink(this.#container, this.#lentBytes);
      this.#lentBytes = 0;
      this.#onAppend(addedBytes);
    });
  }

  close(options: { keep: boolean }): Promise<void> {
    return this.#inTurn(async () => {
      if (this.#ended) return;
      try {
        if (options.keep) {
          this.#check();
          await this.#flush({ sync: false });
          await this.#cutTo(this.#flushed);
        } else {
          await this.#cutTo(this.#opened);
        }
        // Who closes it has written all that he ever will.
        this.#container.isOwn = true;
      } finally {
        await this.#end();
      }
    });
  }

  abort(): Promise<void> {
    return this.#inTurn(async () => {
      if (this.#ended) return;
      try {
        await this.#cutTo(this.#flushed);
      } finally {
        await this.#end();
      }
    });
  }

  get #doing(): string {
    return `Cannot write container "${this.#container.key}"`;
  }

  #check(): void {
    if (this.#ended) {
      throw new WeirError("LeaseLost", `${this.#doing}: it is closed, or a later writer took over`);
    }
    if (this.#container.dropped) {
      throw new WeirError("NotFound", `${this.#doing}: it was dropped`);
    }
  }

  #inTurn<T>(action: () => Promise<T>): Promise<T> {
    const turn = this.#queue.then(action, action);
    this.#queue = turn.catch(() => undefined);
    return turn;
  }

  /** False when the disk is full; what was charged for the chunk is given back then. */
  async #isWritten(chunk: Uint8Array): Promise<boolean> {
    try {
      await writeFully(this.#file, chunk, this.#length);
      return true;
    } catch (error) {
      this.#store.shrink(this.#container, chunk.length);
      this.#container.directory.noteError(error, "write");
      const known = toWeirError(error, this.#doing);
      if (known.code !== "NoSpace") throw known;
      return false;
    }
  }

  async #move(bytes: number): Promise<void> {
    await this.#store.move(this.#container, bytes);
    await this.#reopen();
  }

  async #moveToDisk(): Promise<void> {
    // A client that holds reserved space may be writing to the present file.
    if (this.#container.directory.persistent || this.#lentBytes > 0) return;
    if (await this.#store.placement.moveToDisk(this.#container)) await this.#reopen();
  }

  async #reopen(): Promise<void> {
    await this.#file.close();
    this.#file = await this.#container.directory.openForPieces(this.#container.path, "r+");
  }

  /** Where the container ends with blocks that a client has written. */
  async #lengthWith(blocks: ReadonlyMap<number, BlockInfo>): Promise<number> {
    const { blockSizeBytes } = this.#container;
    let length = this.#length;
    for (const [index, block] of [...blocks].sort(([a], [b]) => a - b)) {
      const end = index * blockSizeBytes + block.length;
      const isNext = index === Math.floor(length / blockSizeBytes);
      if (!isNext || block.length > blockSizeBytes || end < length) {
        throw this.#misfit(`block ${index} does not follow what is there`);
      }
      length = end;
    }
    const room = this.#length + this.#lentBytes;
    if (length > room) throw this.#misfit(`it has room for ${room} bytes, not for ${length}`);
    const { size } = await this.#file.stat();
    if (length > size) throw this.#misfit(`its file has ${size} bytes, not ${length}`);
    return length;
  }

  #misfit(why: string): WeirError {
    return new WeirError("InvalidArgument", `${this.#doing}: ${why}`);
  }

  /** `written`: blocks that a client has written. */
  async #flush(
    options: { sync: boolean },
    written?: ReadonlyMap<number, BlockInfo>,
  ): Promise<void> {
    const container = this.#container;
    if (this.#length === this.#flushed.length && !options.sync) return;
    if (options.sync) await syncData(container, this.#file);
    await this.#store.publish(container, written ?? this.#growing.infos(), options);
    this.#growing.settle(this.#length);
    this.#flushed = { length: this.#length, blocks: new Map(container.blocks) };
  }

  /** Takes back what came after a state. */
  async #cutTo(state: {
    readonly length: number;
    readonly blocks: ReadonlyMap<number, BlockInfo>;
  }): Promise<void> {
    const container = this.#container;
    if (container.dropped) return;
    if (state.length === 0) {
      this.#store.drop(container);
      return;
    }
    const goingBytes = this.#length + this.#lentBytes - state.length;
    if (goingBytes === 0) return;
    if (state.length < this.#length) {
      // What was synced may name more than is to stay: nothing else may be found after a power cut once that is cut off.
      const sync = container.syncedRevision > 0;
      if (sync) await syncData(container, this.#file);
      container.takeBack(state.blocks);
      await this.#store.publish(container, state.blocks, { sync });
    }
    await this.#file.truncate(state.length);
    this.#store.shrink(container, goingBytes);
    this.#length = state.length;
    this.#lentBytes = 0;
  }

  async #end(): Promise<void> {
    this.#ended = true;
    this.#container.writers -= 1;
    this.#onEnd();
    await this.#file.close();
  }
}
