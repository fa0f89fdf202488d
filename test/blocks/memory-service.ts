/** An in-memory block service for protocol tests. Block files are growing byte arrays. */
import { WeirError } from "../../src/lib/errors.ts";
import {
  type BlockRead,
  type BlockService,
  type BlockFileId,
  type BlockFileSink,
  blockFileName,
  type Demand,
  type Sent,
} from "../../src/blocks/types.ts";

export class MemoryBlockService implements BlockService {
  /** Size of the pieces that a read yields. */
  pieceBytes = 256 * 1024;
  readonly blockFiles = new Map<string, { bytes: Buffer; flushed: number }>();
  /** Number of reads in progress. */
  active = 0;
  /** Total bytes that reads have yielded. */
  yieldedBytes = 0;
  /** Number of cancelled reads. */
  cancelled = 0;
  appendDelay: Promise<void> | undefined;
  readDelay: Promise<void> | undefined;

  put(blockFile: BlockFileId, bytes: Buffer): void {
    this.blockFiles.set(blockFileName(blockFile), { bytes, flushed: bytes.length });
  }

  async *read(
    request: BlockRead,
    signal: AbortSignal,
    demand?: Demand<Sent>,
  ): AsyncIterable<Uint8Array> {
    const found = this.blockFiles.get(blockFileName(request.blockFile));
    if (found === undefined) {
      throw new WeirError("NotFound", `Cannot read "${blockFileName(request.blockFile)}"`);
    }
    this.active += 1;
    try {
      const end = request.offset + request.length;
      for (let at = request.offset; at < end; at += this.pieceBytes) {
        await demand?.();
        await this.readDelay;
        signal.throwIfAborted();
        const piece = found.bytes.subarray(at, Math.min(end, at + this.pieceBytes));
        this.yieldedBytes += piece.length;
        yield piece;
      }
    } finally {
      this.active -= 1;
      if (signal.aborted) this.cancelled += 1;
    }
  }

  async openBlockFile(id: BlockFileId, { resumeAt }: { resumeAt: number }): Promise<BlockFileSink> {
    const name = blockFileName(id);
    const blockFile = this.blockFiles.get(name) ?? { bytes: Buffer.alloc(0), flushed: 0 };
    if (blockFile.bytes.length !== resumeAt) {
      throw new WeirError("InvalidArgument", `"${name}" has ${blockFile.bytes.length} bytes`);
    }
    this.blockFiles.set(name, blockFile);
    const parts: Uint8Array[] = [];
    let length = resumeAt;
    const flush = async (): Promise<void> => {
      blockFile.bytes = Buffer.concat([blockFile.bytes, ...parts.splice(0)]);
      blockFile.flushed = blockFile.bytes.length;
    };
    return {
      get length() {
        return length;
      },
      append: async (chunk) => {
        await this.appendDelay;
        parts.push(Buffer.from(chunk));
        length += chunk.length;
      },
      flush,
      close: async ({ keep }) => {
        if (keep) await flush();
        else this.blockFiles.delete(name);
      },
      abort: async () => {
        parts.length = 0;
      },
    };
  }
}
