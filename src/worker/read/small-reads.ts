/**
 * Serves short probes from the tiers. Files stay open briefly, because opening and closing one
 * costs more than reading it.
 *
 * Invariants
 * 1. Every read is verified, so a file that has since been moved or replaced can only cause a miss.
 *    The ordinary read that follows a miss reports any damage.
 * 2. A file is closed after `openMs` and its last read, which frees the space of a deleted one.
 */
import type { BlockRange } from "../../blocks/types.ts";
import { unitBytes } from "../../lib/codec/chunk-checksums.ts";
import { type CachedRead, loadCachedRead } from "../../lib/os/cached-read.ts";
import type { ReadableFile } from "../../lib/os/guarded-file.ts";
import { type BlockFile, unitIsIntact } from "../block-files/block-file.ts";
import type { BlockStore } from "../storage/block-store.ts";
import { pooledBuffer, recycle } from "../../lib/memory/buffer-pool.ts";

const openMs = 1000;
const maxOpenFiles = 256;

interface OpenFile {
  readonly file: Promise<ReadableFile>;
  /** The running reads, plus one while the file is in the table. */
  users: number;
}

export class SmallReads {
  readonly #store: BlockStore;
  readonly #files = new Map<string, OpenFile>();
  #readCached: CachedRead | undefined;

  constructor(store: BlockStore) {
    this.#store = store;
  }

  /** Returns a range of up to one unit's length, if one block or page has it. Never rejects. */
  async read(request: BlockRange): Promise<Uint8Array | undefined> {
    const { length } = request;
    const cached = this.#store.stripes.find(request, request.offset, request.offset + length);
    if (cached === undefined || length === 0 || length > unitBytes) return undefined;
    const { blockFile, index, offset } = cached;
    const block = this.#store.find(blockFile.id, index, offset + length, length);
    if (block === undefined) return undefined;
    const from = offset - (offset % unitBytes);
    const size =
      Math.min(Math.ceil((offset + length) / unitBytes) * unitBytes, block.length) - from;
    const position = blockFile.offset + index * blockFile.blockSizeBytes + from;
    const open = this.#open(blockFile);
    const buffer = pooledBuffer(2 * unitBytes);
    try {
      const file = await open.file;
      const { persistent, hangs } = blockFile.directory;
      const readCached = persistent && !hangs && (this.#readCached ??= await loadCachedRead());
      const isCached = readCached && readCached(file.fd, buffer.subarray(0, size), position);
      if (!isCached && (await file.read(buffer, 0, size, position)).bytesRead < size)
        return undefined;
      for (let at = 0; at < size; at += unitBytes) {
        const unit = buffer.subarray(at, Math.min(at + unitBytes, size));
        if (!unitIsIntact(block, (from + at) / unitBytes, unit)) return undefined;
      }
      return Buffer.from(buffer.subarray(offset - from, offset - from + length));
    } catch {
      return undefined;
    } finally {
      recycle(buffer);
      release(open);
    }
  }

  #open({ directory, path }: BlockFile): OpenFile {
    const open = this.#files.get(path) ?? { file: directory.openForPieces(path, "r"), users: 0 };
    if (open.users++ > 0 || this.#files.size >= maxOpenFiles) return open;
    if (this.#files.size === 0) setTimeout(() => this.#closeAll(), openMs).unref();
    open.users++;
    this.#files.set(path, open);
    return open;
  }

  #closeAll(): void {
    this.#files.forEach(release);
    this.#files.clear();
  }
}

function release(open: OpenFile): void {
  if (--open.users === 0) open.file.then((file) => file.close()).catch(() => undefined);
}
