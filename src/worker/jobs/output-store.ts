/** Hashes the output files of one attempt and stores them as dirty block files. */
import { setImmediate } from "node:timers/promises";
import { createOutputHash, type OutputHash } from "../../lib/codec/output-hash.ts";
import type { BlockFileId } from "../../blocks/types.ts";
import { hasCode } from "../../lib/errors.ts";
import type { InodeId, WriteId } from "../../lib/ids.ts";
import type { StoredFile } from "../../rpc/protocol/lineage/job-files.ts";
import type { Extent } from "../../rpc/protocol/types/layouts.ts";
import type { BlockStore } from "../storage/block-store.ts";
import type { BlockFileWriters } from "../storage/sink.ts";
import { type OpenOutput, unusableOutput } from "./output-files.ts";

const chunkBytes = 1024 * 1024;

/** Uploads a job output of `size` bytes to a temporary UFS object, and returns its fingerprint. */
export type StageOutput = (
  output: BlockFileId,
  source: AsyncIterable<Uint8Array>,
  options: { readonly size: number; readonly signal: AbortSignal },
) => Promise<string>;

export interface OutputStorage {
  readonly blockStore: BlockStore;
  readonly writers: BlockFileWriters;
  readonly stageOutput: StageOutput;
  /** Counts a file, for the cluster statistics. */
  readonly onStored?: (inode: InodeId, bytes: number) => void;
}

/** A size in bytes and a hex BLAKE3 hash. */
export type Digest = Pick<StoredFile, "size" | "hash">;

export class OutputStore {
  readonly #storage: OutputStorage;
  readonly #epoch: WriteId;
  readonly #signal: AbortSignal;
  /**
   * Maximum total size of the outputs that this attempt stores in the tiers. None can be evicted
   * until all are committed, so they must fit together. Files beyond the limit are uploaded to the
   * UFS instead.
   */
  readonly #limitBytes: number;
  #cachedBytes = 0;

  constructor(storage: OutputStorage, epoch: WriteId, signal: AbortSignal) {
    this.#storage = storage;
    this.#epoch = epoch;
    this.#signal = signal;
    this.#limitBytes = Math.max(...storage.blockStore.tiers.map(({ limitBytes }) => limitBytes));
  }

  /** Hashes and closes a file. */
  async digest(output: OpenOutput): Promise<Digest> {
    const hash = createOutputHash();
    try {
      for await (const chunk of chunksOf(output, this.#signal)) hash.update(chunk);
      return { size: output.size, hash: hash.digest("hex") };
    } finally {
      await output.file.close();
    }
  }

  /** Stores a file as the content of `inode`, and closes it. */
  async store(output: OpenOutput, inode: InodeId): Promise<StoredFile> {
    const { size } = output;
    const id = { inode, writeId: this.#epoch };
    try {
      // An earlier run of the same attempt may have left a block file.
      await this.#drop(inode);
      const stored = (await this.#cache(id, output)) ?? (await this.#upload(id, output));
      this.#storage.onStored?.(inode, size);
      const extents = extentsOf(size, this.#epoch, this.#storage.blockStore.blockSizeBytes);
      return { inode, size, extents, ...stored };
    } finally {
      await output.file.close();
    }
  }

  /**
   * Writes an output file to the tiers. Returns undefined if the job's other outputs have used up
   * the space.
   */
  async #cache(id: BlockFileId, output: OpenOutput): Promise<{ hash: string } | undefined> {
    const { size } = output;
    if (this.#cachedBytes + size > this.#limitBytes) return undefined;
    this.#cachedBytes += size;
    const hash = createOutputHash();
    const chunks = chunksOf(output, this.#signal);
    try {
      if (size > chunkBytes) await this.#stream(id, chunks, hash);
      else
        for await (const whole of hashed(chunks, hash)) await this.#storage.writers.put(id, whole);
    } catch (error) {
      this.#cachedBytes -= size;
      // Per-file overhead can fill a tier before `#limitBytes` is reached. If this job's own
      // outputs take most of the space, a retry would fail too, so let the caller upload the file
      // to the UFS.
      if (hasCode(error, "NoSpace") && 2 * this.#cachedBytes > this.#limitBytes) return undefined;
      throw error;
    }
    return { hash: hash.digest("hex") };
  }

  async #upload(id: BlockFileId, output: OpenOutput): Promise<{ hash: string; staged: string }> {
    const [hash, signal] = [createOutputHash(), this.#signal];
    const source = hashed(chunksOf(output, signal), hash);
    const staged = await this.#storage.stageOutput(id, source, { size: output.size, signal });
    return { hash: hash.digest("hex"), staged };
  }

  /** Frees the space of a stored file that will not be reported. */
  async discard({ inode, size, staged }: StoredFile): Promise<void> {
    await this.#drop(inode);
    if (staged === undefined) this.#cachedBytes -= size;
  }

  async #drop(inode: InodeId): Promise<void> {
    const { blockStore } = this.#storage;
    const found = await blockStore.lookUp({ inode, writeId: this.#epoch });
    if (found !== undefined) blockStore.drop(found);
  }

  async #stream(
    id: BlockFileId,
    chunks: AsyncIterable<Uint8Array>,
    hash: OutputHash,
  ): Promise<void> {
    const sink = await this.#storage.writers.open(id, { resumeAt: 0 });
    try {
      for await (const chunk of chunks) {
        // Let the write start first, so that it proceeds in the thread pool during the hashing.
        await Promise.all([sink.append(chunk), setImmediate().then(() => hash.update(chunk))]);
      }
      await sink.close({ keep: true });
    } finally {
      await sink.abort();
    }
  }
}

/** Adds each chunk to `hash` and yields a copy, because the source reuses its buffers. */
async function* hashed(
  chunks: AsyncIterable<Uint8Array>,
  hash: OutputHash,
): AsyncGenerator<Uint8Array> {
  for await (const chunk of chunks) {
    hash.update(chunk);
    yield Buffer.from(chunk);
  }
}

/**
 * Reads a file one chunk ahead. Each chunk is valid until the next is requested.
 * @throws WeirError `JobFailed` if the file has changed size since it was opened
 */
async function* chunksOf(output: OpenOutput, signal: AbortSignal): AsyncGenerator<Uint8Array> {
  const buffers: Buffer[] = [];
  const read = (offset: number) => {
    if (offset >= output.size) return undefined;
    const length = Math.min(chunkBytes, output.size - offset);
    const buffer = (buffers[(offset / chunkBytes) % 2] ??= Buffer.allocUnsafe(length + 1));
    const reading = readChunk(output, buffer, { offset, length });
    // Avoid an unhandled rejection if the consumer stops first.
    reading.catch(() => undefined);
    return reading;
  };
  for (let offset = 0, ahead = read(0); ahead !== undefined;) {
    const chunk = await ahead;
    signal.throwIfAborted();
    offset += chunkBytes;
    ahead = read(offset);
    yield chunk;
  }
}

async function readChunk(
  { file, size, shown }: OpenOutput,
  buffer: Buffer,
  { offset, length }: { offset: number; length: number },
): Promise<Buffer> {
  // Asking for one byte beyond the end reveals a file that has grown.
  const wanted = offset + length === size ? length + 1 : length;
  for (let filled = 0; filled < length;) {
    const { bytesRead } = await file.read(buffer, filled, wanted - filled, offset + filled);
    filled += bytesRead;
    if (bytesRead === 0 || filled > length) throw changedOutput(shown);
  }
  return buffer.subarray(0, length);
}

export function changedOutput(shown: string): Error {
  return unusableOutput(shown, "it changed after the job had ended");
}

/** Returns the extents, one per block, of a file that is stored entirely in one block file. */
function extentsOf(size: number, writeId: WriteId, blockSizeBytes: number): Extent[] {
  const extents: Extent[] = [];
  for (let fileOffset = 0; fileOffset < size; fileOffset += blockSizeBytes) {
    const length = Math.min(blockSizeBytes, size - fileOffset);
    const blockIndex = fileOffset / blockSizeBytes;
    extents.push({ fileOffset, length, writeId, blockIndex, offset: 0 });
  }
  return extents;
}
