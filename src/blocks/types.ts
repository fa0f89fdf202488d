/**
 * Blocks over NATS as both ends see them. Bytes flow in chunks of at most `max_payload` less headers, in order, each
 * with offset and crc, under a credit that is bounded per connection. Every call has a deadline or a signal; a dead
 * peer shows as `Unavailable` (no responders, or silence), and what was received before it stays valid.
 */
import type { InodeId, MountId, WorkerId, WriteId } from "../lib/ids.ts";

export interface BlockFileId {
  readonly inode: InodeId;
  readonly writeId: WriteId;
}

/** The file name of a block file, as used for keys and in logs. */
export function blockFileName(blockFile: BlockFileId): string {
  return `${String(blockFile.inode)}.${String(blockFile.writeId)}`;
}

/** Where a missing block can be read. */
export interface UfsSource {
  readonly mountId: MountId;
  readonly path: string;
  readonly fingerprint: string;
  /** Where byte 0 of the block lies in the object. */
  readonly blockOffset: number;
}

export interface BlockRead {
  readonly blockFile: BlockFileId;
  readonly blockIndex: number;
  /** Length of the whole block, in bytes. */
  readonly blockLength: number;
  /** Bytes [offset, offset + length) of the block. */
  readonly offset: number;
  readonly length: number;
  readonly ufs?: UfsSource | undefined;
  /** Whether a miss is kept in the worker's tiers. */
  readonly cache: boolean;
  /** Whether it is to lie in the worker's fastest tier from then on. */
  readonly promote?: boolean | undefined;
}

/**
 * Of who passes bytes on at once, and keeps none: resolves when it can take some, with how many. What it is given is good until it
 * asks for more.
 */
export type Demand = () => Promise<number>;

/** A worker's side: what the server half calls. */
export interface BlockService {
  /**
   * With `demand` nothing is read ahead of it, and its memory is used again; else the caller may keep what it gets.
   * @throws WeirError `NotFound` when the block is not here and no `ufs` says where it could be read
   */
  read(request: BlockRead, signal: AbortSignal, demand?: Demand): AsyncIterable<Uint8Array>;
  /** Opens a block file for appending; one writer at a time, the latest wins. `resumeAt` must equal its length. */
  openBlockFile(blockFile: BlockFileId, options: { resumeAt: number }): Promise<BlockFileSink>;
}

/** A block file being written on this worker. */
export interface BlockFileSink {
  readonly length: number;
  append(chunk: Uint8Array): Promise<void>;
  /** All appended bytes can be read by others; with `sync` they are also fsynced where the tier is a disk. */
  flush(options: FlushOptions): Promise<void>;
  /** `keep: false` takes back what was appended since the opening: the caller never committed it. */
  close(options: { keep: boolean }): Promise<void>;
  /** The writer went away without a close: only what was flushed stays. */
  abort(): Promise<void>;
}

/** A client's side of one block file on a chain of workers; the first passes on to the next. */
export interface BlockFileWriter {
  /** Workers that hold every byte so far, in chain order. */
  readonly workers: readonly WorkerId[];
  /** Bytes handed over so far. */
  readonly length: number;
  /** Takes the next bytes; resolves when there is credit for more. The buffer is the callee's until then. */
  write(chunk: Uint8Array): Promise<void>;
  /** As `write` of one after the other, where that is done sooner at once. */
  writeAll?(chunks: readonly Uint8Array[]): Promise<void>;
  /** Resolves when every worker of the chain holds all bytes so far (on disk, with `sync`). */
  flush(options: FlushOptions): Promise<void>;
  close(options: { keep: boolean }): Promise<void>;
  /** Lets go at once; the workers keep only what was flushed. */
  abort(): Promise<void>;
}

export interface BlockClient {
  read(
    worker: WorkerId,
    request: BlockRead,
    options: { signal: AbortSignal },
  ): AsyncIterable<Uint8Array>;
  /**
   * Opens a block file for appending on all workers of `chain`; `signal` ends only the opening. When a worker behind the
   * first goes away, the next call fails with `Unavailable` that names it; with `degrade` the others go on instead, and
   * `workers` says who they are after each `flush`. `silenceMs`: longest silence of a worker of the chain; by default the
   * client's own.
   */
  openBlockFile(
    chain: readonly WorkerId[],
    blockFile: BlockFileId,
    options: {
      resumeAt: number;
      signal: AbortSignal;
      degrade?: boolean | undefined;
      silenceMs?: number | undefined;
    },
  ): Promise<BlockFileWriter>;
  close(): Promise<void>;
}

export interface FlushOptions {
  readonly sync: boolean;
  /** First move the block file from memory to a disk tier, if one has space. */
  readonly toDisk?: boolean | undefined;
}
