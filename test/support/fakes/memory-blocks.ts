/** An in-memory block client that can simulate worker failures. */
import type {
  BlockClient,
  BlockRead,
  BlockFileId,
  BlockFileWriter,
} from "../../../src/blocks/types.ts";
import { blockFileName } from "../../../src/blocks/types.ts";
import { WeirError } from "../../../src/lib/errors.ts";
import type { WorkerId } from "../../../src/lib/ids.ts";

export class MemoryBlocks implements BlockClient {
  readonly blockSizeBytes: number;
  /** Flushed bytes by block file name. */
  readonly blockFiles = new Map<string, Buffer>();
  readonly down = new Set<WorkerId>();
  /** Workers that drop out of any write chain in which they are not first. */
  readonly unreliable = new Set<WorkerId>();
  /** Number of block file calls until one fails along with its worker. 0 disables this. */
  failAfter = 0;
  failWith: WeirError = new WeirError("Unavailable", "Cannot write: the worker died");

  constructor(blockSizeBytes: number) {
    this.blockSizeBytes = blockSizeBytes;
  }

  async openBlockFile(
    chain: readonly WorkerId[],
    blockFile: BlockFileId,
    options: { resumeAt: number },
  ): Promise<BlockFileWriter> {
    const name = blockFileName(blockFile);
    const held = this.blockFiles.get(name) ?? Buffer.alloc(0);
    if (options.resumeAt !== held.length) {
      throw new WeirError("InvalidArgument", `Cannot resume: it has ${held.length} bytes`);
    }
    const chunks: Buffer[] = [held];
    let length = held.length;
    let ended = false;
    const alive = async () => {
      await new Promise((resolve) => setImmediate(resolve));
      if (this.failAfter > 0 && --this.failAfter === 0) ended = true;
      if (ended || chain.some((worker) => this.down.has(worker))) {
        ended = true;
        throw this.failWith;
      }
    };
    await alive();
    return {
      workers: chain.filter((each, place) => place === 0 || !this.unreliable.has(each)),
      get length() {
        return length;
      },
      write: async (...batch) => {
        for (const copy of batch.map((chunk) => Buffer.from(chunk))) {
          await alive();
          chunks.push(copy);
          length += copy.length;
        }
      },
      flush: async () => {
        await alive();
        this.blockFiles.set(name, Buffer.concat(chunks));
      },
      close: async ({ keep }) => {
        if (!keep) this.blockFiles.delete(name);
      },
      abort: async () => undefined,
    };
  }

  async *read(_worker: WorkerId, request: BlockRead): AsyncGenerator<Uint8Array> {
    const bytes = this.blockFiles.get(blockFileName(request.blockFile));
    const start = request.blockIndex * this.blockSizeBytes + request.offset;
    if (bytes === undefined || bytes.length < start + request.length) {
      throw new WeirError("NotFound", `Cannot read ${blockFileName(request.blockFile)}: not here`);
    }
    yield bytes.subarray(start, start + request.length);
  }

  async close(): Promise<void> {
    this.blockFiles.clear();
  }
}
