/**
 * The writer for a small block file that was written and closed in one RPC instead of four.
 *
 * Invariant: it accepts no more data, and closing it needs no request.
 */
import type { BlockFileWriter } from "../../blocks/types.ts";
import { WeirError } from "../../lib/errors.ts";
import type { WorkerId } from "../../lib/ids.ts";

/** The complete content of a block file. `sync` requests an fsync on disk tiers. */
export interface WholeContent {
  readonly content: Uint8Array;
  readonly sync: boolean;
}

export class WholeBlockFile implements BlockFileWriter {
  readonly workers: readonly WorkerId[];
  readonly length: number;

  constructor(workers: readonly WorkerId[], { content }: WholeContent) {
    this.workers = workers;
    this.length = content.length;
  }

  write(): Promise<void> {
    const text = "Cannot write more to a block file: it was closed with its first bytes";
    return Promise.reject(new WeirError("InvalidArgument", text));
  }

  async flush(): Promise<void> {
    // The single RPC already flushed the data.
  }

  async close(): Promise<void> {
    // The leader's orphan sweep removes the block file if no commit references it.
  }

  async abort(): Promise<void> {
    // There is no stream to abort.
  }
}
