/**
 * Interfaces for block transfer over NATS. Data flows in ordered chunks that fit in `max_payload`,
 * each with an offset and a CRC, under credit-based flow control. Every call has a deadline or a
 * signal. A dead peer causes `Unavailable`; data received before that stays valid.
 */
import type { Leave } from "../lib/fair-queue.ts";
import type { InodeId, WorkerId, WriteId } from "../lib/ids.ts";
import type { BlockToken } from "../security/block-tokens.ts";
import type { Infer } from "../lib/codec/schema.ts";
import type { blockRange, UfsSource } from "./messages.ts";

export interface BlockFileId {
  readonly inode: InodeId;
  readonly writeId: WriteId;
  /** Names one cached stripe of the block file, by its byte offset. Never leaves the worker. */
  readonly stripe?: number | undefined;
}

/** The file name of a block file, as used for keys and in logs. */
export function blockFileName({ inode, writeId, stripe }: BlockFileId): string {
  return stripe === undefined ? `${inode}.${writeId}` : `${inode}.${writeId}.${stripe}`;
}

export type { UfsSource };
export type BlockRange = Infer<typeof blockRange>;

export interface BlockRead extends BlockRange {
  /** Authorizes the read. Required unless the cluster runs without security. */
  readonly token?: BlockToken | undefined;
}

/** A probe of up to this length is the cheapest read, because the worker keeps its file open. */
export const maxProbeBytes = 32 * 1024;

/** A shorter read costs about as much to redirect as to serve. */
export const minRedirectedBytes = 32 * 1024;

/**
 * Waits until the reader can accept more data, and returns how many bytes. The previous chunk's
 * buffer may be reused once the reader asks for the next chunk.
 */
export interface Demand<S extends Sent = never> {
  (): Promise<number>;
  /** Present if the reader verifies stored checksums itself. */
  readonly stored?: StoredSender<S> | undefined;
}

/** Stands for bytes of a read that have already been sent. */
export interface Sent {
  readonly length: number;
}

/** Sends stored data directly to a remote reader. */
export interface StoredSender<S extends Sent> {
  /** The number of data threads that may send at once. */
  readonly maxThreads: number;
  /** Like `Demand`, for the next range. */
  demand(): Promise<number>;
  /**
   * Sends the next bytes of the read, which must then yield the result. After a failure, it must
   * supply the same bytes again. The source is in use until the call ends.
   */
  send(range: StoredRange): Promise<S>;
}

/** Whole checksum units that have not been verified, of which bytes [from, to) are to be sent. */
export interface StoredRange {
  /**
   * The units, in shared memory from `minThreadBytes` on, or their location in a file in memory.
   */
  readonly source: Uint8Array | { readonly fd: number; readonly position: number };
  readonly length: number;
  readonly crcs: readonly number[];
  readonly from: number;
  readonly to: number;
}

/** Sending less than this costs no more than calling another thread. */
export const minThreadBytes = 256 * 1024;

export function lengthOf(chunks: readonly Uint8Array[]): number {
  return chunks.reduce((sum, { length }) => sum + length, 0);
}

export interface WholeBlockFile {
  readonly blockFile: BlockFileId;
  readonly bytes: Uint8Array;
}

/**
 * A request to store several small, complete block files with one message. Over NATS, their inodes do
 * not exist yet: the client has only reserved the ids. See put.ts for the size limits.
 */
export interface BlockPut {
  readonly files: readonly WholeBlockFile[];
  readonly token?: BlockToken | undefined;
  /** Asks the worker to store the files in a disk tier if one has room. */
  readonly toDisk?: boolean | undefined;
  /** Syncs the files together if they are on a disk. Default: `toDisk`. */
  readonly sync?: boolean | undefined;
}

/** The user whose share of a worker a request uses. */
export interface BlockUser {
  readonly name: string;
  /** Whether the request comes from a holder of a certificate, who has no limits on streams. */
  readonly isTrusted: boolean;
}

/** Stands for all missing and forged tokens. */
export const unknownUser: BlockUser = { name: "unknown", isTrusted: false };

/** Waits until a request may transfer `bytes`. Call the result when that is done. */
export type Turn = (bytes: number) => Leave | Promise<Leave>;

/** The largest piece that is read or stored in one turn, while a worker has several users. */
export const maxTurnBytes = 512 * 1024;

/** Each file of a request takes about as long as transferring this many more bytes. */
export const fileCostBytes = 16 * 1024;

/** The worker's storage operations, called by the block server. */
export interface BlockService {
  /**
   * Yields the requested bytes of a block in chunks. If `demand` is given, each chunk is read only
   * when the reader can accept it, and its buffer is reused. Otherwise the caller may keep the
   * chunks.
   * @throws WeirError `NotFound` if the block is not cached and the request has no `ufs`
   */
  read<S extends Sent = never>(
    request: BlockRead,
    signal: AbortSignal,
    demand?: Demand<S>,
  ): AsyncIterable<Uint8Array | S>;
  /**
   * Opens a block file for appending, displacing any earlier writer. `resumeAt` must equal the
   * block file's current length.
   */
  openBlockFile(
    blockFile: BlockFileId,
    options: { resumeAt: number; token?: BlockToken | undefined },
  ): Promise<BlockFileSink>;
  /**
   * Stores small, complete block files as unpersisted data, and returns whether all are synced in a
   * disk tier. It never changes an existing block file, and repeating a request succeeds.
   */
  putWhole?(request: BlockPut): Promise<boolean>;
}

/** A block file being written on this worker. */
export interface BlockFileSink {
  readonly length: number;
  /**
   * Returns the access token for forwarding the data to the next worker in the replication chain.
   */
  downstreamToken?(): BlockToken;
  /**
   * Continues on a disk tier and writes data out as it arrives, so that a later fsync has little to
   * do. If no disk accepts the block file, it stays in memory. This gives no durability.
   */
  preferDisk?(): Promise<void>;
  /** The caller may reuse the chunk once this has succeeded. */
  append(chunk: Uint8Array): Promise<void>;
  /** Leaves the next bytes to the write's other streams, and may wait for them. */
  skip?(bytes: number): Promise<void>;
  /** Makes appended bytes readable. With `sync`, also fsyncs them on a disk tier. */
  flush(options: FlushOptions): Promise<void>;
  /**
   * Ends the write. `keep: false` discards everything appended since opening, so use it only if
   * none of that data was committed.
   */
  close(options: { keep: boolean }): Promise<void>;
  /** Ends a write that was not closed, keeping only flushed data. */
  abort(): Promise<void>;
}

/** Writes one block file to a chain of workers, each of which forwards to the next. */
export interface BlockFileWriter {
  /** Workers that hold every byte so far, in chain order. */
  readonly workers: readonly WorkerId[];
  /** Bytes written so far. */
  readonly length: number;
  /** Appends chunks. The caller must not reuse the buffers until the promise resolves. */
  write(...chunks: readonly Uint8Array[]): Promise<void>;
  /** Has the workers call `BlockFileSink.preferDisk` before the next chunk. Idempotent. */
  preferDisk?(): void;
  /** How many calls of `write` may overlap at present. Default: 1. No other call overlaps them. */
  readonly maxWrites?: number;
  /** Sends the earlier chunks on their way, and leaves the next bytes to the write's other streams. */
  skip?(bytes: number): void;
  /** Resolves when every worker of the chain holds all bytes so far (on disk, with `sync`). */
  flush(options: FlushOptions): Promise<void>;
  close(options: { keep: boolean }): Promise<void>;
  /** Stops immediately. The workers keep only flushed data. */
  abort(): Promise<void>;
}

export interface WriteOptions {
  /** Bytes already written by an earlier writer. */
  readonly resumeAt: number;
  readonly token?: BlockToken | undefined;
  /** Aborts only the open, not later writes. */
  readonly signal: AbortSignal;
  /** If a downstream worker fails, the write continues, and each `flush` updates `workers`. */
  readonly degrade?: boolean | undefined;
  /** Overrides the idle timeout. */
  readonly silenceMs?: number | undefined;
  /** Whether enough data will follow to be worth a data thread. */
  readonly isLarge?: boolean | undefined;
  /** See write/lanes.ts. */
  readonly lane?: { readonly key: string; readonly joins: boolean } | undefined;
  /** Called if the stream fails or is aborted, also between calls. */
  readonly onFailure?: ((error: Error) => void) | undefined;
}

export interface ReadControl {
  readonly signal?: AbortSignal | undefined;
  /** The request does not wait in the client for earlier reads. */
  readonly isUrgent?: boolean | undefined;
  /** Called when such a wait begins and ends. It says nothing about the worker's speed. */
  readonly onQueued?: ((isQueued: boolean) => void) | undefined;
  /** Receives the time for which the worker has waited for the UFS. */
  readonly onUfsWait?: ((ms: number) => void) | undefined;
  /** Returns shared memory for the chunk at an offset of the block. A worker's data threads use it. */
  readonly into?: ((offset: number) => Uint8Array) | undefined;
}

export interface BlockClient {
  /** Returns a read token, or its renewal if it has expired. Never rejects. */
  currentToken?(token: BlockToken): Promise<BlockToken>;
  /**
   * Yields a range in chunks that the caller may keep, and should `recycle`. Concurrent short ranges
   * share a request. After an error the chunks so far are valid, so the caller can resume elsewhere.
   * @throws WeirError `Unavailable`, `Corrupt`, `NotFound`, `Busy`, or the worker's error
   */
  read(worker: WorkerId, request: BlockRead, options: ReadControl): AsyncIterable<Uint8Array>;
  /**
   * Opens a block file for appending on all workers of `chain`. If a downstream worker fails, the next
   * call fails with `Unavailable`, unless `degrade` is set.
   */
  openBlockFile(
    chain: readonly WorkerId[],
    blockFile: BlockFileId,
    options: WriteOptions,
  ): Promise<BlockFileWriter>;
  /**
   * Stores small, complete block files on one worker with a single request. If an implementation
   * lacks this method, callers use `openBlockFile` instead.
   */
  readonly putWhole?: ((worker: WorkerId, request: BlockPut) => Promise<boolean>) | undefined;
  close(): Promise<void>;
}

export interface FlushOptions {
  readonly sync: boolean;
  /** First move the block file from memory to a disk tier, if one has space. */
  readonly toDisk?: boolean | undefined;
}
